//! Pebble, an ACME authority for tests, with a DNS server that resolves every name to 127.0.0.1. Both listen on loopback.

use super::certificates::certify;
use serde_json::json;
use std::fs::File;
use tempfile::TempDir;
use test_support::until;
use tests::{Ports, http};
use tokio::net::TcpStream;
use tokio::process::{Child, Command};

/// The key of the external account `shop`, which this authority requires.
const EAB_KEY: &str = "c2hvcC1zaG9wLXNob3Atc2hvcC1zaG9wLXNob3Atc2hvcC1zaG9w";

pub struct Pebble {
    /// The directory, DNS, and the DNS server's management.
    ports: Ports,
    folder: TempDir,
    _processes: [Child; 2],
}

impl Pebble {
    /// It validates every order at `http_port`, with three requests for each domain.
    pub async fn start(http_port: u16, lifetime_seconds: u64) -> Self {
        let (ports, folder) = (Ports::take(3), tempfile::tempdir().expect("a directory"));
        let [directory, dns, management] = [0, 1, 2].map(|index| ports.address(index));
        certify(folder.path()).await;
        let config = json!({"pebble": {
            "listenAddress": directory, "certificate": "node.pem", "privateKey": "node-key.pem",
            "httpPort": http_port, "tlsPort": http_port, "certificateValidityPeriod": lifetime_seconds,
            "externalAccountBindingRequired": true, "externalAccountMACKeys": {"shop": EAB_KEY},
        }});
        for (name, text) in [("pebble.json", config.to_string()), ("eab-key", format!("{EAB_KEY}\r\n"))] {
            std::fs::write(folder.path().join(name), text).expect("the test's directory can be written");
        }
        let spawn = |program: &str, arguments: String| {
            Command::new(program)
                .args(arguments.split(' '))
                .envs([
                    ("PEBBLE_VA_NOSLEEP", "1"),
                    ("PEBBLE_WFE_NONCEREJECT", "0"),
                    ("PEBBLE_AUTHZREUSE", "0"),
                ])
                .current_dir(folder.path())
                .stdout(File::create(folder.path().join(format!("{program}.log"))).expect("a log"))
                .kill_on_drop(true)
                .spawn()
                .expect("Debian's package pebble is installed")
        };
        let only_dns = "-http01= -https01= -tlsalpn01= -defaultIPv6=";
        let processes = [
            spawn("pebble-challtestsrv", format!("-dns01={dns} -management={management} {only_dns}")),
            spawn("pebble", format!("-config=pebble.json -dnsserver={dns}")),
        ];
        for address in [&directory, &dns, &management] {
            until("pebble listens", async || TcpStream::connect(address).await.is_ok()).await;
        }
        Self { ports, folder, _processes: processes }
    }

    /// The command that orders `domains` here, without the agreement to the terms.
    pub fn order(&self, domains: &str) -> String {
        let (address, folder) = (self.ports.address(0), self.folder.path().display());
        format!(
            "cert order {domains} --directory https://{address}/dir --directory-ca-file {folder}/authority.pem \
             --eab-key-id shop --eab-key-file {folder}/eab-key"
        )
    }

    pub fn order_count(&self) -> usize {
        let log = std::fs::read_to_string(self.folder.path().join("pebble.log")).expect("a log");
        log.matches("POST /order-plz").count()
    }

    /// Whether names resolve, and so validations can succeed.
    pub async fn set_resolving(&self, resolves: bool) {
        let address = if resolves { "127.0.0.1" } else { "" };
        let request = http().post(format!("http://{}/set-default-ipv4", self.ports.address(2)));
        let response = request.body(json!({"ip": address}).to_string()).send().await;
        assert!(response.expect("the DNS server answers").status().is_success());
    }
}
