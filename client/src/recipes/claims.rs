//! Lists the locks, elections and semaphores that are currently held, for diagnosis.

use super::{HolderInfo, linearizable_client};
use crate::{Client, Error, Range, Record};

const ELECTION: &str = "election";

/// Each kind's key prefix and name.
const KINDS: [(&str, &str); 4] = [
    ("elections/", ELECTION),
    ("locks/", "lock"),
    ("rwlocks/", "read-write lock"),
    ("semaphores/", "semaphore"),
];

/// A lock, leadership or semaphore permit that is currently held.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HeldClaimInfo {
    /// The kind of claim, such as `lock` or `election`.
    pub kind: &'static str,
    /// Its name.
    pub name: String,
    /// The holder's key. Deleting it revokes the claim.
    pub key: String,
    /// The current holder.
    pub holder: HolderInfo,
}

impl HeldClaimInfo {
    /// Whether the holder leads an election.
    #[doc(hidden)]
    pub fn is_election(&self) -> bool {
        self.kind == ELECTION
    }
}

/// Lists the claims in the client's space, at most `most` of each kind.
///
/// # Errors
/// As [`Client::scan`].
pub async fn claims(client: &Client, most: usize) -> Result<Vec<HeldClaimInfo>, Error> {
    let mut claims = Vec::new();
    for (prefix, kind) in KINDS {
        let mut pages = linearizable_client(client).scan(Range::prefix(prefix));
        let end = claims.len().saturating_add(most);
        // Waiters have keys among the holders', and do not count.
        while claims.len() < end
            && let Some(page) = pages.next_page().await?
        {
            claims.extend(page.records.iter().filter_map(|record| parse_claim(prefix, kind, record)));
        }
        claims.truncate(end);
    }
    Ok(claims)
}

fn parse_claim(prefix: &str, kind: &'static str, record: &Record) -> Option<HeldClaimInfo> {
    let holder = HolderInfo::from_record(record)?;
    let key = String::from_utf8_lossy(&record.key).into_owned();
    let (name, _) = key[prefix.len()..].strip_prefix('{')?.rsplit_once("}/")?;
    Some(HeldClaimInfo { kind, name: name.to_owned(), holder, key })
}
