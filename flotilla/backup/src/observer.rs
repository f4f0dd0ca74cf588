//! What an operation reports while it runs, and what it asks before it gives up data.

use crate::error::Result;
use futures_util::future::LocalBoxFuture;
use kvserver::offline::StoppedCluster;

/// Receives an operation's progress, warnings and questions.
pub trait Observer: Send + Sync {
    /// A stage begins. It ends when the result is dropped.
    fn begin_stage(&self, stage: Stage) -> Box<dyn Progress>;

    /// The operation continues, but the operator should know this.
    fn warn(&self, message: &str);

    /// Zero or more whole lines for the operator, such as the plan of a restore.
    fn note(&self, lines: &str);

    /// Decides whether the operation continues. An error ends it before it has changed anything.
    fn confirm<'a>(&'a self, question: Question<'a>) -> LocalBoxFuture<'a, Result<()>>;
}

/// The progress of one [`Stage`], in that stage's unit.
pub trait Progress: Sync {
    /// This much more is done.
    fn advance(&self, amount: u64);

    /// A new estimate of what is left.
    fn set_remaining(&self, amount: u64);
}

/// Runs `work`, which counts nothing, and shows `progress` at each of its steps that it does not hang.
pub(crate) async fn report_liveness<T>(progress: &dyn Progress, work: impl Future<Output = T>) -> T {
    let mut work = std::pin::pin!(work);
    std::future::poll_fn(|context| {
        progress.advance(0);
        work.as_mut().poll(context)
    })
    .await
}

/// A part of an operation that may take long.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stage {
    /// Copies the groups from their replicas; counts bytes.
    CopyGroups,
    /// Writes keys to a backup; counts bytes.
    WriteKeys,
    /// Copies chunks to a backup; counts bytes.
    CopyChunks,
    /// Verifies checksums; counts files.
    VerifyFiles,
    /// Verifies about this many bytes, if that is known.
    VerifyBytes(Option<u64>),
    /// Reads about this many keys of a backup.
    ReadKeys(u64),
    /// Writes this many bytes of chunks to a cluster.
    RestoreChunks(u64),
    /// Writes this many keys to a cluster.
    RestoreKeys(u64),
    /// Lists the items of both sides of a comparison.
    CompareItems,
    /// Creates, changes or deletes this many items in a cluster.
    ApplyChanges(u64),
}

/// A step that may lose something, and needs consent.
pub enum Question<'a> {
    /// The plan that a restore has just shown changes or deletes data.
    ReplaceData,
    /// That plan changes no item, but raises the revisions of trees that are in use.
    DiscardTreeHistory,
    /// A new cluster gets a backup without its signing key.
    OmitSigningKey,
    /// Rules that a restore has brought back will act.
    TakeOver {
        /// The rules, in whole lines.
        listing: &'a str,
    },
    /// The directories hold two histories, and the backup will have only one.
    DropHistory(&'a StoppedCluster),
    /// Groups will be given up.
    GiveUp {
        /// Their names, as in `g2 g3`.
        groups: &'a str,
        /// What will be lost, in whole lines.
        preview: &'a str,
    },
}

/// Ignores all reports, and agrees to everything.
#[cfg(test)]
pub(crate) struct Silent;

#[cfg(test)]
impl Observer for Silent {
    fn begin_stage(&self, _: Stage) -> Box<dyn Progress> {
        Box::new(Self)
    }

    fn warn(&self, _: &str) {}

    fn note(&self, _: &str) {}

    fn confirm<'a>(&'a self, _: Question<'a>) -> LocalBoxFuture<'a, Result<()>> {
        Box::pin(async { Ok(()) })
    }
}

#[cfg(test)]
impl Progress for Silent {
    fn advance(&self, _: u64) {}

    fn set_remaining(&self, _: u64) {}
}
