//! Lets a login as `USER:TOKEN` keep its znodes when the token is rotated.
//!
//! An ACL holds the digest of one secret, which the node or the client itself has computed. So the key `digests:NAME` lists the
//! digests with which the token NAME has logged in, oldest first, and each login gets all of its user's. The key is in the tree,
//! so it is backed up, restored and replaced together with the ACLs.

use client::tree::{Instruction, KeyCounterField, Tree, TreeError, TreeRefusal};
use proto::ErrorClass;
use service_host::Failure;

const DIGESTS_PER_USER_MAX: usize = 16;
const DIGESTS_PER_TOKEN_MAX: usize = 256;

/// Records the digest `id` of a valid secret of `token`. Returns all digests of its user, oldest first, and `id` among them.
pub(crate) async fn record_token_digest(tree: &Tree, token: &str, id: &str) -> Result<Vec<String>, Failure> {
    let key = format!("digests:{token}").into_bytes();
    // A round is repeated only if another login has succeeded.
    loop {
        let entry = tree.get(&key).await?;
        let mut ids: Vec<String> =
            entry.as_ref().and_then(|it| serde_json::from_slice(&it.value).ok()).unwrap_or_default();
        if add_digest(&mut ids, id) && ids.len() <= DIGESTS_PER_TOKEN_MAX {
            let (value, modified) = (serde_json::to_vec(&ids)?, entry.map_or(0, |it| it.counters.modified));
            let put = Instruction::Put { key: &key, value: &value, lease: Some(0) };
            match tree.execute_if(&key, (KeyCounterField::Modified, modified), put).await {
                Ok(outcome) if !outcome.has_succeeded => continue,
                // A client must be able to log in and make room. Its next login records the digest.
                Ok(_) | Err(TreeError::Refused(TreeRefusal::WritesBlocked)) => {}
                Err(TreeError::Call(error)) if error.class() == ErrorClass::StorageFull => {}
                Err(error) => return Err(error.into()),
            }
        }
        ids.retain(|other| is_same_user(other, id));
        return Ok(ids);
    }
}

/// False if it is there. A user's first digest always stays, because `auth` stands for it.
fn add_digest(ids: &mut Vec<String>, id: &str) -> bool {
    if ids.iter().any(|other| other == id) {
        return false;
    }
    let own = Vec::from_iter((0..ids.len()).filter(|index| is_same_user(&ids[*index], id)));
    if own.len() >= DIGESTS_PER_USER_MAX {
        ids.remove(own[1]);
    }
    ids.push(id.to_owned());
    true
}

fn is_same_user(id: &str, other: &str) -> bool {
    id.split(':').next() == other.split(':').next()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Any number of rotations keeps a user's first and latest digests, and those of other users.
    #[test]
    fn the_first_digest_stays() {
        let mut ids = vec!["b:0".to_owned()];
        assert!((0..100).all(|n| add_digest(&mut ids, &format!("a:{n}"))));
        assert!(!add_digest(&mut ids, "a:99"));
        assert_eq!(ids[..3], ["b:0", "a:0", "a:85"]);
    }
}
