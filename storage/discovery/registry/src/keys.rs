//! The layout of the registry's keys, and how names are escaped in them.
//!
//! ```text
//!   services/{web}/7   checks/{web}/7/alive   reports/{web}/7/alive   machines/{/}/n1   checks/{/}/n1/disk   checkers/3
//! ```
//! The braces keep a service's keys in one shard, so that a listing of them is a consistent snapshot.

use client::Error;
use service_recipes::bad_request;

/// The space that stores registrations, which is also the service's name.
pub const SPACE: &str = "registry";

pub(crate) const PREFIX: &str = "services/";
pub(crate) const CHECKS: &str = "checks/";

/// A key below this exists while the last report of a TTL check is valid.
pub(crate) const REPORTS: &str = "reports/";

/// The nodes that run checks, each on a lease.
pub const CHECKERS: &str = "checkers/";

pub(crate) const MACHINES: &str = "machines/";

/// Replaces the service name in a machine's keys. No escaped name equals it.
pub(crate) const OF_MACHINE: &str = "/";

/// The longest name after escaping, in bytes. A check's key holds three names, and must also fit the store's key limit.
const NAME_BYTES_MAX: usize = 5_000;

/// Earlier releases rejected control characters in names, so escaping with one changes none of their keys.
const ESCAPE: char = '\u{1f}';

/// Each reserved character, and the letter that follows [`ESCAPE`] in its place.
const RESERVED: [(char, char); 4] = [('/', 's'), ('{', 'l'), ('}', 'r'), (ESCAPE, 'e')];

/// Escapes a name for use in a key.
pub(crate) fn escape(name: &str) -> String {
    let mut escaped = String::with_capacity(name.len());
    for letter in name.chars() {
        match RESERVED.iter().find(|(reserved, _)| *reserved == letter) {
            Some((_, code)) => escaped.extend([ESCAPE, *code]),
            None => escaped.push(letter),
        }
    }
    escaped
}

/// The inverse of [`escape`].
pub(crate) fn unescape(escaped: &str) -> String {
    let (mut name, mut letters) = (String::with_capacity(escaped.len()), escaped.chars());
    while let Some(letter) = letters.next() {
        let code = if letter == ESCAPE { letters.next() } else { None };
        name.push(RESERVED.iter().find(|(_, known)| Some(*known) == code).map_or(letter, |pair| pair.0));
    }
    name
}

/// Refuses a name that is empty or too long.
pub(crate) fn validate_name(what: &str, name: &str) -> Result<(), Error> {
    match escape(name).len() {
        1..=NAME_BYTES_MAX => Ok(()),
        bytes => {
            Err(bad_request(format!("the name of the {what} must be 1 to {NAME_BYTES_MAX} bytes: {bytes}")))
        }
    }
}

/// The prefix of a service's keys in `section`; of all machines' keys without a service.
pub(crate) fn section_prefix(section: &str, service: Option<&str>) -> String {
    format!("{section}{{{}}}/", service.map_or_else(|| OF_MACHINE.to_owned(), escape))
}

/// The prefix of a service's instances, or of all instances.
pub(crate) fn instance_prefix(service: Option<&str>) -> String {
    if service.is_some() { section_prefix(PREFIX, service) } else { PREFIX.to_owned() }
}

/// The prefixes of a service's instances, checks and reports. Reports are read last, so that one which arrives meanwhile counts.
pub(crate) fn service_prefixes(service: &str) -> Result<[String; 3], Error> {
    validate_name("service", service)?;
    Ok([PREFIX, CHECKS, REPORTS].map(|section| section_prefix(section, Some(service))))
}

/// An instance's key.
pub(crate) fn instance_key(service: &str, instance: &str) -> Result<String, Error> {
    validate_name("service", service)?;
    validate_name("instance", instance)?;
    Ok(section_prefix(PREFIX, Some(service)) + &escape(instance))
}

/// The service in a key of `section` and the rest of the key, both still escaped.
pub(crate) fn split_key<'a>(section: &str, key: &'a [u8]) -> Option<(&'a str, &'a str)> {
    let name = std::str::from_utf8(key).ok()?;
    name.strip_prefix(section)?.strip_prefix('{')?.split_once("}/")
}

/// The service and the name of the instance whose key this is.
pub(crate) fn parse_instance_key(key: &[u8]) -> Option<(String, String)> {
    split_key(PREFIX, key).map(|(service, instance)| (unescape(service), unescape(instance)))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Every name of up to four special characters round-trips through its key, so keys are unique.
    #[test]
    fn any_name_survives_its_key() {
        let alphabet = ['/', '{', '}', ESCAPE, 's', 'e', 'ü'];
        let mut names = vec![String::new()];
        for _ in 0..4 {
            names = names.iter().flat_map(|name| alphabet.map(|letter| format!("{name}{letter}"))).collect();
            for name in &names {
                let key = instance_key(name, name).unwrap();
                assert_eq!(parse_instance_key(key.as_bytes()), Some((name.clone(), name.clone())));
                assert_eq!(key.matches(['/', '{', '}']).count(), 4, "{key:?}");
            }
        }
    }

    /// Names that earlier releases accepted keep their keys; the error for an empty or oversized name says which name it is.
    #[test]
    fn names_are_checked() {
        assert_eq!(instance_key("web", "10.0.0.7:80 %2F").unwrap(), "services/{web}/10.0.0.7:80 %2F");
        for bad in ["", &"x".repeat(NAME_BYTES_MAX + 1), &"/".repeat(NAME_BYTES_MAX)] {
            assert!(instance_key(bad, "1").unwrap_err().to_string().contains("service"));
            assert!(instance_key("web", bad).unwrap_err().to_string().contains("instance"));
        }
    }
}
