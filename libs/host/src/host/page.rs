//! A service's console page: the markup between the console's header and footer.

use super::{Host, ServiceState};
use crate::error::Failure;
use crate::scan_memory::count_scans;
use access::{Caller, MemoryClass, PermissionTarget};
use futures_util::future::BoxFuture;
use maud::Markup;
use proto::Right;
use std::collections::BTreeMap;
use std::sync::Arc;

type Render = dyn Fn(Host, ConsolePageRequest) -> BoxFuture<'static, Result<Markup, Failure>> + Send + Sync;

/// A service's page, at `/<name>` in the console.
#[derive(Clone)]
pub struct ConsolePage {
    title: &'static str,
    pub(crate) name: Option<&'static str>,
    render: Arc<Render>,
}

/// A request for a console page.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ConsolePageRequest {
    /// The caller.
    pub caller: Caller,
    /// What follows `/<name>/` in the address; empty for the page itself.
    pub path: String,
    /// The query's parameters, decoded.
    pub query: BTreeMap<String, String>,
}

/// A page of a service that runs on this node, as the console finds it with [`Host::pages`].
#[derive(Clone)]
pub struct ServiceConsolePage {
    service: Arc<ServiceState>,
    page: ConsolePage,
}

impl ConsolePage {
    /// A page called `title`, which `render` builds for each request. [`maud::html!`] escapes text in `(…)`. `render`
    /// receives the host and must not capture one: the node owns its pages, so that would be a reference cycle.
    pub fn new<F, R>(title: &'static str, render: F) -> Self
    where
        F: Fn(Host, ConsolePageRequest) -> R + Send + Sync + 'static,
        R: Future<Output = Result<Markup, Failure>> + Send + 'static,
    {
        Self { title, name: None, render: Arc::new(move |host, request| Box::pin(render(host, request))) }
    }

    /// Serves the page at `/<name>`: a further page, or that of a service whose own name is one of the node's paths.
    #[must_use]
    pub fn named(self, name: &'static str) -> Self {
        Self { name: Some(name), ..self }
    }

    /// Renders the page under [`count_scans`], with the account of this name.
    #[must_use]
    pub fn count_scans(self, account: &'static str) -> Self {
        let render = self.render;
        let counted = move |host: Host, request| {
            let (account, page) = (host.memory().account(account, MemoryClass::Read), render(host, request));
            async move { count_scans(&account, page).await.0 }
        };
        Self { name: self.name, ..Self::new(self.title, counted) }
    }

    /// Binds the page to the service of `host`.
    pub(crate) fn bind_to_service(self, host: &Host) -> ServiceConsolePage {
        ServiceConsolePage { service: host.service.clone(), page: self }
    }
}

impl ServiceConsolePage {
    /// The page's place in the console: `/<name>`.
    pub fn name(&self) -> &'static str {
        self.page.name.unwrap_or(self.service.name)
    }

    /// The service's name.
    pub fn service(&self) -> &'static str {
        self.service.name
    }

    /// The page's title.
    pub fn title(&self) -> &'static str {
        self.page.title
    }

    /// Refuses a reader who may not use the service.
    ///
    /// # Errors
    /// [`Code::Forbidden`](proto::Code::Forbidden).
    pub fn admit(&self, reader: &Caller) -> Result<(), proto::Error> {
        reader.may(Right::Read, PermissionTarget::Service(self.service.name))
    }

    /// The page's content. `host` is that of the service that asks for it.
    ///
    /// # Errors
    /// The service's error, for display.
    pub async fn render(&self, host: &Host, request: ConsolePageRequest) -> Result<Markup, Failure> {
        let host = Host { node: host.node.clone(), service: self.service.clone() };
        (self.page.render)(host, request).await
    }
}
