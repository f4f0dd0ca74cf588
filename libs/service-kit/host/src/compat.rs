//! Released names that have been replaced.

#![doc(hidden)]

use crate::{Listener, Parts};

#[deprecated = "use `ConnectionAuth`"]
pub type Pass = crate::ConnectionAuth;
#[deprecated = "use `ConsolePage`"]
pub type Page = crate::ConsolePage;
#[deprecated = "use `ConsolePageRequest`"]
pub type PageRequest = crate::ConsolePageRequest;
#[deprecated = "use `HttpPeer`"]
pub type Visitor = crate::HttpPeer;
#[deprecated = "use `LinePrinter`"]
pub type Tell = crate::LinePrinter;
#[deprecated = "use `Listener`"]
pub type Door = crate::Listener;
#[deprecated = "use `ListenerSettings`"]
pub type DoorSettings = crate::ListenerSettings;
#[deprecated = "use `NodeAccessConfig`"]
pub type Access = crate::NodeAccessConfig;
#[deprecated = "use `ServiceConsolePage`"]
pub type ServicePage = crate::ServiceConsolePage;

#[deprecated = "use `ensure_service_space`"]
pub async fn found_space(client: &client::Client, service: &str) -> Result<(), client::Error> {
    crate::ensure_service_space(client, service).await
}

#[deprecated = "use `external_http_client`"]
pub fn web() -> reqwest::ClientBuilder {
    crate::external_http_client()
}

#[deprecated = "use `root_cause`"]
pub fn deepest(error: &(dyn std::error::Error + 'static)) -> String {
    crate::root_cause(error)
}

#[doc(hidden)]
impl Parts {
    #[deprecated = "use `listener`"]
    #[must_use]
    pub fn door(self, listener: Listener) -> Self {
        self.listener(listener)
    }
}
