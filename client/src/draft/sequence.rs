//! Sequences in a transaction: the draft reads a sequence's position and hands out numbers from there. The commit advances the
//! sequence only if no other write has, so an aborted transaction leaves no gap.

use super::Draft;
use super::state::{BufferedWrite, DraftState};
use crate::Error;
use crate::operation::copy_to_bytes;
use crate::sync::lock_ignoring_poison;
use crate::transaction::Key;
use bytes::Bytes;
use futures_util::future::BoxFuture;
use proto::request::{RangeAndSequenceDependencies, Transaction};
use proto::{KeyExpiry, OptimisticTransactionReply, numbered_key};

/// The key that [`Draft::put_next`] writes if the transaction commits.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct TentativeSequenceKey {
    /// The prefix and ten digits.
    pub key: Bytes,
    /// The number, from 1.
    pub number: u64,
}

impl Draft {
    /// Writes `value` under `prefix` and the next number at the commit, as [`Client::put_next`](crate::Client::put_next) does. The
    /// number is final once the transaction commits; a transaction that does not commit takes none.
    ///
    /// # Errors
    /// As any read. Propagate the error from the closure.
    pub fn put_next(
        &self,
        prefix: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
    ) -> BoxFuture<'static, Result<TentativeSequenceKey, Error>> {
        let (draft, prefix, value) = (self.clone(), self.qualify_key(prefix), copy_to_bytes(value));
        Box::pin(async move {
            draft.load_sequence_position(&prefix).await.inspect_err(|_| draft.note_failed_read())?;
            loop {
                let taken =
                    buffer_under_next_number(&mut lock_ignoring_poison(&draft.state), &prefix, &value);
                match taken {
                    Ok(numbered) => return Ok(numbered),
                    Err(unread) => draft.read_into_read_set(&unread).await?,
                }
            }
        })
    }

    /// Reads the position of a sequence, unless the draft has already read it.
    async fn load_sequence_position(&self, prefix: &Key) -> Result<(), Error> {
        if lock_ignoring_poison(&self.state).sequences.contains_key(prefix) {
            return Ok(());
        }
        let client = &self.client;
        let query = RangeAndSequenceDependencies {
            sequences: vec![client.omit_own_space(prefix.clone())],
            ..Default::default()
        };
        let query = Transaction { reliance: Some(query.into()), ..Transaction::default() };
        let (_, reply) = client.send_transaction(query, client.options.deadline_from_now()).await?;
        let [position] =
            OptimisticTransactionReply::try_from(reply).map_err(Error::malformed_reply)?.positions[..]
        else {
            return Err(Error::unavailable("the reply lacks the sequence's position"));
        };
        let mut state = lock_ignoring_poison(&self.state);
        state.sequences.entry(prefix.clone()).or_insert(position);
        // The node has seen that this key is absent.
        state.reads.entry(numbered_sequence_key(prefix, position.next)).or_insert(None);
        Ok(())
    }
}

/// Buffers `value` under the next number whose key is absent. The error is a key that has to be read first.
fn buffer_under_next_number(
    state: &mut DraftState,
    prefix: &Key,
    value: &Bytes,
) -> Result<TentativeSequenceKey, Key> {
    loop {
        let number = state.sequences[prefix].next;
        let key = numbered_sequence_key(prefix, number);
        let Some(existing) = state.visible_value(&key) else { return Err(key) };
        state.sequences.entry(prefix.clone()).and_modify(|position| position.next = number.saturating_add(1));
        if existing.is_none() {
            state.writes.insert(key.clone(), BufferedWrite::Put(value.clone(), KeyExpiry::Forever));
            return Ok(TentativeSequenceKey { key: key.key, number });
        }
    }
}

fn numbered_sequence_key(prefix: &Key, number: u64) -> Key {
    Key { space: prefix.space.clone(), key: numbered_key(&prefix.key, number).into() }
}
