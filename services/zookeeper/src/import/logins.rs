//! Names the identities of imported ACLs that no token stands for. ZooKeeper does not reveal passwords, so the operator adds them.

use access::LoginProtocol;
use serde_json::Value;
use service_cli::escape::escape_line;
use std::collections::BTreeSet;
use trees::znodes::AclEntry;

const NOTES_MAX: usize = 50;
const CREATE: &str = "flotilla token create NAME --role write --service zookeeper";

/// `tokens` is the response to `GET /v1/tokens`, or `None` if the importer may not read that.
pub(super) fn describe_missing_logins(
    entries: &mut dyn Iterator<Item = &AclEntry>,
    tokens: Option<&Value>,
) -> Vec<String> {
    let logins = tokens.and_then(|it| it["logins"].as_object()).into_iter().flat_map(|it| it.values());
    let logins = Vec::from_iter(logins.filter_map(Value::as_array).flatten().filter_map(Value::as_str));
    let state = if tokens.is_some() { "has no login" } else { "may have no login" };
    let mut notes = BTreeSet::new();
    for AclEntry { scheme, id, .. } in entries {
        let (protocol, name) = match &scheme[..] {
            "world" | "ip" => continue,
            "digest" | "sasl" => (LoginProtocol::ZooKeeper, id.split(':').next().unwrap_or_default()),
            "x509" => (LoginProtocol::ZooKeeperSubject, &id[..]),
            _ => {
                notes.insert(format!(
                    "ACL entries of the scheme {} match no client here",
                    escape_line(scheme)
                ));
                continue;
            }
        };
        if !logins.contains(&protocol.label(name).as_str()) {
            let name = escape_line(name);
            let flag = match protocol {
                LoginProtocol::ZooKeeper => format!(
                    "--zookeeper-login-from FILE` with ZOOKEEPER_USERNAME={name} and ZOOKEEPER_PASSWORD in FILE"
                ),
                _ => format!("--zookeeper-subject '{}'`", name.replace('\'', r"'\''")),
            };
            // SASL needs the password while tokens are off, too.
            let condition = if scheme == "sasl" { "" } else { "where tokens are required, " };
            notes.insert(format!("{scheme}:{name} is in ACLs and {state}; {condition}run `{CREATE} {flag}"));
        }
    }
    let rest = (notes.len() > NOTES_MAX).then(|| format!("and {} more identities", notes.len() - NOTES_MAX));
    notes.into_iter().take(NOTES_MAX).chain(rest).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each identity without a login is named once, with its command and without its digest.
    #[test]
    fn missing_logins_are_named() {
        let acl =
            [("digest", "a:HASH"), ("digest", "a:HASH"), ("sasl", "b"), ("x509", "CN=c"), ("ip", "10.0.0.1")]
                .map(|(scheme, id)| AclEntry { scheme: scheme.into(), id: id.into(), ..AclEntry::open() });
        let notes = describe_missing_logins(
            &mut acl.iter(),
            Some(&serde_json::json!({"logins": {"t": ["zookeeper:b"]}})),
        );
        let [digest, subject] = &notes[..] else { panic!("{notes:?}") };
        assert!(digest.contains("ZOOKEEPER_USERNAME=a ") && !digest.contains("HASH"));
        assert!(subject.ends_with("--zookeeper-subject 'CN=c'`"));
    }
}
