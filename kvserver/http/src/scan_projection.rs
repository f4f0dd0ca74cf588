//! Lets a front end ask for a scan without values, which reads nothing from disk. The released operations have no field for
//! that, so the choice travels with the task to the router, and from there with the batch.

use kvserver_machine::ScanProjection;

tokio::task_local! {
    static PROJECTION: ScanProjection;
}

/// Applies `projection` to every scan that `request` routes.
pub fn scope<F: Future>(projection: ScanProjection, request: F) -> impl Future<Output = F::Output> {
    PROJECTION.scope(projection, request)
}

/// That of the current request.
pub fn current() -> ScanProjection {
    PROJECTION.try_with(Clone::clone).unwrap_or_default()
}
