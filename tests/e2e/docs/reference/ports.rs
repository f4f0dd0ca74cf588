//! Compares the table of docs/reference/ports.md with the default settings, and with the sockets of `flotilla dev`.

use crate::support::{DevCluster, RunExt};
use std::collections::BTreeMap;
use std::net::{TcpListener, UdpSocket};
use test_support::read_page;
use tests::{Ports, run};

/// The default of `flotilla dev --port`.
const DEV_BASE_PORT: u16 = 7100;

/// How far above the base port node 1 listens for clients and for peers.
const NODE_OFFSETS: [(&str, u16); 2] = [("http_listen", 1), ("peer_listen", 101)];

/// The table has a row for each port, with its default, its transports and its number in a dev cluster.
#[tokio::test(flavor = "multi_thread")]
async fn ports_reference_is_current() {
    let dev = DevCluster::start(&["--nodes", "1"]).await;
    let mut offsets = BTreeMap::new();
    offsets.extend(NODE_OFFSETS.map(|(setting, offset)| (setting.to_owned(), offset)));
    for part in dev.api(1).retry("GET /v1/services", "").await.json()["parts"].as_array().unwrap() {
        if let Some(address) = part["listen"].as_str() {
            let setting = format!("services.{}.listen", part["service"].as_str().unwrap());
            offsets.insert(setting, port_of(address) - dev.ports.port(0));
        }
    }
    let sample = run(["server", "--sample-config"]).await.text();
    let mut wanted = Vec::from_iter(default_ports(&sample).into_iter().map(|(setting, port)| {
        let (transports, dev_port) =
            (transports(dev.ports, offsets[&setting]), DEV_BASE_PORT + offsets[&setting]);
        format!("| `{setting}` | {port} | {dev_port} | {transports} |")
    }));
    let rows = read_page("../docs/reference/ports.md").lines().filter(|line| line.contains("listen` | "));
    let rows =
        rows.filter(|row| row.starts_with("| `")).map(|row| row.split_inclusive('|').take(5).collect());
    let mut rows: Vec<String> = rows.collect();
    rows.sort_unstable();
    wanted.sort_unstable();
    assert_eq!(rows, wanted, "the first columns of the table in ports.md");
}

fn port_of(address: &str) -> u16 {
    address.rsplit_once(':').and_then(|(_, port)| port.parse().ok()).expect("an address has a port")
}

/// Each setting of the sample configuration that opens a port, with that port.
fn default_ports(sample: &str) -> Vec<(String, u16)> {
    let (mut section, mut ports) = (String::new(), Vec::new());
    for line in sample.lines().filter(|line| !line.starts_with('#')) {
        if line.starts_with('[') {
            section = format!("{}.", line.trim_matches(['[', ']']));
        } else if let Some((name, value)) =
            line.split_once(" = ").filter(|(name, _)| name.ends_with("listen"))
        {
            ports.push((format!("{section}{name}"), port_of(value.trim_matches('"'))));
        }
    }
    ports
}

/// The transports in which the cluster has taken a port.
fn transports(ports: Ports, offset: u16) -> String {
    let address = ports.address(offset);
    let taken = [("TCP", TcpListener::bind(&address).is_err()), ("UDP", UdpSocket::bind(&address).is_err())];
    Vec::from_iter(taken.into_iter().filter_map(|(name, is_taken)| is_taken.then_some(name))).join(", ")
}
