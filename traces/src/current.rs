//! The task-local trace context, which lets outgoing requests join the trace implicitly.

use proto::trace::TraceContext;

tokio::task_local! {
    static CURRENT: TraceContext;
}

/// Runs `work` with `context` as the [`current`] context.
pub async fn within<T>(context: TraceContext, work: impl Future<Output = T>) -> T {
    CURRENT.scope(context, work).await
}

/// The context that this task works in; `None` where it is not traced.
pub fn current() -> Option<TraceContext> {
    CURRENT.try_with(TraceContext::clone).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// What is done within a context knows it, and nothing else does.
    #[tokio::test]
    async fn work_knows_its_context() {
        let context: TraceContext =
            "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01".parse().unwrap();
        assert_eq!(current(), None);
        assert_eq!(within(context.clone(), async { current() }).await, Some(context.clone()));
        let elsewhere = within(context, async { tokio::spawn(async { current() }).await.unwrap() });
        assert_eq!((elsewhere.await, current()), (None, None));
    }
}
