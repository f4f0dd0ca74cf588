//! What `/readyz` waits for beyond the node's replicas: the cluster's tokens, the endpoints of the services, and the copies of
//! stored data.
//!
//! These conditions delay only the first 200 after a start. Each wait ends by itself or names its cause. Services held back
//! by an unfinished upgrade, and listeners closed by the access settings, are not awaited.

use access::{Authenticator, TokenMode};
use service_host::{PartStatus, Services};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::time::Instant;

/// How long a cluster that requires tokens and has no admin may take to get its first token from another node. It may never have one.
const FIRST_TOKEN_WAIT_MAX: Duration = Duration::from_secs(3);

/// How long services may take to load their state. One that cannot, as with a site whose files are lost, must not keep all nodes out
/// of service.
const LOADING_WAIT_MAX: Duration = Duration::from_secs(30);

/// The answer of `/readyz`, shared between the node's front end and the task that starts its services.
pub(crate) struct ReadinessProbeState {
    /// The unmet condition besides the replicas; `None` permanently once all are met.
    missing: Mutex<Option<String>>,
    /// Why the replicas were not ready when their peers were last probed.
    explanation: Mutex<Option<String>>,
}

impl ReadinessProbeState {
    pub(crate) fn new() -> Self {
        Self {
            missing: Mutex::new(Some("services have not started yet".to_owned())),
            explanation: Mutex::default(),
        }
    }

    /// Adds the conditions of this module to the readiness of the node's `replicas`.
    pub(crate) fn combine_readiness(&self, replicas: Result<(), String>) -> Result<(), String> {
        replicas.map_err(|missing| lock_mutex(&self.explanation).clone().unwrap_or(missing))?;
        lock_mutex(&self.missing).clone().map_or(Ok(()), Err)
    }

    /// Sets the text that stands in for the replicas' own reason while they are not ready.
    pub(crate) fn override_unready_reason(&self, explanation: Option<String>) {
        *lock_mutex(&self.explanation) = explanation;
    }

    /// Records the unmet condition; returns whether all have been met, now or earlier.
    pub(crate) fn set_unmet_condition(&self, missing: Option<String>) -> bool {
        let mut known = lock_mutex(&self.missing);
        if known.is_some() {
            *known = missing;
        }
        known.is_none()
    }
}

/// The bounded waits of one start.
#[derive(Default)]
pub(crate) struct StartupWaitTimers {
    tokens_read_at: Option<Instant>,
    listeners_open_at: Option<Instant>,
}

impl StartupWaitTimers {
    /// Why a request with a valid token would fail.
    pub(crate) fn token_wait_reason(&mut self, authenticator: &Authenticator) -> Option<String> {
        if authenticator.mode() == TokenMode::Off {
            return None;
        }
        let has_admin = match authenticator.knows_admin() {
            Ok(has_admin) => has_admin,
            Err(unread) => return Some(unread.message),
        };
        let may_come = self.tokens_read_at.get_or_insert_with(Instant::now).elapsed() < FIRST_TOKEN_WAIT_MAX;
        (authenticator.mode() == TokenMode::Required && !has_admin && may_come)
            .then(|| "the cluster has no admin token yet".to_owned())
    }

    /// Why a request to an endpoint of `services`, which have been started, would fail.
    pub(crate) fn endpoint_wait_reason(&mut self, services: &Services) -> Option<String> {
        let closed: Vec<String> = services.closed_listeners().iter().map(describe_closed_listener).collect();
        if !closed.is_empty() {
            return Some(closed.join(", "));
        }
        let may_load = self.listeners_open_at.get_or_insert_with(Instant::now).elapsed() < LOADING_WAIT_MAX;
        let loading = services.loading_services();
        (may_load && !loading.is_empty())
            .then(|| format!("services are loading their state: {}", loading.join(", ")))
    }
}

fn describe_closed_listener(listener: &PartStatus) -> String {
    let why = listener.last_failure.as_deref().unwrap_or("it has not started yet");
    format!("the {} endpoint of service {} does not listen: {why}", listener.name, listener.service)
}

fn lock_mutex<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Tokens and endpoints delay only the first 200; replicas affect readiness at any time.
    #[test]
    fn only_the_start_is_held_back() {
        let readiness = ReadinessProbeState::new();
        assert!(readiness.combine_readiness(Ok(())).is_err());
        assert!(!readiness.set_unmet_condition(Some("no tokens".into())));
        assert_eq!(readiness.combine_readiness(Ok(())), Err("no tokens".into()));
        assert!(
            readiness.set_unmet_condition(None) && readiness.set_unmet_condition(Some("no tokens".into()))
        );
        assert_eq!(readiness.combine_readiness(Ok(())), Ok(()));
        assert_eq!(readiness.combine_readiness(Err("no leader".into())), Err("no leader".into()));
    }

    /// A node waits for the tokens indefinitely, and for a first admin token only until a timeout.
    #[tokio::test(start_paused = true)]
    async fn a_cluster_without_an_admin_becomes_ready() {
        let (mut waits, authenticator) =
            (StartupWaitTimers::default(), Authenticator::new(TokenMode::Required, None));
        assert_eq!(waits.token_wait_reason(&Authenticator::default()), None);
        tokio::time::advance(FIRST_TOKEN_WAIT_MAX).await;
        assert!(waits.token_wait_reason(&authenticator).is_some_and(|why| why.contains("has not read")));
        authenticator.learn([], 0);
        assert!(waits.token_wait_reason(&authenticator).is_some_and(|why| why.contains("no admin token")));
        tokio::time::advance(FIRST_TOKEN_WAIT_MAX).await;
        assert_eq!(waits.token_wait_reason(&authenticator), None);
    }
}
