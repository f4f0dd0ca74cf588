//! Names of nodes into addresses, for the HTTP transport.
//!
//! The system's resolver blocks its thread, for half a minute where no name server answers. So each name is looked up by
//! one thread at a time, however many attempts need it, and what was found before is used where the answer is slow or there
//! is none: a dead name server costs the nodes that were never reached, and no others.

use crate::sync::lock;
use std::collections::BTreeMap;
use std::io;
use std::net::{SocketAddr, ToSocketAddrs};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::timeout;

/// How long a name that was found before is waited for again.
const FRESH_TIME: Duration = Duration::from_millis(250);

/// What a name comes to, or why it comes to nothing.
type Found = Result<Vec<SocketAddr>, String>;

type LookUp = dyn Fn(&str) -> io::Result<Vec<SocketAddr>> + Send + Sync;

#[derive(Default)]
struct Known {
    /// What was found last.
    addresses: Vec<SocketAddr>,
    /// While a thread looks the name up.
    under_way: Option<watch::Receiver<Option<Found>>>,
}

/// See the [module](self). Clones share what they know: as many names as the cluster has had nodes.
#[derive(Clone)]
pub(crate) struct Names {
    known: Arc<Mutex<BTreeMap<String, Known>>>,
    look_up: Arc<LookUp>,
}

impl Default for Names {
    fn default() -> Self {
        Self::by(|name| (name, 0).to_socket_addrs().map(Iterator::collect))
    }
}

impl Names {
    /// Names that `look_up` finds; it may block.
    fn by(look_up: impl Fn(&str) -> io::Result<Vec<SocketAddr>> + Send + Sync + 'static) -> Self {
        Self { known: Arc::default(), look_up: Arc::new(look_up) }
    }

    pub(crate) async fn find(self, name: String) -> Found {
        let (before, mut under_way) = self.begin(&name);
        let found = async move {
            match under_way.wait_for(Option::is_some).await {
                Ok(found) => found.clone().expect("it was waited for"),
                Err(_) => Err("its look-up was lost".to_owned()),
            }
        };
        if before.is_empty() {
            return found.await;
        }
        Ok(timeout(FRESH_TIME, found).await.ok().and_then(Result::ok).unwrap_or(before))
    }

    /// Sees to it that the name is being looked up; what was found before.
    fn begin(&self, name: &str) -> (Vec<SocketAddr>, watch::Receiver<Option<Found>>) {
        let mut names = lock(&self.known);
        let known = names.entry(name.to_owned()).or_default();
        if let Some(under_way) = &known.under_way {
            return (known.addresses.clone(), under_way.clone());
        }
        let (tell, told) = watch::channel(None);
        known.under_way = Some(told.clone());
        let (names, name) = (self.clone(), name.to_owned());
        drop(tokio::task::spawn_blocking(move || {
            let found = (names.look_up)(&name).map_err(|error| error.to_string());
            let found = found.and_then(|addresses| match addresses.is_empty() {
                true => Err("the name has no address".to_owned()),
                false => Ok(addresses),
            });
            if let Some(known) = lock(&names.known).get_mut(&name) {
                known.under_way = None;
                if let Ok(addresses) = &found {
                    known.addresses.clone_from(addresses);
                }
            }
            tell.send_replace(Some(found));
        }));
        (known.addresses.clone(), told)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::sync::mpsc;

    /// A name server that does not answer takes one thread for a name, however often the client asks for it,
    /// and delays no other name; what it said before still holds.
    #[tokio::test]
    async fn a_dead_name_server_holds_up_one_name() {
        let at = |port: u16| SocketAddr::from(([127, 0, 0, 1], port));
        let (answer, answers) = mpsc::channel::<u16>();
        let (answers, asked) = (Mutex::new(answers), Arc::new(AtomicUsize::new(0)));
        let count = asked.clone();
        let names = Names::by(move |name| {
            if name == "other" {
                return Ok(vec![at(1)]);
            }
            count.fetch_add(1, Ordering::SeqCst);
            let port = answers.lock().unwrap().recv().map_err(io::Error::other)?;
            Ok(vec![at(port)])
        });
        let find = |name: &str| names.clone().find(name.to_owned());
        for _ in 0..5 {
            assert!(timeout(Duration::from_millis(20), find("dead")).await.is_err());
        }
        assert_eq!(find("other").await, Ok(vec![at(1)]));
        assert_eq!(asked.load(Ordering::SeqCst), 1);
        answer.send(7).unwrap();
        assert_eq!(find("dead").await, Ok(vec![at(7)]));
        // The next look-up hangs again, and the one after the server is gone fails.
        assert_eq!(find("dead").await, Ok(vec![at(7)]));
        drop(answer);
        for _ in 0..3 {
            assert_eq!(find("dead").await, Ok(vec![at(7)]));
        }
    }
}
