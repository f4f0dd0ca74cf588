//! `flotilla run`: run a program that serves something, and have others find it as long as it does.

mod owner_file;

use crate::arguments::{nodes_help, parse_time};
use crate::kv;
use crate::program::{
    DaemonPolicy, END_TIME_MIN, ForwardedSignals, Program, SIGNALS_HELP, Unfinished, code_of,
    is_shutdown_request,
};
use crate::script_check::Script;
use clap::Args;
use client::{Client, Error};
use owner_file::{OwnerFile, random_owner};
use rustix::process::Signal;
use service_registry::{
    Check, Finding, Registration, Registry, Status, Subject, is_owner_conflict, without_brackets,
};
use std::ffi::OsString;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::process::ExitCode;
use std::time::Duration;
use tokio::net::{TcpStream, UdpSocket, lookup_host};
use tokio::time::{Instant, sleep, timeout};

/// How long one question to the cluster may take: a node may be starting.
const CALL_TIME: Duration = Duration::from_secs(30);

/// How long it may take to be taken out; later, that happens by itself.
const LEAVE_TIME: Duration = Duration::from_secs(2);

/// Of a registration's time to live, the part after which the program is said to be there once more.
const HEARTBEAT: u32 = 3;

/// How often a registration that never expires is repeated.
const INTERVAL_WITHOUT_TTL: Duration = Duration::from_secs(3);

/// The name of the check that a script is.
const SCRIPT: &str = "script";

/// The pause before the cluster, or the program's port, is tried again.
const PAUSE: Duration = Duration::from_millis(200);

const HELP: &str = "Environment of the program:
  FLOTILLA_SERVICE, FLOTILLA_INSTANCE  the names under which others find it

Exit codes, beside those of the program:
  125  the cluster cannot be asked, or refuses
  126  the program cannot be started
  127  the program is not there";

/// Run a program that serves something, and have it in the registry as long as it does.
///
/// It is registered once it takes connections at its port, and taken out when it ends, or before it is told to. If another
/// process has registered the same instance, this command leaves that registration alone and waits for it to end.
#[derive(Debug, Args)]
#[command(after_help = format!("{HELP}\n\n{SIGNALS_HELP}\nSIGTERM and SIGINT deregister the program first."))]
pub(crate) struct RunArgs {
    /// What the program serves: the name by which others find it
    #[arg(long, value_name = "NAME")]
    service: String,
    /// The TCP port at which it does
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..))]
    port: u16,
    /// Where others reach it [default: this machine's address on its way to the cluster]
    #[arg(long, value_name = "HOST")]
    address: Option<String>,
    /// Its own name among those that serve the same [default: its address and port]
    #[arg(long, value_name = "NAME")]
    instance: Option<String>,
    /// A word to choose it by; may be given several times
    #[arg(long = "tag", value_name = "WORD")]
    tags: Vec<String>,
    /// A shell command that says how well the program is, run all the time: 0 well, 1 a warning, else not to be used
    #[arg(long, value_name = "SCRIPT")]
    check: Option<String>,
    /// For how long it counts as there once this machine is not heard from: 10s, 1m
    #[arg(long, value_name = "TIME", default_value = "10s", value_parser = parse_time)]
    ttl: Duration,
    /// How long the program is left alone between being taken out and being told to end: callers may have found it just before
    #[arg(long, value_name = "TIME", default_value = "0s", value_parser = parse_time)]
    drain: Duration,
    #[arg(long, value_name = "URL,URL", help = nodes_help())]
    nodes: Option<String>,
    /// The program and its arguments
    #[arg(required = true, trailing_var_arg = true, allow_hyphen_values = true, value_name = "COMMAND")]
    command: Vec<OsString>,
}

/// A place in the registry.
struct Place {
    registry: Registry,
    service: String,
    instance: String,
    registration: Registration,
    script: Option<Script>,
    drain: Duration,
    _owner_file: Option<OwnerFile>,
}

impl RunArgs {
    pub(crate) fn or_nodes(mut self, nodes: Option<String>) -> Self {
        self.nodes = self.nodes.or(nodes);
        self
    }

    /// The owner to register under, and the file that passes it on to a restart.
    fn owner(&self, instance: &str) -> (Option<String>, Option<OwnerFile>) {
        // A restart inherits the script's check, which suits it only with a script and the same TTL.
        let identity = (&self.nodes, &self.service, instance, self.check.as_ref().map(|_| self.ttl));
        let file = match OwnerFile::lock(&std::env::temp_dir(), identity) {
            Ok(None) => return (Some(random_owner()), None),
            Ok(file) => file,
            Err(error) => {
                tracing::debug!(%error, "no owner file: a restart after a crash waits for the TTL");
                None
            }
        };
        let owner = file.as_ref().map_or_else(random_owner, |file| file.owner.clone());
        // A registration without a TTL outlives a reboot and the file does not, so any later start must be able to replace it.
        ((!self.ttl.is_zero()).then_some(owner), file)
    }

    async fn place(&self) -> Result<Place, Unfinished> {
        let client = kv::connect(self.nodes.as_deref(), CALL_TIME).await?;
        let address = match &self.address {
            Some(address) => without_brackets(address).to_owned(),
            None => own_address(&client).await?,
        };
        let registration = Registration {
            address,
            port: self.port,
            tags: self.tags.iter().cloned().collect(),
            meta: Default::default(),
            ttl_ms: u64::try_from(self.ttl.as_millis()).unwrap_or(u64::MAX),
        };
        let instance = self.instance.clone().unwrap_or_else(|| registration.endpoint());
        let (owner, owner_file) = self.owner(&instance);
        let mut registry = Registry::new(client.space(service_registry::SPACE));
        if let Some(owner) = owner {
            registry = registry.with_owner(owner)?;
        }
        Ok(Place {
            registry,
            service: self.service.clone(),
            instance,
            _owner_file: owner_file,
            registration,
            script: self.check.clone().map(Script::new),
            drain: self.drain,
        })
    }
}

pub(crate) async fn run(args: RunArgs) -> Result<ExitCode, Unfinished> {
    let mut signals = ForwardedSignals::catch()?;
    let place = tokio::select! {
        place = args.place() => place?,
        code = signals.termination() => return Ok(code),
    };
    let told = [("FLOTILLA_SERVICE", place.service.clone()), ("FLOTILLA_INSTANCE", place.instance.clone())];
    let mut program = Program::start(&args.command, &told, DaemonPolicy::Terminate)?;
    let ended = serve(&place, &mut program, &mut signals).await;
    program.terminate(Instant::now() + END_TIME_MIN).await;
    ended
}

/// Has the program found by others until it ends, or is told to.
async fn serve(
    place: &Place,
    program: &mut Program,
    signals: &mut ForwardedSignals,
) -> Result<ExitCode, Unfinished> {
    let signal = tokio::select! {
        event = next_event(program, signals) => match event {
            ProgramEvent::Exited(code) => {
                place.leave().await;
                return code;
            }
            ProgramEvent::Shutdown(signal) => signal,
        },
        refused = place.keep() => return Err(refused.into()),
    };
    place.leave().await;
    // A second request ends the wait early.
    if let Ok(ProgramEvent::Exited(code)) = timeout(place.drain, next_event(program, signals)).await {
        return code;
    }
    program.forward(signal);
    loop {
        match next_event(program, signals).await {
            ProgramEvent::Exited(code) => return code,
            ProgramEvent::Shutdown(signal) => program.forward(signal),
        }
    }
}

/// What changes a program's registration.
enum ProgramEvent {
    Exited(Result<ExitCode, Unfinished>),
    /// A signal that asks the program to exit, and was not forwarded yet.
    Shutdown(Signal),
}

/// Waits for the next event, and forwards all other signals meanwhile.
async fn next_event(program: &mut Program, signals: &mut ForwardedSignals) -> ProgramEvent {
    loop {
        tokio::select! {
            status = program.ended() => return ProgramEvent::Exited(status.map(code_of)),
            signal = signals.recv() => match is_shutdown_request(signal) {
                true => return ProgramEvent::Shutdown(signal),
                false => program.forward(signal),
            },
        }
    }
}

impl Place {
    /// Has others find the program once it takes connections, for as long as this is polled; ends only where the cluster
    /// refuses.
    async fn keep(&self) -> Error {
        while TcpStream::connect((&*self.registration.address, self.registration.port)).await.is_err() {
            sleep(PAUSE).await;
        }
        while self.look().await.is_some_and(|found| found.status == Status::Critical) {
            sleep(PAUSE).await;
        }
        let mut was_conflict = false;
        loop {
            let result = self.tell().await;
            let is_conflict = result.as_ref().is_err_and(is_owner_conflict);
            if is_conflict && !was_conflict {
                let Self { service, instance, .. } = self;
                tracing::warn!(
                    service,
                    instance,
                    "another process has registered this instance; waiting for it to end"
                );
            }
            was_conflict = is_conflict;
            match result {
                Ok(()) => sleep(self.pace()).await,
                Err(_) if is_conflict => sleep(PAUSE).await,
                Err(error) if error.retryable() => {
                    tracing::warn!(%error, "the cluster does not answer: others may not find the program");
                    sleep(PAUSE).await;
                }
                Err(error) => return error,
            }
        }
    }

    /// Says that the program is there, and how well it is.
    async fn tell(&self) -> Result<(), Error> {
        self.registry.register(&self.service, &self.instance, &self.registration).await?;
        let Some(found) = self.look().await else { return Ok(()) };
        let subject = Subject::Program(&self.service, &self.instance);
        if !self.registry.report(subject, SCRIPT, &found).await? {
            let check = Check { ttl_ms: Some(self.registration.ttl_ms), ..Check::default() };
            self.registry.check(subject, SCRIPT, &check, found, Default::default()).await?;
        }
        Ok(())
    }

    /// What the script says, where there is one.
    async fn look(&self) -> Option<Finding> {
        Some(self.script.as_ref()?.ask(self.pace()).await)
    }

    fn pace(&self) -> Duration {
        match self.registration.ttl_ms {
            0 => INTERVAL_WITHOUT_TTL,
            ttl_ms => Duration::from_millis(ttl_ms) / HEARTBEAT,
        }
    }

    /// Has others find the program no more.
    async fn leave(&self) {
        let left = timeout(LEAVE_TIME, self.registry.deregister(&self.service, &self.instance)).await;
        let why = match left {
            Ok(Err(error)) if !is_owner_conflict(&error) => error.to_string(),
            Ok(_) => return,
            Err(_) => "no answer in time".to_owned(),
        };
        tracing::warn!("cannot deregister the program, which stays listed until its TTL ends: {why}");
    }
}

/// This machine's address on its way to the cluster. Nothing is sent to find it.
async fn own_address(client: &Client) -> Result<String, Unfinished> {
    let nodes = client.cluster().await?.nodes;
    let mut last = io::Error::other("no node is known");
    for node in nodes {
        match local_address(&node.http).await {
            Ok(address) => return Ok(address.to_string()),
            Err(error) => last = error,
        }
    }
    Err(Unfinished { code: 125, why: format!("--address must say where others reach the program: {last}") })
}

async fn local_address(peer: &str) -> io::Result<IpAddr> {
    let peer = lookup_host(peer).await?.next().ok_or(io::ErrorKind::NotFound)?;
    let any = match peer {
        SocketAddr::V4(_) => IpAddr::from(Ipv4Addr::UNSPECIFIED),
        SocketAddr::V6(_) => IpAddr::from(Ipv6Addr::UNSPECIFIED),
    };
    let socket = UdpSocket::bind((any, 0)).await?;
    socket.connect(peer).await?;
    Ok(socket.local_addr()?.ip())
}
