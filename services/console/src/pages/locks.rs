//! The page that lists locks, elections, leases and watches.

use crate::cluster_view::ClusterView;
use crate::form::build_url;
use crate::format;
use client::{Client, Error};
use maud::{Markup, html};
use service_recipes::{HeldClaimInfo, claims};
use std::collections::BTreeMap;
use std::time::Duration;

/// The maximum number of listed entries of each kind.
const CLAIMS_MAX: usize = 100;

fn format_ms(ms: u64) -> String {
    format::format_duration(Duration::from_millis(ms))
}

/// The page's content.
pub(crate) async fn render_page(client: &Client, fleet: &ClusterView) -> Markup {
    let held = claims(client, CLAIMS_MAX).await;
    html! {
        section.opening {
            h1 { "Held and watched" }
            p.below {
                "Locks and elections with their holders, their leases, and the active watches. Load the "
                "page again to refresh it."
            }
        }
        section { h2 { "Held" } (render_claims(&held, fleet)) }
        section { h2 { "Leases" } (render_leases(fleet)) }
        section { h2 { "Watches" } (render_watches(fleet)) }
    }
}

fn render_claims(held: &Result<Vec<HeldClaimInfo>, Error>, fleet: &ClusterView) -> Markup {
    let left = |lease: u64| {
        let reports = fleet.nodes.iter().filter_map(|node| node.report.as_ref());
        let found = reports.flat_map(|report| &report.leases).find(|found| found.lease == lease)?;
        Some(format_ms(found.left_ms))
    };
    html! {
        @match held {
            Ok(held) if held.is_empty() => {
                p.soft { "Nothing is held. " code { "flotilla lock NAME -- command" } " runs a command under a lock." }
            }
            Ok(held) => {
                div.wide tabindex="0" role="region" aria-label="What is held" {
                    table.rows.held {
                        thead { tr { th { "what" } th { "name" } th { "holder" } th.number { "lease" } th.number { "left" } } }
                        tbody {
                            @for claim in held {
                                tr {
                                    td { (claim.kind) }
                                    td { a href=(build_url("/keys/key", &[("key", claim.key.as_bytes())])) { (claim.name) } }
                                    td { (claim.holder.name) }
                                    td.number { (claim.holder.lease) }
                                    td.number { (left(claim.holder.lease.0).unwrap_or_else(|| "–".into())) }
                                }
                            }
                        }
                    }
                }
            }
            Err(why) => { p role="alert" { span.trouble { "Not listed" } " " (why) } }
        }
    }
}

fn render_leases(fleet: &ClusterView) -> Markup {
    let reports = fleet.nodes.iter().filter_map(|node| node.report.as_ref());
    let leases: BTreeMap<u64, _> =
        reports.flat_map(|report| &report.leases).map(|lease| (lease.lease, lease)).collect();
    html! {
        @if leases.is_empty() {
            p.soft { "There are no leases." }
        } @else {
            div.wide tabindex="0" role="region" aria-label="Leases" {
                table.rows.leases {
                    thead { tr { th.number { "lease" } th.number { "lasts" } th.number { "left" } } }
                    tbody {
                        @for lease in leases.values() {
                            tr {
                                td.number { (lease.lease) }
                                td.number { (format_ms(lease.ttl_ms)) }
                                td.number { (format_ms(lease.left_ms)) }
                            }
                        }
                    }
                }
            }
        }
    }
}

fn render_watches(fleet: &ClusterView) -> Markup {
    let watches = fleet.nodes.iter().flat_map(|node| {
        let watches = node.report.iter().flat_map(|report| &report.watches);
        watches.map(move |watch| (node.id, watch))
    });
    let watches: Vec<_> = watches.collect();
    html! {
        @if watches.is_empty() {
            p.soft { "No watch is open. " code { "flotilla kv watch --all" } " opens one." }
        } @else {
            div.wide tabindex="0" role="region" aria-label="Watches" {
                table.rows.watches {
                    thead { tr { th { "at node" } th { "space" } th { "keys" } th.number { "watchers" } } }
                    tbody {
                        @for (node, watch) in watches {
                            tr {
                                td { (node.0) }
                                td { (watch.space) }
                                td {
                                    @if !watch.is_prefix { (watch.key) }
                                    @else if watch.key.is_empty() { "all" }
                                    @else { (watch.key) "…" }
                                }
                                td.number { (format::format_count(watch.watchers)) }
                            }
                        }
                    }
                }
            }
        }
    }
}
