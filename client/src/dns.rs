//! Resolves node host names for the HTTP transport.
//!
//! The system resolver blocks its thread, for half a minute if no name server responds. So only one thread at a time
//! resolves each name, and cached addresses are used if the lookup is slow or fails. A dead name server thus affects only
//! nodes that were never resolved.

use crate::sync::lock_ignoring_poison;
use std::collections::BTreeMap;
use std::io;
use std::net::{SocketAddr, ToSocketAddrs};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::timeout;

/// How long to wait for a fresh lookup before using cached addresses.
const FRESH_TIME: Duration = Duration::from_millis(250);

/// A name's addresses, or the lookup error.
type DnsResult = Result<Vec<SocketAddr>, String>;

type LookUp = dyn Fn(&str) -> io::Result<Vec<SocketAddr>> + Send + Sync;

#[derive(Default)]
struct HostLookupState {
    /// The addresses from the last successful lookup.
    addresses: Vec<SocketAddr>,
    /// Set while a lookup is in flight.
    in_flight: Option<watch::Receiver<Option<DnsResult>>>,
}

/// A DNS cache shared by its clones, with one entry per node name ever seen.
#[derive(Clone)]
pub(crate) struct DnsCache {
    known: Arc<Mutex<BTreeMap<String, HostLookupState>>>,
    look_up: Arc<LookUp>,
}

impl Default for DnsCache {
    fn default() -> Self {
        Self::with_resolver(|name| (name, 0).to_socket_addrs().map(Iterator::collect))
    }
}

impl DnsCache {
    /// A cache that resolves names with `look_up`, which may block.
    fn with_resolver(look_up: impl Fn(&str) -> io::Result<Vec<SocketAddr>> + Send + Sync + 'static) -> Self {
        Self { known: Arc::default(), look_up: Arc::new(look_up) }
    }

    pub(crate) async fn resolve_host(self, name: String) -> DnsResult {
        let (before, mut in_flight) = self.start_lookup(&name);
        let found = async move {
            match in_flight.wait_for(Option::is_some).await {
                Ok(found) => found.clone().expect("it was waited for"),
                Err(_) => Err("its look-up was lost".to_owned()),
            }
        };
        if before.is_empty() {
            return found.await;
        }
        Ok(timeout(FRESH_TIME, found).await.ok().and_then(Result::ok).unwrap_or(before))
    }

    /// Starts a lookup unless one is in flight; also returns the cached addresses.
    fn start_lookup(&self, name: &str) -> (Vec<SocketAddr>, watch::Receiver<Option<DnsResult>>) {
        let mut names = lock_ignoring_poison(&self.known);
        let known = names.entry(name.to_owned()).or_default();
        if let Some(in_flight) = &known.in_flight {
            return (known.addresses.clone(), in_flight.clone());
        }
        let (sender, receiver) = watch::channel(None);
        known.in_flight = Some(receiver.clone());
        let (names, name) = (self.clone(), name.to_owned());
        drop(tokio::task::spawn_blocking(move || {
            let found = (names.look_up)(&name).map_err(|error| error.to_string());
            let found = found.and_then(|addresses| match addresses.is_empty() {
                true => Err("the name has no address".to_owned()),
                false => Ok(addresses),
            });
            if let Some(known) = lock_ignoring_poison(&names.known).get_mut(&name) {
                known.in_flight = None;
                if let Ok(addresses) = &found {
                    known.addresses.clone_from(addresses);
                }
            }
            sender.send_replace(Some(found));
        }));
        (known.addresses.clone(), receiver)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::sync::mpsc;

    /// An unresponsive name server blocks one thread per name, however often the client resolves it,
    /// and delays no other name; cached addresses stay valid.
    #[tokio::test]
    async fn a_dead_name_server_holds_up_one_name() {
        let at = |port: u16| SocketAddr::from(([127, 0, 0, 1], port));
        let (answer, answers) = mpsc::channel::<u16>();
        let (answers, lookups) = (Mutex::new(answers), Arc::new(AtomicUsize::new(0)));
        let count = lookups.clone();
        let names = DnsCache::with_resolver(move |name| {
            if name == "other" {
                return Ok(vec![at(1)]);
            }
            count.fetch_add(1, Ordering::SeqCst);
            let port = answers.lock().unwrap().recv().map_err(io::Error::other)?;
            Ok(vec![at(port)])
        });
        let find = |name: &str| names.clone().resolve_host(name.to_owned());
        for _ in 0..5 {
            assert!(timeout(Duration::from_millis(20), find("dead")).await.is_err());
        }
        assert_eq!(find("other").await, Ok(vec![at(1)]));
        assert_eq!(lookups.load(Ordering::SeqCst), 1);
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
