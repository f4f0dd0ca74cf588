//! What an application learns from the cluster with its own token.

use crate::addresses::{EndpointKind, ServiceAddress};
use crate::application::{Application, parse_application_name};
use client::Client;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use service_cli::{Failure, RouteCall};

/// An application, and how its programs connect.
#[derive(Clone, Serialize, Deserialize, JsonSchema)]
pub struct ApplicationSettings {
    /// Its record.
    pub application: Application,
    /// The services of all nodes.
    pub addresses: Vec<ServiceAddress>,
    /// The nodes that did not answer. Their addresses are the last known, or missing.
    pub silent_nodes: Vec<u64>,
    /// The secret of the S3 key that stands for the caller's token; null unless that is the application's.
    pub s3_secret_key: Option<String>,
}

/// An application's secrets, and whom it trusts.
#[derive(Clone)]
pub struct ApplicationCredentials {
    /// Its token.
    pub token: String,
    /// The secret of its S3 key.
    pub s3_secret_key: String,
    /// The path of the CA's certificate, for programs that use TLS themselves.
    pub ca_file: Option<String>,
}

/// Reads an application's settings from any node. A silent node delays the answer by 1.5 s.
pub async fn discover(client: &Client, name: &str) -> Result<ApplicationSettings, Failure> {
    let name = parse_application_name(name).map_err(Failure::Usage)?;
    RouteCall::get(settings_path(&name)).reporting_missing().fetch(client).await
}

pub(crate) fn settings_path(name: &str) -> String {
    format!("/v1/services/applications/{name}")
}

impl ApplicationSettings {
    /// Missing secrets become placeholders, which a cluster without tokens accepts.
    pub fn credentials(&self, token: Option<&str>) -> ApplicationCredentials {
        ApplicationCredentials {
            token: token.unwrap_or("TOKEN").to_owned(),
            s3_secret_key: self.s3_secret_key.as_deref().unwrap_or("SECRET").to_owned(),
            ca_file: None,
        }
    }

    /// Keeps links pointing at a node when the addresses are replaced by those of a relay.
    pub fn pin_s3_public_url(&mut self) {
        if let Some(s3) = self.addresses.iter().find(|at| at.kind == EndpointKind::S3) {
            self.application.s3_public_url.get_or_insert_with(|| s3.url());
        }
    }

    /// Puts `host`, a name of all nodes, in place of each node's own.
    pub fn use_shared_host(&mut self, host: &str) {
        for at in &mut self.addresses {
            at.address = format!("{host}:{}", at.address.rsplit(':').next().unwrap_or_default());
        }
    }
}
