//! Lets requests share the scans that find topics by id. One scan runs at a time, and the next serves all that wait for it.
//!
//! A request never joins a running scan, which may have passed its topic's key before the topic was created.

use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use tokio::sync::OnceCell;

/// The ids that are wanted, with the names found so far.
pub(crate) type NamesById = BTreeMap<u64, Option<String>>;

#[derive(Default)]
struct SharedScan {
    wanted: Mutex<NamesById>,
    found: OnceCell<NamesById>,
}

/// A node's running and waiting scans.
#[derive(Default)]
pub(crate) struct NameScans {
    /// The scan that has not begun. It is freed with its last request.
    next: Mutex<Weak<SharedScan>>,
    /// Held during a scan.
    turn: tokio::sync::Mutex<()>,
}

impl NameScans {
    /// Fills in missing names. One waiting request runs its `scan` for all; if it fails or is dropped, another does.
    pub(crate) async fn fill<E, F: Future<Output = Result<NamesById, E>>>(
        &self,
        names: &mut NamesById,
        scan: impl FnOnce(NamesById) -> F,
    ) -> Result<(), E> {
        let shared = self.join_next(names);
        let run = || async {
            let _turn = self.turn.lock().await;
            *self.next.lock() = Weak::new();
            let wanted = shared.wanted.lock().clone();
            // Boxed, because few requests scan and all would carry its state.
            Box::pin(scan(wanted)).await
        };
        let found = shared.found.get_or_try_init(run).await?;
        for (id, name) in names.iter_mut().filter(|(_, name)| name.is_none()) {
            *name = found.get(id).cloned().flatten();
        }
        Ok(())
    }

    fn join_next(&self, names: &NamesById) -> Arc<SharedScan> {
        let mut next = self.next.lock();
        let shared = next.upgrade().unwrap_or_default();
        *next = Arc::downgrade(&shared);
        shared
            .wanted
            .lock()
            .extend(names.iter().filter(|(_, name)| name.is_none()).map(|(id, _)| (*id, None)));
        shared
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::future::join_all;
    use std::time::Duration;

    /// Requests that arrive during a scan share the next. Its failure reaches only the request that ran it.
    #[tokio::test(start_paused = true)]
    async fn waiting_requests_share_the_next_scan() {
        let (scans, sizes) = (&NameScans::default(), &Mutex::new(Vec::new()));
        let find = |id: u64| async move {
            let scan = |mut wanted: NamesById| async move {
                sizes.lock().push(wanted.len());
                tokio::time::sleep(Duration::from_secs(1)).await;
                wanted.entry(4).and_modify(|name| *name = Some("t".to_owned()));
                if id == 1 { Err(()) } else { Ok(wanted) }
            };
            let mut names = NamesById::from([(id, None)]);
            scans.fill(&mut names, scan).await.map(|()| names[&id].is_some())
        };
        assert_eq!(join_all((0..5).map(find)).await, [Ok(false), Err(()), Ok(false), Ok(false), Ok(true)]);
        assert_eq!(*sizes.lock(), [1, 4, 4]);
    }
}
