//! Carries the identity of a request's caller with its task, from the front end to the node's audit and receipts.

use access::Caller;
use std::sync::Arc;

tokio::task_local! {
    static WRITER: Option<WriterIdentity>;
}

/// The identity on whose behalf the current task writes.
#[derive(Clone, Debug)]
pub enum WriterIdentity {
    /// The caller of an HTTP request.
    Caller(Caller),
    /// An admin who runs `flotilla restore`. A node that gets a forwarded batch does not know which.
    Restore(Caller),
    /// A service in this process, under this token name.
    Service(Arc<str>),
}

impl WriterIdentity {
    /// That of the current task, if it works for a caller.
    #[inline]
    pub fn current_writer() -> Option<Self> {
        WRITER.try_with(Clone::clone).ok().flatten()
    }

    /// The name of the current task's token; empty if it works for no caller.
    pub fn current_name() -> String {
        Self::current_writer().map(|writer| writer.writer_name().to_owned()).unwrap_or_default()
    }

    /// Whether the current task serves `flotilla restore`.
    #[inline]
    pub fn is_restore() -> bool {
        WRITER.try_with(|writer| matches!(writer, Some(Self::Restore(_)))).unwrap_or(false)
    }

    /// Runs `work` for `writer`. Tasks that it spawns do not inherit it.
    pub fn run_as_writer<F: Future>(writer: Option<Self>, work: F) -> impl Future<Output = F::Output> {
        WRITER.scope(writer, work)
    }

    /// The name of its token.
    pub fn writer_name(&self) -> &str {
        match self {
            Self::Caller(caller) | Self::Restore(caller) => caller.name(),
            Self::Service(name) => name,
        }
    }
}
