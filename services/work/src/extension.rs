//! Adapts the released way of adding executors, which the services of the catalog do not need.

use service_host::Service;
use service_work_engine::ExecutorFactory;

/// The executors that a service from outside the catalog offers through the released, untyped extension.
pub(crate) fn extension_factory(service: &dyn Service) -> Option<ExecutorFactory> {
    service.extension_for_dependency()?.downcast_ref().copied()
}
