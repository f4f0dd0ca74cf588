//! Resolves host names through the system's resolver.
//!
//! That resolver blocks its thread, for half a minute if no name server replies. So each name is looked up by one thread at
//! a time, however many callers ask for it, and a cached result is used if the lookup is slow or fails. The threads belong
//! to no runtime, so they never delay a runtime's shutdown.

use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::fmt;
use std::io;
use std::net::{SocketAddr, ToSocketAddrs};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::timeout;

/// How long to wait for a fresh result if the name is cached.
const REFRESH_TIMEOUT: Duration = Duration::from_millis(250);

/// The most cached names: enough for a cluster's current and some former node names.
const NAMES_MAX: usize = 1_024;

/// A name's addresses, or why the lookup failed.
type LookupResult = Result<Vec<SocketAddr>, (io::ErrorKind, String)>;

type LookupFn = dyn Fn(&str) -> io::Result<Vec<SocketAddr>> + Send + Sync;

#[derive(Debug, Default)]
struct DnsCacheEntry {
    /// The last successful result.
    addresses: Vec<SocketAddr>,
    /// Set while a thread looks the name up.
    in_flight: Option<watch::Receiver<Option<LookupResult>>>,
}

/// A caching resolver. Clones share the cache.
#[derive(Clone)]
pub struct DnsResolver {
    cache: Arc<Mutex<BTreeMap<String, DnsCacheEntry>>>,
    look_up: Arc<LookupFn>,
}

impl fmt::Debug for DnsResolver {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("DnsResolver").finish_non_exhaustive()
    }
}

impl Default for DnsResolver {
    fn default() -> Self {
        Self::with_lookup(|name| name.to_socket_addrs().map(Iterator::collect))
    }
}

impl DnsResolver {
    /// Creates a resolver that uses `look_up`, which may block.
    fn with_lookup(look_up: impl Fn(&str) -> io::Result<Vec<SocketAddr>> + Send + Sync + 'static) -> Self {
        Self { cache: Arc::default(), look_up: Arc::new(look_up) }
    }

    /// All addresses of `name` (`host:port`), in the resolver's order.
    ///
    /// # Errors
    /// If the lookup fails and no earlier result is cached.
    pub async fn resolve(&self, name: &str) -> io::Result<Vec<SocketAddr>> {
        if let Ok(address) = name.parse() {
            return Ok(vec![address]);
        }
        let (before, mut in_flight) = self.start_lookup(name)?;
        let found = async {
            let found = in_flight.wait_for(Option::is_some).await;
            // The thread panicked.
            found.map_or_else(
                |_| Err((io::ErrorKind::Other, "look-up was lost".to_owned())),
                |found| found.clone().expect("it was waited for"),
            )
        };
        let found = match before.is_empty() {
            true => found.await,
            false => timeout(REFRESH_TIMEOUT, found).await.ok().and_then(Result::ok).map_or(Ok(before), Ok),
        };
        found.map_err(|(kind, why)| io::Error::new(kind, why))
    }

    /// Starts a lookup unless one is in flight; also returns the cached addresses.
    fn start_lookup(
        &self,
        name: &str,
    ) -> io::Result<(Vec<SocketAddr>, watch::Receiver<Option<LookupResult>>)> {
        let mut names = self.cache.lock();
        if names.len() >= NAMES_MAX && !names.contains_key(name) {
            names.retain(|_, known| known.in_flight.is_some());
        }
        let known = names.entry(name.to_owned()).or_default();
        if let Some(in_flight) = &known.in_flight {
            return Ok((known.addresses.clone(), in_flight.clone()));
        }
        let (tx, rx) = watch::channel(None);
        let (names, name) = (self.clone(), name.to_owned());
        let look_up = move || {
            let found = (names.look_up)(&name).and_then(|addresses| match addresses.is_empty() {
                true => Err(io::Error::new(io::ErrorKind::NotFound, "the name has no address")),
                false => Ok(addresses),
            });
            if let Some(known) = names.cache.lock().get_mut(&name) {
                known.in_flight = None;
                if let Ok(addresses) = &found {
                    known.addresses.clone_from(addresses);
                }
            }
            tx.send_replace(Some(found.map_err(|error| (error.kind(), error.to_string()))));
        };
        std::thread::Builder::new().name("look-up".to_owned()).spawn(look_up)?;
        known.in_flight = Some(rx.clone());
        Ok((known.addresses.clone(), rx))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::sync::mpsc;

    fn at(port: u16) -> SocketAddr {
        SocketAddr::from(([127, 0, 0, 1], port))
    }

    /// An unresponsive name server occupies one thread per name, however often that is requested, and blocks no other
    /// lookup; cached results still hold.
    #[tokio::test]
    async fn a_dead_name_server_holds_up_one_name() {
        let (answer, answers) = mpsc::channel::<u16>();
        let (answers, lookups) = (Mutex::new(answers), Arc::new(AtomicUsize::new(0)));
        let count = lookups.clone();
        let names = DnsResolver::with_lookup(move |name| {
            if name == "other:1" {
                return Ok(vec![at(1)]);
            }
            count.fetch_add(1, Ordering::SeqCst);
            let port = answers.lock().recv().map_err(io::Error::other)?;
            Ok(vec![at(port), at(port + 1)])
        });
        let short = Duration::from_millis(20);
        for _ in 0..5 {
            assert!(timeout(short, names.resolve("dead:1")).await.is_err());
        }
        assert_eq!(names.resolve("other:1").await.unwrap(), [at(1)]);
        assert_eq!(lookups.load(Ordering::SeqCst), 1);
        answer.send(7).unwrap();
        assert_eq!(names.resolve("dead:1").await.unwrap(), [at(7), at(8)]);
        // The next look-up hangs again, and the one after the server is gone fails.
        assert_eq!(names.resolve("dead:1").await.unwrap(), [at(7), at(8)]);
        drop(answer);
        for _ in 0..3 {
            assert_eq!(names.resolve("dead:1").await.unwrap(), [at(7), at(8)]);
        }
    }

    /// An address needs no resolver, and a name that has none is an error.
    #[tokio::test]
    async fn addresses_need_no_look_up() {
        let names = DnsResolver::with_lookup(|_| Ok(Vec::new()));
        assert_eq!(names.resolve("127.0.0.1:7").await.unwrap(), [at(7)]);
        assert_eq!(names.resolve("[::1]:7").await.unwrap(), ["[::1]:7".parse().unwrap()]);
        assert_eq!(names.resolve("nowhere:7").await.unwrap_err().kind(), io::ErrorKind::NotFound);
    }
}
