//! The balancer's page in the console.

use crate::balancer::BalancerState;
use crate::routes::{BackendStatus, BalancerStatus};
use maud::html;
use service_host::html::render_table;
use service_host::{Failure, Markup};
use std::sync::Weak;

/// `/balancer` in the console.
pub(crate) async fn render_page(balancer: Weak<BalancerState>) -> Result<Markup, Failure> {
    let balancer = balancer.upgrade().ok_or("the balancer on this node has stopped")?;
    let BalancerStatus { revision, pools, .. } = BalancerStatus::from_balancer(&balancer);
    Ok(html! {
        @if revision == 0 {
            p.soft { "Nothing is configured. " code { "PUT /v1/balancer" } " does it." }
        } @else {
            p { "Revision " (revision) ", as this node's balancer sees its backends:" }
            (render_table("Pools and their backends", &["pool", "program", "state", "at work", "requests", "failures"], html! {
                @for (pool, members) in &pools {
                    @if members.is_empty() {
                        tr { td { (pool) } td colspan="5" { "nobody" } }
                    }
                    @for BackendStatus { backend, state, at_work, requests, failures, .. } in members {
                        tr {
                            td { (pool) }
                            td { (backend) }
                            td { (state) }
                            td { (at_work) }
                            td { (requests) }
                            td { (failures) }
                        }
                    }
                }
            }))
        }
    })
}
