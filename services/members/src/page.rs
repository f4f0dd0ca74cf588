//! The console's `/members` page: heartbeat and gossip status side by side.

use crate::routes::gossip_members;
use crate::swim::GossipPeerState;
use crate::{MembershipServiceState, list_members};
use maud::html;
use service_host::html::render_table;
use service_host::{Failure, Host, Markup};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

pub(crate) async fn render_members_page(
    host: Host,
    ear: Arc<MembershipServiceState>,
) -> Result<Markup, Failure> {
    let beats: BTreeMap<_, _> = list_members(&host.space()).await?.into_iter().collect();
    let gossip = gossip_members(&ear);
    let names: BTreeSet<&String> = beats.keys().chain(gossip.keys()).collect();
    let standing = |name: &String| match gossip.get(name) {
        None => "",
        Some((_, GossipPeerState::Alive)) => "alive",
        Some((_, GossipPeerState::Suspected)) => "suspected",
        Some((_, GossipPeerState::Gone)) => "gone",
    };
    Ok(html! {
        @if names.is_empty() {
            p.soft { "No heartbeats have arrived." code { r#"echo '{"id":"me"}' > /dev/udp/127.0.0.1/7400"# } " is enough." }
        } @else {
            (render_table("Who is alive", &["name", "alive for", "received", "lost", "jitter", "by gossip"], html! {
                @for name in names {
                    tr {
                        td { (name) }
                        @if let Some(noted) = beats.get(name) {
                            td { (format!("{:?}", Duration::from_secs(noted.heard.for_ms / 1_000))) }
                            td { (noted.heard.received) }
                            td { (noted.heard.lost) }
                            td { (format!("{:.1} ms", noted.heard.jitter_ms)) }
                        } @else {
                            td colspan="4" {}
                        }
                        td { (standing(name)) }
                    }
                }
            }))
            p.soft { "A member is removed when its heartbeats stop. The gossip state is this node's view, and only a hint." }
        }
    })
}
