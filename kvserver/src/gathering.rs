//! Tells a request's front end what the router has gathered for its reply so far, and whether a group keeps it waiting.
//! Outside of [`observe`], reports do nothing.

use crate::encoded::EncodedReply;
use proto::Code;
use tokio::sync::watch;

tokio::task_local! {
    static PROGRESS: Option<watch::Sender<GatherProgress>>;
}

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct GatherProgress {
    /// The size of the groups' replies, including those of a transaction's earlier attempts.
    pub(crate) bytes: usize,
    /// Whether it has met a lock, or a group that does not answer; never cleared.
    pub(crate) is_stalled: bool,
}

/// `work`, and the progress that it reports.
pub(crate) fn observe<F: Future>(
    work: F,
) -> (impl Future<Output = F::Output>, watch::Receiver<GatherProgress>) {
    let (sender, progress) = watch::channel(GatherProgress::default());
    (PROGRESS.scope(Some(sender), work), progress)
}

/// Lets `task` report for the request that spawns it.
pub(crate) fn inherit<F: Future>(task: F) -> impl Future<Output = F::Output> {
    PROGRESS.scope(PROGRESS.try_with(Clone::clone).ok().flatten(), task)
}

/// Reports what a group has answered.
pub(crate) fn report_replies(replies: &[EncodedReply]) {
    report(|progress| {
        for reply in replies {
            match reply.decode_failure().map(|error| error.code) {
                None => progress.bytes += reply.encoded_len(),
                Some(Code::NoLeader | Code::NotLeader { .. } | Code::Unavailable | Code::Contended) => {
                    progress.is_stalled = true;
                }
                Some(_) => {}
            }
        }
    });
}

/// Reports that `page` replaces the groups' `shares`.
pub(crate) fn report_merge(shares: &[EncodedReply], page: &EncodedReply) {
    let size = |reply: &EncodedReply| if reply.decode_failure().is_none() { reply.encoded_len() } else { 0 };
    report(|progress| {
        progress.bytes = progress.bytes.saturating_sub(shares.iter().map(size).sum()) + size(page)
    });
}

/// Reports a wait that is likely to be long, if the condition holds.
pub(crate) fn report_stall_if(is_stalled: impl FnOnce() -> bool) {
    report(|progress| progress.is_stalled |= is_stalled());
}

fn report(change: impl FnOnce(&mut GatherProgress)) {
    if let Ok(Some(progress)) = PROGRESS.try_with(Clone::clone) {
        progress.send_modify(change);
    }
}
