//! Query parameters, and the index and timeout of blocking queries.

use crate::answer::Refusal;
use crate::fields::time;
use crate::filter::Filter;
use crate::rows::DATACENTER;
use axum::extract::{FromRequestParts, Query};
use axum::http::request::Parts;
use serde_json::Value;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::time::Duration;
use tokio::time::Instant;

/// The default and maximum wait of a blocking query.
const WAIT: Duration = Duration::from_secs(300);
const WAIT_MAX: Duration = Duration::from_secs(600);

/// The low bits of an index, which hold the response's hash.
const OWN_BITS: u32 = 32;

/// The higher bits count changes. Clients that have only floating-point numbers keep 53 bits.
const COUNT_MASK: u64 = (1 << 21) - 1;

/// The parameters of a request.
#[derive(Clone, Debug, Default)]
pub(crate) struct Asked(Vec<(String, String)>);

impl<S: Send + Sync> FromRequestParts<S> for Asked {
    type Rejection = Refusal;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Self, Refusal> {
        let Query(pairs) = Query::from_request_parts(parts, state)
            .await
            .map_err(|error| Refusal::bad_request(error.to_string()))?;
        let asked = Self(pairs);
        match asked.get("dc") {
            None | Some("" | DATACENTER) => Ok(asked),
            Some(_) => Err(Refusal::failed("No path to datacenter")),
        }
    }
}

impl Asked {
    /// The first parameter of that name.
    pub(crate) fn get(&self, name: &str) -> Option<&str> {
        self.0.iter().find(|(known, _)| known == name).map(|(_, value)| value.as_str())
    }

    pub(crate) fn all<'a>(&'a self, name: &'a str) -> impl Iterator<Item = &'a str> {
        self.0.iter().filter(move |(known, _)| known == name).map(|(_, value)| value.as_str())
    }

    /// Whether a flag parameter is set.
    pub(crate) fn says(&self, name: &str) -> bool {
        self.get(name).is_some_and(|value| !matches!(value, "false" | "0"))
    }

    /// Rejects Consul parameters that a route does not support. Empty and default values pass, because clients send them
    /// routinely.
    pub(crate) fn refuse(&self, names: &[&str]) -> Result<(), Refusal> {
        let is_set = |name: &&&str| self.all(name).any(|value| !matches!(value, "" | "false" | "0"));
        names.iter().find(is_set).map_or(Ok(()), |name| Err(Refusal::unsupported("parameter", name)))
    }

    pub(crate) fn number(&self, name: &str) -> Result<Option<u64>, Refusal> {
        let number = self.get(name).map(str::parse).transpose();
        number.map_err(|_| Refusal::bad_request(format!("Invalid {name}: must be a number")))
    }

    /// A number for which a missing or empty parameter means 0.
    pub(crate) fn number_or_zero(&self, name: &str) -> Result<u64, Refusal> {
        if self.get(name) == Some("") { Ok(0) } else { Ok(self.number(name)?.unwrap_or_default()) }
    }

    /// The most lag that a stale read accepts; `None` for any.
    pub(crate) fn max_stale(&self) -> Result<Option<Duration>, Refusal> {
        let Some(text) = self.get("max_stale").filter(|text| !text.is_empty()) else { return Ok(None) };
        let lag =
            time(text).ok_or_else(|| Refusal::bad_request(format!("Invalid max_stale value {text:?}")))?;
        Ok(Some(lag).filter(|lag| !lag.is_zero()))
    }

    /// The parsed `filter` parameter, if any.
    pub(crate) fn filter(&self) -> Result<Option<Filter>, Refusal> {
        let read = |text| {
            Filter::read(text).map_err(|why| {
                Refusal::bad_request(format!("Failed to create boolean expression evaluator: {why}"))
            })
        };
        self.get("filter").filter(|text| !text.is_empty()).map(read).transpose()
    }

    /// How long a blocking query may wait.
    pub(crate) fn wait(&self) -> Result<Duration, Refusal> {
        let wait = match self.get("wait").filter(|wait| !wait.is_empty()) {
            None => WAIT,
            Some(wait) => time(wait).ok_or_else(|| Refusal::bad_request("Invalid wait time"))?,
        };
        // Consul reads a wait of zero as the default.
        Ok(if wait.is_zero() { WAIT } else { wait.min(WAIT_MAX) })
    }

    /// The index and deadline of a blocking query; `None` for a non-blocking request.
    pub(crate) fn waits(&self) -> Result<Option<Waiting>, Refusal> {
        let wait = self.wait()?;
        let index = self.number_or_zero("index").map(|index| Some(index).filter(|index| *index > 0))?;
        Ok(index.map(|index| Waiting { index, until: Instant::now() + wait }))
    }
}

/// A request that waits for a change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Waiting {
    /// The index of the caller's last response.
    pub(crate) index: u64,
    pub(crate) until: Instant,
}

impl Waiting {
    /// Whether the caller's index, made by [`index_of`] at any node, matches this value.
    pub(crate) fn knows(&self, value: &Value) -> bool {
        self.index & ((1 << OWN_BITS) - 1) == sum(value)
    }
}

/// The index of a response without a cluster-wide order. Its low bits hash the response, so any node can tell whether the
/// caller has seen it; its high bits rise with the number of changes.
pub(crate) fn index_of(value: &Value, changes: u64) -> u64 {
    ((changes & COUNT_MASK) << OWN_BITS) | sum(value)
}

/// The count of changes for an answer to a blocking query. Each node counts for itself, and clients take a falling index for a
/// restored cluster, so the count is above the one in the caller's index.
pub(crate) fn count_after(waiting: Option<Waiting>, changes: u64) -> u64 {
    waiting.map_or(changes, |waiting| changes.max((waiting.index >> OWN_BITS) + 1))
}

fn sum(value: &Value) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.to_string().hash(&mut hasher);
    (hasher.finish() >> (u64::BITS - OWN_BITS)).max(1)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn asked(pairs: &[(&str, &str)]) -> Asked {
        Asked(pairs.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect())
    }

    /// An index identifies the caller's last response at any node; later indexes are higher, and all are exact as
    /// floating-point numbers.
    #[tokio::test(start_paused = true)]
    async fn callers_are_known_by_their_index() {
        let (old, new) = (json!(["a"]), json!(["b"]));
        let index = index_of(&old, 7);
        assert!(index < index_of(&new, 8) && index_of(&new, u64::MAX) < 1 << 53);
        let waiting = asked(&[("index", &index.to_string()), ("wait", "3s")]).waits().unwrap().unwrap();
        assert!(waiting.knows(&old) && !waiting.knows(&new));
        assert_eq!(waiting.until, Instant::now() + Duration::from_secs(3));
        assert!(index_of(&new, count_after(Some(waiting), 2)) > index);
        let long =
            asked(&[("index", &index_of(&old, 1).to_string()), ("wait", "2h")]).waits().unwrap().unwrap();
        assert!(long.knows(&old) && long.until == Instant::now() + WAIT_MAX);
        assert_eq!(asked(&[("index", "0")]).waits(), Ok(None));
        assert!(asked(&[("index", "x")]).waits().is_err() && asked(&[("wait", "x")]).waits().is_err());
    }
}
