//! The task-local trace context, which lets outgoing requests join the trace implicitly.

use proto::trace::TraceContext;

tokio::task_local! {
    static CURRENT: TraceContext;
}

/// Runs `work` with `context` as its [`current_trace_context`].
pub async fn with_trace_context<T>(context: TraceContext, work: impl Future<Output = T>) -> T {
    CURRENT.scope(context, work).await
}

/// This task's trace context; `None` if it is not traced.
pub fn current_trace_context() -> Option<TraceContext> {
    CURRENT.try_with(TraceContext::clone).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Only work inside a context's scope sees that context.
    #[tokio::test]
    async fn work_knows_its_context() {
        let context: TraceContext =
            "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01".parse().unwrap();
        assert_eq!(current_trace_context(), None);
        assert_eq!(
            with_trace_context(context.clone(), async { current_trace_context() }).await,
            Some(context.clone())
        );
        let elsewhere = with_trace_context(context, async {
            common::task::spawn(async { current_trace_context() }).await.unwrap()
        });
        assert_eq!((elsewhere.await, current_trace_context()), (None, None));
    }
}
