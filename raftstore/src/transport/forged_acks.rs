//! The mutation `commit-one-vote-too-few`: a peer's answers are forged where the leader would receive them. Compiled with
//! the feature `mutations` alone.

use super::append::{self, AppendItem, AppendStreamContext};
use crate::types::{AppendEntriesRequest, LogId, TypeConfig};
use futures_util::{Stream, StreamExt};
use openraft::base::BoxStream;
use openraft::errors::RPCError;
use std::time::Duration;
use tokio::sync::mpsc;

/// Like [`append::start_append_stream`], but every request is acknowledged as soon as it is read from the log. The peer's own replies are
/// passed on only if they are failures.
pub(super) fn start_stream_with_forged_acks<'s, S>(
    appender: AppendStreamContext,
    input: S,
    timeout: Duration,
) -> Result<BoxStream<'s, AppendItem>, RPCError<TypeConfig>>
where
    S: Stream<Item = AppendEntriesRequest> + Send + Unpin + 'static,
{
    let (granted_tx, granted) = mpsc::unbounded_channel::<Option<LogId>>();
    let input = input.inspect(move |request| {
        let last = request.entries.last().map(|entry| entry.log_id).or(request.prev_log_id);
        if granted_tx.send(last).is_err() {
            tracing::trace!("a stream has ended before its request was granted");
        }
    });
    let replies = append::start_append_stream(appender, input, timeout)?;
    let answers = futures_util::stream::unfold((replies, granted), |(mut replies, mut granted)| async move {
        loop {
            tokio::select! {
                biased;
                Some(last) = granted.recv() => return Some((Ok(Ok(last)), (replies, granted))),
                answer = replies.next() => match answer? {
                    Ok(Ok(_)) => {}
                    refused => return Some((refused, (replies, granted))),
                },
            }
        }
    });
    Ok(Box::pin(answers))
}
