//! What is held at present, for people who want to know what a program waits for.

use super::{Holder, fresh};
use crate::{Client, Error, Range, Record};

/// What begins the keys of each kind, and what the kind is called.
const KINDS: [(&str, &str); 4] = [
    ("elections/", "election"),
    ("locks/", "lock"),
    ("rwlocks/", "read-write lock"),
    ("semaphores/", "semaphore"),
];

/// Something that is held.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Claim {
    /// What it is: `lock`, `election` and so on.
    pub kind: &'static str,
    /// Its name.
    pub name: String,
    /// The key that says so, which takes it away where it is removed.
    pub key: String,
    /// Who holds it.
    pub holder: Holder,
}

/// What is held in the client's space, so much at most of each kind.
///
/// # Errors
/// As [`Client::scan`].
pub async fn claims(client: &Client, most: usize) -> Result<Vec<Claim>, Error> {
    let mut claims = Vec::new();
    for (prefix, kind) in KINDS {
        let mut pages = fresh(client).scan(Range::prefix(prefix));
        let end = claims.len().saturating_add(most);
        // Waiters have keys among the holders', and do not count.
        while claims.len() < end
            && let Some(page) = pages.next_page().await?
        {
            claims.extend(page.records.iter().filter_map(|record| claim(prefix, kind, record)));
        }
        claims.truncate(end);
    }
    Ok(claims)
}

fn claim(prefix: &str, kind: &'static str, record: &Record) -> Option<Claim> {
    let holder = Holder::in_record(record)?;
    let key = String::from_utf8_lossy(&record.key).into_owned();
    let (name, _) = key[prefix.len()..].strip_prefix('{')?.rsplit_once("}/")?;
    Some(Claim { kind, name: name.to_owned(), holder, key })
}
