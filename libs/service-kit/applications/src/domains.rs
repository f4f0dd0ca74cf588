//! An application's routes and pool in the balancer's configuration. The rest of that document stays as it is.

use client::Client;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};
use service_cli::{Failure, RouteCall};
use service_recipes::{missing_space_as_empty, to_json};

/// The key's version is the configuration's revision.
const CONFIG_KEY: &str = "{balancer}/config";

/// With this limit, requests resume within 5 s after a machine falls silent.
const SILENCE_MS: u64 = 3_000;

/// A change to the routes of the pool that has an application's name.
#[derive(Clone, Copy)]
pub(crate) enum BalancerRouteEdit<'a> {
    Hosts { added: &'a [String], removed: &'a [String] },
    RemoveAll,
}

#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
struct BalancerDocument {
    routes: Vec<Value>,
    pools: Map<String, Value>,
    #[serde(flatten)]
    rest: Map<String, Value>,
}

/// Accepts a host name, or `*.` before one, in the form in which the balancer compares it.
pub fn parse_domain(text: &str) -> Result<String, String> {
    let host = normalize_host(text);
    let is_label = |label: &str| {
        !label.is_empty() && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-')
    };
    match host.len() <= 253 && host.strip_prefix("*.").unwrap_or(&host).split('.').all(is_label) {
        true => Ok(host),
        false => Err(format!("expected a host name such as shop.example.com: {text}")),
    }
}

impl BalancerRouteEdit<'_> {
    /// The edited document and the revision that it replaces; `None` if nothing changes.
    pub(crate) async fn plan(self, client: &Client, name: &str) -> Result<Option<(u64, String)>, Failure> {
        if matches!(self, Self::Hosts { added: [], removed: [] }) {
            return Ok(None);
        }
        let (revision, before) = match missing_space_as_empty(client.space("balancer").get(CONFIG_KEY).await)?
        {
            Some(found) => (found.version.0, serde_json::from_slice(&found.bytes)),
            None => (0, Ok(BalancerDocument::default())),
        };
        let before = before.map_err(|error| {
            Failure::Failed(format!("the balancer's configuration is malformed: {error}"))
        })?;
        let mut document = before.clone();
        document.edit(name, self).map_err(Failure::from_error)?;
        Ok((document != before).then(|| (revision, to_json(&document))))
    }

    /// Stores the edit with compare-and-set.
    pub(crate) async fn apply(self, client: &Client, name: &str) -> Result<(), Failure> {
        let mut retries = client.conflict_retries("change the balancer's routes");
        loop {
            retries.begin_attempt().await?;
            let Some((revision, document)) = self.plan(client, name).await? else { return Ok(()) };
            match RouteCall::put("/v1/balancer", document)
                .with_param("if_revision", revision)
                .send(client)
                .await
            {
                // Only a failed precondition has an exit code of its own.
                Err(Failure::Exit(..)) => {}
                result => return result.map(drop),
            }
        }
    }
}

impl BalancerDocument {
    fn edit(&mut self, name: &str, edit: BalancerRouteEdit<'_>) -> Result<(), String> {
        let is_foreign = self.pools.get(name).is_some_and(|pool| pool["service"] != name);
        match edit {
            BalancerRouteEdit::Hosts { .. } if is_foreign => {
                return Err(format!(
                    "the balancer has a pool {name} with other upstreams: see `flotilla balancer show`"
                ));
            }
            BalancerRouteEdit::Hosts { added, removed } => {
                self.routes.retain(|route| route["pool"] != name || !removed.contains(&host_of(route)));
                added.iter().try_for_each(|host| self.add_route(name, host))?;
            }
            BalancerRouteEdit::RemoveAll if is_foreign => {}
            BalancerRouteEdit::RemoveAll => {
                self.routes.retain(|route| route["pool"] != name);
                if let Some(Value::Object(ports)) = self.rest.get_mut("ports") {
                    ports.retain(|_, pool| pool.as_str() != Some(name));
                }
                self.pools.remove(name);
            }
        }
        Ok(())
    }

    fn add_route(&mut self, name: &str, host: &str) -> Result<(), String> {
        let is_root = |route: &Value| route["path"].as_str().is_none_or(|path| path == "/");
        if self.routes.iter().any(|route| route["pool"] == name && host_of(route) == host && is_root(route)) {
            return Ok(());
        }
        // The most specific host wins, so a new route also takes traffic from a wildcard.
        let covers = |pattern: String| {
            pattern == host || pattern.strip_prefix('*').is_some_and(|end| host.ends_with(end))
        };
        if let Some(route) = self.routes.iter().find(|route| route["pool"] != name && covers(host_of(route)))
        {
            return Err(format!(
                "the balancer already routes {} to the pool {}",
                host_of(route),
                route["pool"]
            ));
        }
        self.routes.push(json!({"host": host, "pool": name}));
        self.pools.entry(name).or_insert_with(|| json!({"service": name, "silence_ms": SILENCE_MS}));
        Ok(())
    }
}

fn host_of(route: &Value) -> String {
    normalize_host(route["host"].as_str().unwrap_or_default())
}

fn normalize_host(host: &str) -> String {
    host.trim_end_matches('.').to_ascii_lowercase()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// An application takes no host or pool from another, and its removal restores the document.
    #[test]
    fn routes_of_others_stay() {
        let original = json!({
            "routes": [{"host": "A.test.", "path": "/x", "pool": "old"}, {"host": "*.b.test", "pool": "old"}, {"pool": "old"}],
            "pools": {"old": {"backends": {"a:1": 1}}},
            "trusts": ["10.0.0.0/8"],
        });
        let mut document: BalancerDocument = serde_json::from_value(original.clone()).unwrap();
        for (name, host, is_added) in [
            ("shop", "a.test", false),
            ("shop", "x.b.test", false),
            ("shop", "*.x.b.test", false),
            ("old", "c.test", false),
            ("shop", "b.test", true),
            ("shop", "b.test", true),
        ] {
            let result =
                document.edit(name, BalancerRouteEdit::Hosts { added: &[host.to_owned()], removed: &[] });
            assert_eq!(result.is_ok(), is_added, "{host}");
        }
        assert_eq!(document.routes[3..], [json!({"host": "b.test", "pool": "shop"})]);
        assert_eq!(document.pools["shop"]["silence_ms"], SILENCE_MS);
        document.edit("shop", BalancerRouteEdit::RemoveAll).unwrap();
        document.edit("old", BalancerRouteEdit::RemoveAll).unwrap();
        assert_eq!(json!(document), original);
    }
}
