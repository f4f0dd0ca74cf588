//! Nodes that run a stub service.

use crate::network::Network;
use axum::Router;
use client::{Client, Config, Http, Request, Response, Transport, TransportError};
use futures_util::future::BoxFuture;
use service_host::{
    Host, LogTail, NodeAccessConfig, NodeContext, NodeId, PartStatus, Parts, Service, Services, Settings,
};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// A service whose parts the test defines.
pub struct StubService<F>(pub F);

impl<F: Fn(&Host) -> Parts + Send + Sync + 'static> Service for StubService<F> {
    fn name(&self) -> &'static str {
        "madeup"
    }

    fn parts(&self, host: &Host) -> Parts {
        (self.0)(host)
    }
}

/// A node's link to the cluster, which can be cut.
#[derive(Debug)]
pub struct Link {
    network: Network,
    is_cut: AtomicBool,
}

impl Link {
    pub fn cut(&self, is_cut: bool) {
        self.is_cut.store(is_cut, Ordering::Relaxed);
    }
}

impl Transport for Link {
    fn send<'a>(&'a self, request: Request<'a>) -> BoxFuture<'a, Result<Response, TransportError>> {
        match self.is_cut.load(Ordering::Relaxed) {
            true => Box::pin(std::future::pending()),
            false => self.network.send(request),
        }
    }
}

/// A node of `network` that runs one service.
pub struct Node {
    pub services: Services,
    pub router: Router,
    pub link: Arc<Link>,
}

impl Node {
    pub async fn new(
        network: &Network,
        id: u64,
        settings: Settings,
        parts: impl Fn(&Host) -> Parts + Send + Sync + 'static,
    ) -> Self {
        Self::with_access(network, id, settings, NodeAccessConfig::default(), parts).await
    }

    /// A node with the given access configuration.
    pub async fn with_access(
        network: &Network,
        id: u64,
        settings: Settings,
        access: NodeAccessConfig,
        parts: impl Fn(&Host) -> Parts + Send + Sync + 'static,
    ) -> Self {
        let link = Arc::new(Link { network: network.clone(), is_cut: AtomicBool::new(false) });
        let config = Config { seed: Some(id), seeds: vec!["n1:1".into()], ..Config::default() };
        let http = Http::new(&config).expect("the system has HTTP");
        let client = Client::builder().config(config).transport(link.clone()).connect().await;
        let client = client.expect("a calm network answers");
        let log = Arc::new(LogTail::new(1));
        let (node, founder, playground) = (NodeId(id), client.clone(), None);
        let tls = Arc::default();
        let context = NodeContext { node, founder, client, log, playground, http, access, tls };
        let service: Box<dyn Service> = Box::new(StubService(parts));
        let (services, router) = Services::assemble(context, [(service, settings)]);
        Self { services, router, link }
    }

    /// The status of the part called `name`.
    pub fn part(&self, name: &str) -> PartStatus {
        self.services.parts().into_iter().find(|part| part.name == name).expect("a part of the service")
    }
}

/// Polls `look` until it returns a value.
pub async fn eventually<T>(what: &str, mut look: impl FnMut() -> Option<T>) -> T {
    let looking = async {
        loop {
            match look() {
                Some(seen) => return seen,
                None => sleep(Duration::from_millis(5)).await,
            }
        }
    };
    timeout(Duration::from_secs(60), looking).await.unwrap_or_else(|_| panic!("never came: {what}"))
}
