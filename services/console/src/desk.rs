//! State shared by all console pages of a node: the cluster snapshot, the log and the page layout.

use crate::fields::{Fields, link};
use crate::frame::{self, Frame};
use crate::logbook::{Entry, Logbook};
use crate::lookout::{HostReader, Lookout, Scene};
use crate::pages::{log, overview, shards};
use crate::watched::Watched;
use crate::writer::Line;
use client::Client;
use cluster_health::NodeReader;
use maud::{Markup, html};
use proto::ShardId;
use service_host::Host;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::timeout;

/// How long a form submission without JavaScript waits for its effect to become visible.
const NEWS_MAX: Duration = Duration::from_secs(1);

/// See the [module](self). Clones share their state.
#[derive(Clone)]
pub(crate) struct Desk {
    pub(crate) host: Host,
    pub(crate) lookout: Arc<Watched<Lookout>>,
    pub(crate) logbook: Arc<Watched<Logbook>>,
}

/// The live-updating part of a page.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum View {
    Overview,
    Shards {
        sought: Option<ShardId>,
    },
    Log(log::Filter),
    /// The page has no live content.
    Still,
}

impl View {
    /// The view for a page's path and query.
    pub(crate) fn at(address: &str) -> Self {
        let (path, query) = address.split_once('?').unwrap_or((address, ""));
        let fields = Fields::parse(query);
        match path {
            "/" => Self::Overview,
            "/shards" => {
                let sought = fields.number("shard").and_then(|shard| u32::try_from(shard).ok());
                Self::Shards { sought: sought.map(ShardId) }
            }
            "/log" => Self::Log(log::Filter::of(&fields)),
            _ => Self::Still,
        }
    }
}

impl Desk {
    pub(crate) fn new(host: &Host, line: Arc<Line>) -> Self {
        let lookout = Watched::new(Lookout::new(host.clone(), line));
        Self { host: host.clone(), lookout, logbook: Watched::new(Logbook::new(host.clone())) }
    }

    /// The latest cluster snapshot; empty if no node responds.
    pub(crate) async fn scene(&self) -> Arc<Scene> {
        let seen = self.lookout.watch().await;
        let scene = seen.borrow().clone();
        scene.unwrap_or_default()
    }

    /// Waits for the next cluster poll, so that a page shows the effect of the last action.
    pub(crate) async fn news(&self) {
        let mut seen = self.lookout.watch().await;
        seen.mark_unchanged();
        if timeout(NEWS_MAX, seen.changed()).await.is_err() {
            tracing::debug!("cluster poll timed out; rendering the page from the previous snapshot");
        }
    }

    /// A client for the space named in `fields`, or for `default`.
    pub(crate) fn keys(&self, fields: &Fields) -> Client {
        match fields.text("space") {
            "" => self.host.client().clone(),
            space => self.host.client().space(space),
        }
    }

    /// The names of all spaces; empty if this node does not report them.
    pub(crate) async fn spaces(&self, scene: &Scene) -> Vec<String> {
        let own = scene.fleet.nodes.iter().find(|node| node.id == self.host.node());
        let Some(own) = own else { return Vec::new() };
        match HostReader(self.host.clone()).get::<serde_json::Value>(&own.http, "/v1/spaces").await {
            Ok(list) => {
                let spaces = list["spaces"].as_array().into_iter().flatten();
                spaces.filter_map(|space| Some(space["name"].as_str()?.to_owned())).collect()
            }
            Err(error) => {
                tracing::debug!(%error, "spaces are not known");
                Vec::new()
            }
        }
    }

    /// The frame of a page called `title`, at `address` with its query.
    pub(crate) fn frame(&self, scene: &Scene, title: &str, address: &str, fields: &Fields) -> Frame {
        let (path, _) = address.split_once('?').unwrap_or((address, ""));
        let part = path.get(1..).and_then(|path| path.split('/').next()).unwrap_or_default();
        Frame {
            title: title.to_owned(),
            path: path.to_owned(),
            place: format!("/{part}"),
            live: link("/console/live", &[("at", address.as_bytes())]),
            node: self.host.node(),
            cluster: scene.fleet.cluster.clone(),
            nodes: frame::neighbours(&scene.fleet),
            services: self.host.pages().iter().map(|page| (page.service(), page.title())).collect(),
            instead_of: fields.number("instead-of").filter(|node| *node != self.host.node().0),
        }
    }

    /// The URL of another node's overview, for a browser without JavaScript whose node is about to stop.
    pub(crate) async fn elsewhere(&self) -> Option<String> {
        let own = self.host.node();
        let nodes = frame::neighbours(&self.scene().await.fleet);
        let (_, address) = nodes.iter().find(|(node, _)| *node != own)?;
        Some(format!("//{address}/?instead-of={}", own.0))
    }

    /// What `view` shows now.
    pub(crate) fn render(&self, view: &View, scene: &Scene, entries: &[Entry]) -> Markup {
        match view {
            View::Overview => overview::view(scene, self.host.node()),
            View::Shards { sought } => shards::view(scene, *sought),
            View::Log(filter) => log::view(entries, filter),
            View::Still => html! {},
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A page's address says what its stream shows.
    #[test]
    fn views_by_address() {
        assert_eq!(View::at("/"), View::Overview);
        assert_eq!(View::at("/shards?shard=17"), View::Shards { sought: Some(ShardId(17)) });
        assert_eq!(View::at("/shards?shard=-1"), View::Shards { sought: None });
        assert_eq!(View::at("/log?words=x"), View::Log(log::Filter::of(&Fields::parse("words=x"))));
        assert_eq!([View::at(""), View::at("/keys"), View::at("/rooms/a?b")], [const { View::Still }; 3]);
    }
}
