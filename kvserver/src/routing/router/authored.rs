//! Batches that change an audited space, on their way to the node that leads their group.
//!
//! ```text
//!   message of the Author · space u32 little-endian · batch for a group
//! ```

use super::Router;
use crate::audit;
use crate::machine::Author;
use bytes::Bytes;
use proto::{Item, Level, SpaceId, VERSION};
use raftstore::Refusal;
use std::time::Duration;
use traces::Context;

/// The number on the request lane under which nodes send each other batches with their author.
pub(crate) const AUTHORED_BATCH_SERVICE: u8 = 27;

impl Router {
    /// The author of `items`, where they change an audited space and all nodes can read one.
    pub(super) fn author_of(&self, items: &[Item<'_>], space: SpaceId) -> Option<Box<Author>> {
        let audited = self.authenticator.audited_spaces().filter(|_| self.level() >= Level::AUDIT)?;
        let spaces = (&*audited, &*self.spaces.list());
        audit::author_of((items, space), spaces, &self.authenticator, || self.host.clock_ms()).map(Box::new)
    }

    /// Answers a batch with its author, in the trace that came with it.
    ///
    /// # Errors
    /// As [`serve`](Self::serve).
    pub(crate) async fn serve_authored(
        &self,
        body: &[u8],
        deadline: Duration,
        trace: Option<Context>,
    ) -> Result<Bytes, Refusal> {
        let (author, space, batch) =
            decode(body).ok_or_else(|| Refusal::Unsupported("batch names no author or no space".into()))?;
        self.serve_in(space, batch, deadline, trace, Some(&author)).await
    }
}

pub(super) fn encode(author: &Author, space: SpaceId, batch: &[u8]) -> Bytes {
    Bytes::from([&proto::encode(author)[..], &space.0.to_le_bytes(), batch].concat())
}

fn decode(body: &[u8]) -> Option<(Author, SpaceId, &[u8])> {
    let rest = body.strip_prefix(&[VERSION])?;
    let (author, used) = proto::decode_part(rest).ok()?;
    let (space, batch) = rest.get(used..)?.split_first_chunk()?;
    Some((author, SpaceId(u32::from_le_bytes(*space)), batch))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The layout does not drift, and a truncated message is refused.
    #[test]
    fn golden_message() {
        let author = Author { token: "t".into(), at_ms: 5, spaces: vec![SpaceId(2)] };
        let message = encode(&author, SpaceId(2), b"x");
        assert_eq!(*message, [1, 1, b't', 5, 1, 2, 2, 0, 0, 0, b'x']);
        assert_eq!(decode(&message), Some((author, SpaceId(2), &b"x"[..])));
        assert!((0..message.len() - 1).all(|length| decode(&message[..length]).is_none()));
    }
}
