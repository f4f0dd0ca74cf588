//! Serves one bucket of files over TFTP, as network boot needs it.
//!
//! ```text
//!   request at the listener ──▶ server ──▶ a port of its own ──┬─ read:  download ──▶ sender   ◀─▶ client
//!                                                              └─ write: upload ────▶ receiver ◀─▶ client
//! ```
//! `sender` and `receiver` are pure state machines; `download` and `upload` connect them to a port and to the files. The protocol
//! is RFC 1350 with the options of RFCs 2347, 2348, 2349 and 7440. It has no credentials, and a source address may be forged,
//! so a request gets one packet until its client has answered.
//!
//! # What is missing
//! - A listener at a wildcard address does not learn which address a client asked, so the routing table chooses the source of
//!   the replies. On a machine with several addresses in one network, listen on the one that clients use.
//! - Multicast (RFC 2090).

mod download;
mod error;
mod file_name;
#[cfg(any(debug_assertions, feature = "fuzzing"))]
pub mod fuzzing;
#[cfg(test)]
mod lossy_network;
mod netascii;
mod options;
mod packet;
mod receiver;
mod sender;
mod server;
mod settings;
mod transfer_port;
mod upload;

use server::TftpServer;
use service_host::{ConnectHint, CustomSetting, Host, Listener, Parts, Right, Service, Settings};
use std::sync::Arc;

/// Makes the service for the binary's catalog.
pub fn service() -> impl Service {
    Tftp
}

struct Tftp;

impl Service for Tftp {
    fn name(&self) -> &'static str {
        "tftp"
    }

    fn has_node_keys(&self) -> bool {
        false
    }

    fn description(&self) -> &'static str {
        "Serves the files of one bucket over TFTP, for network boot. connections_max limits the transfers."
    }

    fn required_services(&self) -> &'static [&'static str] {
        &["files"]
    }

    fn settings(&self) -> Settings {
        settings::default_settings()
    }

    fn custom_settings(&self) -> Vec<CustomSetting> {
        vec![settings::BUCKET, settings::WRITABLE]
    }

    fn connect_hints(&self) -> Vec<ConnectHint> {
        vec![ConnectHint::for_listener("udp", "TFTP", |at| {
            format!("curl tftp://{}/pxelinux.cfg/default", at.address())
        })]
    }

    fn parts(&self, host: &Host) -> Parts {
        let server = Arc::new(TftpServer::new(host));
        let listener = Listener::udp("udp", Right::Read, move |host, datagram| {
            let server = server.clone();
            async move { Ok(server.serve_request(&host, &datagram).await?) }
        });
        Parts::new().listener(listener.long_running())
    }
}
