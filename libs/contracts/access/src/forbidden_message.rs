//! The text of a 403: which token, what it tried, and which right it lacks.

use crate::grant::Grant;
use crate::redaction::redact_secrets;
use crate::token_role::AssignableTokenRole;

/// The most characters of a key that a message shows.
const KEY_CHARACTERS_MAX: usize = 200;

/// The most limits of a token that a message lists.
const LIMITS_MAX: usize = 10;

/// A key as a message shows it: escaped, without secrets, and truncated.
pub fn display_key(key: &[u8]) -> String {
    let text = match std::str::from_utf8(key) {
        Ok(text) if !text.contains(char::is_control) => text.to_owned(),
        _ => key.escape_ascii().to_string(),
    };
    let text = redact_secrets(&text);
    match text.char_indices().nth(KEY_CHARACTERS_MAX) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text.into_owned(),
    }
}

/// Why a limited token is refused, with its limits as the options of `flotilla token create`.
pub(crate) fn describe_token_limits(role: AssignableTokenRole, grant: &Grant) -> String {
    if role == AssignableTokenRole::Backup {
        return "it has the role backup, which only takes backups".to_owned();
    }
    let keys = grant.keys.iter().map(|keys| format!("--keys {}", display_key(keys.to_string().as_bytes())));
    let services = grant.services.iter().map(|service| format!("--service {service}"));
    let listed: Vec<String> = keys.chain(services).take(LIMITS_MAX).collect();
    let more = if grant.keys.len() + grant.services.len() > LIMITS_MAX { " …" } else { "" };
    format!("it is limited to {}{more}", listed.join(" "))
}

/// Why a token's role is refused where the role `needed` would do.
pub(crate) fn describe_missing_role(needed: AssignableTokenRole, role: AssignableTokenRole) -> String {
    let remark = match role {
        AssignableTokenRole::Send => ", which only adds log lines, samples and records",
        AssignableTokenRole::Append => {
            ", which only reads and adds files and records, and never deletes or overwrites"
        }
        _ => "",
    };
    format!("that needs the role {needed}, and it has the role {role}{remark}")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A key in a message cannot control a terminal or fill it.
    #[test]
    fn keys_are_escaped_and_truncated() {
        assert_eq!(display_key("straße/1".as_bytes()), "straße/1");
        assert_eq!(display_key(b"a\x1b[2J\xff"), "a\\x1b[2J\\xff");
        assert_eq!(display_key("ü".repeat(5_000).as_bytes()).chars().count(), KEY_CHARACTERS_MAX + 1);
    }
}
