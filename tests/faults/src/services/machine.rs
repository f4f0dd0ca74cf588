//! One machine: a node with all services, a worker, and the wall clock that both read.

use crate::clock::{Clock, Pace};
use crate::process::{Launch, Pids, Process};
use anyhow::Result;
use service_model::{Port, Violation};
use std::path::Path;
use std::sync::{Mutex, MutexGuard, PoisonError};
use tests::Ports;

/// The indexes of a machine's ports. Those of [`Port::DOORS`] follow.
const PEER: u16 = 0;
const HTTP: u16 = 1;
const SAMPLE: u16 = 2;
const FIRST_DOOR: u16 = 3;

/// See the module. Dropping it kills its processes.
pub(super) struct Machine {
    ports: Ports,
    clock: Clock,
    processes: Mutex<[Process; 2]>,
}

impl Machine {
    /// Starts one machine for each clock offset, and does not wait until they are ready.
    pub(super) fn start_all(
        offsets_ms: &[i64],
        binary: &Path,
        shim: &Path,
        folder: &Path,
    ) -> Result<Vec<Self>> {
        let ports: Vec<Ports> =
            offsets_ms.iter().map(|_| Ports::take(FIRST_DOOR + Port::DOORS.len() as u16)).collect();
        let mut machines = Vec::new();
        for (index, &offset_ms) in offsets_ms.iter().enumerate() {
            let id = index as u64 + 1;
            let path = |suffix: &str| folder.join(format!("n{id}{suffix}"));
            let clock = Clock::new(path(".time"))?;
            let environment =
                vec![("LD_PRELOAD".to_owned(), shim.display().to_string()), clock.environment(Pace::True)?];
            clock.set_wall_ms(offset_ms)?;
            let start = |arguments, log| {
                let (program, environment) = (binary.to_owned(), environment.clone());
                let launch = Launch { wrapper: Vec::new(), program, arguments, environment };
                let mut process = Process::new(id, launch, log, Pids::default());
                process.start().map(|()| process)
            };
            std::fs::create_dir_all(path("-worker"))?;
            let server = start(server_arguments(index, &ports, &path("")), path(".log"))?;
            let worker = start(worker_arguments(&ports, &path("-worker")), path("-worker.log"))?;
            machines.push(Self { ports: ports[index], clock, processes: Mutex::new([server, worker]) });
        }
        Ok(machines)
    }

    pub(super) fn address(&self, port: Port) -> String {
        address(self.ports, port)
    }

    pub(super) fn set_clock(&self, offset_ms: i64) -> Result<()> {
        self.clock.set_wall_ms(offset_ms)
    }

    /// Sends a signal to the node and the worker.
    pub(super) fn signal(&self, name: &str) -> Result<()> {
        self.processes().iter().try_for_each(|process| process.signal(name))
    }

    /// A violation for each process that has exited since the last call.
    pub(super) fn unexpected_exits(&self) -> Result<Vec<Violation>> {
        let mut exits = Vec::new();
        for process in self.processes().iter_mut() {
            if let Some(status) = process.ended()? {
                let subject = format!("{} n{}", process.launch.arguments[0], process.node);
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

fn server_arguments(index: usize, all: &[Ports], data: &Path) -> Vec<String> {
    let member = |(id, ports): (u64, &Ports)| format!("{id}={}/{}", ports.address(PEER), ports.address(HTTP));
    let (members, ports) = ((1..).zip(all).map(member).collect::<Vec<_>>().join(","), all[index]);
    let mut settings = vec![
        format!("node={}", index + 1),
        format!("members={members}"),
        "groups=2".to_owned(),
        // A watch of a prefix costs in proportion to the shards, and services open theirs anew after each pause.
        "shards=16".to_owned(),
        format!("data={}", data.display()),
        format!("peer_listen={}", ports.address(PEER)),
        format!("http_listen={}", ports.address(HTTP)),
    ];
    let listeners =
        Port::DOORS.into_iter().filter_map(|listener| Some((listener.service()?, address(ports, listener))));
    for (service, address) in listeners.chain([("sample", ports.address(SAMPLE))]) {
        settings.extend([
            format!("services.{service}.enabled=true"),
            format!("services.{service}.listen={address}"),
        ]);
    }
    let flags = settings.into_iter().flat_map(|setting| ["--set".to_owned(), setting]);
    ["server".to_owned()].into_iter().chain(flags).collect()
}

fn worker_arguments(all: &[Ports], folder: &Path) -> Vec<String> {
    let nodes = all.iter().map(|ports| ports.address(HTTP)).collect::<Vec<_>>().join(",");
    ["worker", "--nodes", &nodes, "--slots", "3", "--folder", &folder.display().to_string()]
        .map(str::to_owned)
        .to_vec()
}
