//! The links and the button that both views offer.

use serde_json::json;
use service_host::html::{ActionForm, FormField, url_encode};
use service_host::{Caller, PermissionTarget, Right};
use service_registry_engine::SPACE;

pub(super) const PATH: &str = "/registry";

pub(super) fn service_url(name: &str) -> String {
    format!("{PATH}?service={}", url_encode(name))
}

pub(super) fn register_action(caller: &Caller, service: &str) -> ActionForm {
    let ttl = FormField::text("ttl", "TTL")
        .hint("Such as 30s: the instance must then send heartbeats. Without a TTL it stays until it is deregistered.");
    ActionForm::new("Register", "PUT", "/v1/registry/{service}/{instance}")
        .title("Register an instance")
        .description("It replaces an instance of the same name.")
        .primary()
        .requires(caller, Right::Write, PermissionTarget::Service(SPACE))
        .command(["flotilla", "registry", "create"])
        .json(json!({"ttl_ms": 0}))
        .field(FormField::text("service", "Service").value(service).required().argument())
        .field(FormField::text("instance", "Instance").required().argument())
        .field(FormField::text("address", "Address").required().in_json("/address").flag("--address"))
        .field(FormField::text("port", "Port").required().number().in_json("/port").flag("--port"))
        .field(
            FormField::text("tags", "Tags")
                .hint("Separated by commas.")
                .list()
                .in_json("/tags")
                .flag("--tag"),
        )
        .field(ttl.duration_ms().in_json("/ttl_ms").flag("--ttl"))
}
