//! One machine: a node with all services, a worker, and the wall clock that both read.

use anyhow::{Context, Result, bail};
use service_model::{Port, Violation};
use std::io;
use std::path::Path;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tests::{ClockSkew, Member, Ports, Process, Program, Shim};

/// How long a node may take to start.
const READY_TIMEOUT: Duration = Duration::from_secs(60);

/// The indexes of a machine's ports. Those of [`Port::DOORS`] follow.
const PEER: u16 = 0;
const HTTP: u16 = 1;
const SAMPLE: u16 = 2;
const FIRST_DOOR: u16 = 3;

/// See the module. Dropping it kills its processes.
pub(super) struct Machine {
    id: u64,
    ports: Ports,
    shim: Shim,
    /// The server and the worker.
    processes: Mutex<[Process; 2]>,
}

impl Machine {
    /// Starts one machine for each clock offset, and waits until they are ready.
    pub(super) async fn start_all(offsets_ms: &[i64], binary: &Path, folder: &Path) -> Result<Vec<Self>> {
        let ports = offsets_ms.iter().map(|_| Ports::try_take(FIRST_DOOR + Port::DOORS.len() as u16));
        let ports = ports.collect::<io::Result<Vec<Ports>>>()?;
        let member =
            |(id, ports): (u64, &Ports)| Member { id, peer: ports.address(PEER), http: ports.address(HTTP) };
        let members: Vec<Member> = (1..).zip(&ports).map(member).collect();
        let mut machines = Vec::new();
        for ((member, ports), &offset_ms) in members.iter().zip(ports).zip(offsets_ms) {
            let name = format!("n{}", member.id);
            let path = |suffix: &str| folder.join(format!("{name}{suffix}"));
            let shim = Shim::new(folder, &name).context("wrong clocks need a C compiler named cc")?;
            shim.set_clocks(ClockSkew::wall(offset_ms))?;
            let program = Program { environment: shim.environment(), ..Program::at(binary) };
            std::fs::create_dir_all(path("-worker"))?;
            let mut processes = [
                Process::new(
                    program.clone(),
                    "server",
                    member.flags(&path(""), settings(&members, ports)),
                    path(".log"),
                ),
                Process::new(
                    program,
                    "worker",
                    worker_flags(&members, &path("-worker")),
                    path("-worker.log"),
                ),
            ];
            processes.iter_mut().try_for_each(Process::start)?;
            machines.push(Self { id: member.id, ports, shim, processes: Mutex::new(processes) });
        }
        for (machine, member) in machines.iter_mut().zip(&members) {
            let [server, _] = machine.processes.get_mut().unwrap_or_else(PoisonError::into_inner);
            tests::found_cluster(&member.http).await;
            server.ready(&member.http, READY_TIMEOUT).await?;
            // A worker that cannot start is a failure of the harness, and no violation.
            if let Some(exit) = machine.unexpected_exits()?.first() {
                bail!("{exit}");
            }
        }
        Ok(machines)
    }

    pub(super) fn address(&self, port: Port) -> String {
        address(self.ports, port)
    }

    pub(super) fn set_clock(&self, offset_ms: i64) -> io::Result<()> {
        self.shim.set_clocks(ClockSkew::wall(offset_ms))
    }

    /// Sends a signal to the node and the worker.
    pub(super) fn signal(&self, name: &str) -> io::Result<()> {
        self.processes().iter().try_for_each(|process| process.signal(name))
    }

    /// A violation for each process that has exited since the last call.
    pub(super) fn unexpected_exits(&self) -> Result<Vec<Violation>> {
        let mut exits = Vec::new();
        for process in self.processes().iter_mut() {
            if let Some(status) = process.try_wait()? {
                let subject = format!("{} n{}", process.subcommand(), self.id);
                exits.push(Violation::new(
                    &subject,
                    format!("it ended with {status}:\n{}", process.log_end()),
                ));
            }
        }
        Ok(exits)
    }

    fn processes(&self) -> MutexGuard<'_, [Process; 2]> {
        self.processes.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn address(ports: Ports, port: Port) -> String {
    let listener = (FIRST_DOOR..).zip(Port::DOORS).find(|(_, listener)| *listener == port);
    ports.address(listener.map_or(HTTP, |(index, _)| index))
}

fn settings(members: &[Member], ports: Ports) -> Vec<String> {
    let mut settings = vec![
        Member::list(members),
        "groups=2".to_owned(),
        // A watch of a prefix costs in proportion to the shards, and services open theirs anew after each pause.
        "shards=16".to_owned(),
        // The harness turns these off.
        "services.logs.record_own=true".to_owned(),
        "services.metrics.record_own=true".to_owned(),
    ];
    let listeners =
        Port::DOORS.into_iter().filter_map(|listener| Some((listener.service()?, address(ports, listener))));
    for (service, address) in listeners.chain([("sample", ports.address(SAMPLE))]) {
        settings.extend([
            format!("services.{service}.enabled=true"),
            format!("services.{service}.listen={address}"),
        ]);
    }
    settings
}

fn worker_flags(members: &[Member], folder: &Path) -> Vec<String> {
    let nodes = Vec::from_iter(members.iter().map(|member| member.http.as_str())).join(",");
    ["--nodes", &nodes, "--slots", "3", "--folder", &folder.display().to_string()].map(str::to_owned).into()
}
