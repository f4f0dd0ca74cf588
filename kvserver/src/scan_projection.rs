//! Lets a front end ask for a scan without values, which reads nothing from disk. The released operations have no field for
//! that, so the choice travels with the task to the router, and from there with the batch.

tokio::task_local! {
    static PROJECTION: ScanProjection;
}

/// What the records of a scan must hold.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum ScanProjection {
    #[default]
    KeysAndValues,
    /// Keys with their versions and revisions. Below level 4 the values come all the same.
    KeysOnly,
}

impl ScanProjection {
    /// Applies to every scan that `request` routes.
    pub(crate) fn scope<F: Future>(self, request: F) -> impl Future<Output = F::Output> {
        PROJECTION.scope(self, request)
    }

    /// That of the current request.
    pub(crate) fn current() -> Self {
        PROJECTION.try_with(Clone::clone).unwrap_or_default()
    }
}
