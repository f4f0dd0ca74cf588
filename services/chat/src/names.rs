//! Validates the names of users and rooms, and derives users' identities.

use service_host::Problem;
use sha2::{Digest, Sha256};

/// The maximum length of a name, in characters.
const LETTERS_MAX: usize = 30;

/// A user's nickname and identity.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ChatUser {
    pub(crate) nick: String,
    pub(crate) identity: String,
}

/// Rejects a name that could be mistaken for something else.
pub(crate) fn validate_name(what: &str, name: &str) -> Result<(), Problem> {
    let is_bad = |letter: char| {
        // Also rejects invisible and bidirectional control characters.
        letter.is_whitespace()
            || letter.is_control()
            || "{}@,/:<>\"'`\\".contains(letter)
            || ('\u{200b}'..='\u{200f}').contains(&letter)
            || ('\u{202a}'..='\u{202e}').contains(&letter)
            || ('\u{2060}'..='\u{2069}').contains(&letter)
    };
    match name.is_empty() || name.chars().count() > LETTERS_MAX || name.contains(is_bad) {
        true => Err(Problem::bad_request(format!(
            "a {what}'s name has 1 to {LETTERS_MAX} letters, without spaces and signs such as @ and /: {name:?}"
        ))),
        false => Ok(()),
    }
}

/// Derives a user's public identity from their secret.
pub(crate) fn derive_identity(secret: &str) -> String {
    let digest = Sha256::digest(secret.as_bytes());
    common::hex::encode(&digest[..12])
}

/// The name of two users' private room, the same in either order.
pub(crate) fn private_room_name(one: &str, other: &str) -> String {
    let (first, second) = if one < other { (one, other) } else { (other, one) };
    format!("@{first},{second}")
}

/// Whether a user may enter a room: a private room admits only its two users.
pub(crate) fn may_enter(room: &str, identity: &str) -> bool {
    // The name becomes part of keys and of lines, so the other half must be an identity, too.
    let is_identity =
        |text: &str| text.len() == identity.len() && text.bytes().all(|byte| byte.is_ascii_hexdigit());
    room.strip_prefix('@').is_none_or(|people| {
        let pair = people.split_once(',').filter(|(one, other)| is_identity(one) && is_identity(other));
        pair.is_some_and(|(one, other)| one == identity || other == identity)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_checked() {
        assert!(["ann", "größe", "a-b_c.d", "日本"].iter().all(|name| validate_name("person", name).is_ok()));
        let long = "x".repeat(31);
        let bad = ["", "a b", "@a", "a,b", "<b>", "a\u{202e}b", "a\u{200b}", long.as_str()];
        assert!(bad.iter().all(|name| validate_name("person", name).is_err()));
    }

    #[test]
    fn private_rooms_admit_only_their_users() {
        let (ann, bob) = (derive_identity("a"), derive_identity("b"));
        assert_eq!(private_room_name(&ann, &bob), private_room_name(&bob, &ann));
        assert!(
            may_enter(&private_room_name(&ann, &bob), &ann)
                && !may_enter(&private_room_name(&ann, &bob), &derive_identity("c"))
        );
        assert!(may_enter("lobby", &ann));
        assert!(
            !may_enter(&format!("@{ann},\x1b[2K"), &ann) && !may_enter(&format!("@{ann},{bob},{bob}"), &ann)
        );
    }
}
