//! Runs the workloads of `service-model` on real processes with all services enabled.
//!
//! Each machine is a node and a worker that share one wall clock, which the shim falsifies, and that SIGSTOP pauses together.
//! Everything listens on loopback. Disks and links do not fail here.

mod backend;
mod machine;

use anyhow::{Context, Result};
use backend::Backend;
use client::Client;
use futures_util::future::BoxFuture;
use machine::Machine;
use serde_json::{Value, json};
use service_model::{Cluster, Fault, Plan, Port, Report, Stream};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};
use tests::run_tool;
use tokio::net::{TcpStream, UdpSocket};

const PAGE: &str = "<h1>Hello</h1>\n";

/// The file to which each execution of an order appends the order's name.
const EXECUTIONS: &str = "executions";

/// Runs `plan` on processes of `binary`. The nodes' logs and data, the plan and the report remain in `folder`. All processes end
/// when this returns or is dropped.
///
/// # Errors
/// If the harness fails. The report contains what is wrong with the services.
pub async fn run_services(plan: &Plan, binary: &Path, folder: &Path) -> Result<Report> {
    std::fs::create_dir_all(folder).with_context(|| format!("{}", folder.display()))?;
    // Workers run programs in folders of their own.
    let folder = folder.canonicalize()?;
    std::fs::write(folder.join("plan.txt"), plan.to_string())?;
    let cluster = Arc::new(ProcessCluster::start(plan, binary, &folder).await?);
    let mut report = service_model::run(cluster.clone(), plan).await?;
    for machine in &cluster.machines {
        report.violations.extend(machine.unexpected_exits()?);
    }
    std::fs::write(folder.join("report.txt"), report.to_string())?;
    Ok(report)
}

struct ProcessCluster {
    machines: Vec<Machine>,
    clients: Vec<Client>,
    backend: Backend,
    datagrams: UdpSocket,
    folder: PathBuf,
}

impl ProcessCluster {
    async fn start(plan: &Plan, binary: &Path, folder: &Path) -> Result<Self> {
        let machines = Machine::start_all(&plan.initial_offsets_ms, binary, folder).await?;
        let addresses: Vec<String> = machines.iter().map(|machine| machine.address(Port::Http)).collect();
        publish_site(binary, folder, &addresses[0])?;
        std::fs::write(folder.join(EXECUTIONS), "")?;
        let mut clients = Vec::new();
        for address in addresses {
            clients.push(Client::builder().seeds([address]).connect().await?);
        }
        let (backend, datagrams) = (Backend::start().await?, UdpSocket::bind("127.0.0.1:0").await?);
        Ok(Self { machines, clients, backend, datagrams, folder: folder.to_owned() })
    }
}

fn publish_site(binary: &Path, folder: &Path, address: &str) -> Result<()> {
    let site = folder.join("site");
    std::fs::create_dir_all(&site)?;
    std::fs::write(site.join("index.html"), PAGE)?;
    let (binary, site) = (binary.display().to_string(), site.display().to_string());
    run_tool(&[&binary, "web", "publish", &site, "--nodes", address, "--timeout", "60s"])?;
    Ok(())
}

impl Cluster for ProcessCluster {
    fn connect(&self, node: usize, port: Port) -> BoxFuture<'_, io::Result<Box<dyn Stream>>> {
        Box::pin(async move {
            let stream = TcpStream::connect(self.machines[node].address(port)).await?;
            stream.set_nodelay(true)?;
            Ok(Box::new(stream) as Box<dyn Stream>)
        })
    }

    fn send_datagram<'a>(
        &'a self,
        node: usize,
        port: Port,
        bytes: &'a [u8],
    ) -> BoxFuture<'a, io::Result<()>> {
        Box::pin(
            async move { self.datagrams.send_to(bytes, self.machines[node].address(port)).await.map(drop) },
        )
    }

    fn client(&self, node: usize) -> Client {
        self.clients[node].clone()
    }

    #[expect(clippy::disallowed_methods, reason = "the shim adds the nodes' offsets to this clock")]
    fn true_wall_ms(&self) -> u64 {
        SystemTime::now().duration_since(UNIX_EPOCH).expect("this machine's clock is after 1970").as_millis()
            as u64
    }

    fn inject(&self, fault: Fault) -> io::Result<()> {
        match fault {
            Fault::SetClock { node, offset_ms } => self.machines[node].set_clock(offset_ms),
            Fault::Pause { node } => self.machines[node].signal("STOP"),
            Fault::Resume { node } => self.machines[node].signal("CONT"),
        }
    }

    fn backend_address(&self) -> Option<String> {
        Some(self.backend.address.to_string())
    }

    fn work_order(&self, task: &str) -> Option<Value> {
        let script = r#"echo "$1" >>"$2" && sleep 1"#;
        let command = json!(["sh", "-c", script, "sh", task, self.folder.join(EXECUTIONS)]);
        Some(json!({"kind": "program", "what": {"command": command}}))
    }

    fn executions(&self) -> io::Result<Vec<String>> {
        Ok(std::fs::read_to_string(self.folder.join(EXECUTIONS))?.lines().map(str::to_owned).collect())
    }

    fn published_page(&self) -> Option<String> {
        Some(PAGE.to_owned())
    }

    fn output_folder(&self) -> Option<String> {
        Some(self.folder.join("output").display().to_string())
    }
}
