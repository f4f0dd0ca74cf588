//! Checks this machine for the configured node, before its first start or while it runs. Leaves no files behind.

use super::formation::OwnAddressValidity;
use crate::ownership;
use crate::server::config::Config;
use crate::server::node_access::read_first_token;
use crate::server::trace_export;
use cluster_doctor::{DoctorFinding, FindingSeverity, RepairPage, certificate_expiry_finding};
use common::btree::CollectBTree;
use kvserver::memory_bound;
use kvserver::service::NodeStatus;
use proto::{NodeId, split_address};
use raftstore::{RaftMemberAddresses, SledDisk, SystemClock, WallClockSource};
use service_cli::terminal::format_bytes;
use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, Write};
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tls::Tls;
use tokio::process::Command;
use tokio::time::Instant;

/// The number of timed syncs, and the bytes written before each: a small log record.
const SYNCS: usize = 50;
const SYNC_BYTES: usize = 4 << 10;

/// With slower syncs, a single writer gets under 100 writes per second.
const SYNC_TIME_MAX: Duration = Duration::from_millis(10);

/// Minimum free disk space for a new node.
const ROOM_BYTES_MIN: u64 = 256 << 20;

/// With fewer inodes, a node warns from the start.
const INODES_MIN: u64 = 256;

/// The open-file limit at which a node need not cap its connections.
const FILES_WANTED: usize = 8_320;

/// With less memory a node rejects data early, since part of it is reserved.
const MEMORY_BYTES_MIN: u64 = 1 << 30;

/// Runs all checks. `running` is the status of the node at the configured address, and `files` the open-file limit.
pub(super) async fn run_machine_checks(
    config: &Config,
    running: Option<NodeStatus>,
    files: usize,
    own_address: OwnAddressValidity,
) -> Vec<DoctorFinding> {
    // A node that is not found at its address may itself hold the ports.
    let is_unidentified = own_address == OwnAddressValidity::Wrong && running.is_none();
    let ports = Some(check_ports(config, running.as_ref()))
        .filter(|ports| !is_unidentified || ports.level == FindingSeverity::Ok);
    let mut findings: Vec<DoctorFinding> = ports.into_iter().collect();
    let data = std::path::absolute(&config.data).unwrap_or_else(|_| config.data.clone());
    findings.extend(check_disk(config, &data));
    findings.push(check_open_file_limit(files));
    findings.extend(check_memory(config));
    findings.extend(check_tls_files(config, own_address));
    findings.extend(check_token_file(config));
    findings.push(check_clock_sync().await);
    findings.extend(check_trace_collector(config).await);
    findings
}

/// Whether the node would accept `access.first_token_file`; none if it needs no such file.
fn check_token_file(config: &Config) -> Option<DoctorFinding> {
    Some(match read_first_token(config).transpose()? {
        Ok(_) => {
            DoctorFinding::ok("access", format!("{} holds a token", config.access.first_token_file.display()))
        }
        Err(error) => DoctorFinding::new_bad(
            "access",
            error.to_string(),
            "access.first_token_file must name a readable copy of the file from flotilla token first",
            RepairPage::TOKEN_FILE,
        ),
    })
}

/// Checks that the trace collector accepts traces, if one is configured.
async fn check_trace_collector(config: &Config) -> Option<DoctorFinding> {
    let url = config.traces.collector_url().ok()??;
    let host = url.host_str().unwrap_or_default().to_owned();
    Some(match trace_export::probe_collector(url).await {
        Ok(()) => DoctorFinding::ok("traces", format!("{host} takes them")),
        Err(why) => DoctorFinding::new_warning(
            "traces",
            format!("{host} does not take them: {why}"),
            "see whether a collector listens at traces.endpoint for OTLP over HTTP: usually port 4318; 4317 is for gRPC",
            RepairPage::TRACE_COLLECTOR,
        ),
    })
}

/// Checks that the node can bind its ports.
fn check_ports(config: &Config, running: Option<&NodeStatus>) -> DoctorFinding {
    let nodes = [config.peer_listen.as_str(), &config.http_listen];
    let addresses: Vec<&str> =
        nodes.into_iter().chain(config.services.listen_addresses().map(|(_, address)| address)).collect();
    if let Some(status) = running.filter(|status| status.id == config.node) {
        return DoctorFinding::ok(
            "ports",
            format!("n{} runs and answers at {}", status.id, config.http_listen),
        );
    }
    let taken = |address: &&str| Some(format!("{address}: {}", TcpListener::bind(address).err()?));
    let taken: Vec<String> = addresses.iter().filter_map(taken).collect();
    if taken.is_empty() {
        return DoctorFinding::ok("ports", format!("free: {}", addresses.join(", ")));
    }
    let advice = "stop what listens there (ss -ltnp names it), or set another address in peer_listen, http_listen or \
                  services.….listen";
    DoctorFinding::new_bad(
        "ports",
        format!("cannot listen on {}", taken.join("; ")),
        advice,
        RepairPage::PORT_IN_USE,
    )
}

/// Checks that the data directory is writable, has free space and syncs quickly.
fn check_disk(config: &Config, data: &Path) -> Vec<DoctorFinding> {
    let path = data.display();
    if let Err(why) = ownership::check_data_writable(NodeId(config.node), data) {
        return vec![DoctorFinding::new_bad(
            "disk",
            why.to_string(),
            "or set data to another directory",
            RepairPage::DATA_DIRECTORY,
        )];
    }
    let mut findings = Vec::new();
    match SledDisk::room_in(data) {
        Ok(bytes) => {
            let saw = format!("{path} has room for {}", format_bytes(bytes));
            let needed = ROOM_BYTES_MIN + config.storage.reserve_bytes;
            findings.push(match bytes {
                _ if bytes < needed => DoctorFinding::new_bad(
                    "disk",
                    saw,
                    format!("make room: a node needs {} to begin with", format_bytes(needed)),
                    RepairPage::DATA_DIRECTORY,
                ),
                _ if bytes < config.storage.low_room_bytes => DoctorFinding::new_warning(
                    "disk",
                    saw,
                    "free disk space: the node will warn of low space from the start",
                    RepairPage::DATA_DIRECTORY,
                ),
                _ => DoctorFinding::ok("disk", saw),
            });
        }
        Err(error) => findings.push(DoctorFinding::new_warning(
            "disk",
            error.to_string(),
            "see whether data names a disk",
            RepairPage::DATA_DIRECTORY,
        )),
    }
    if let Ok(Some(inodes)) = SledDisk::inodes_in(data)
        && inodes.room() < INODES_MIN
    {
        let saw = format!("{path} has {} inodes left of {}", inodes.room(), inodes.total);
        findings.push(DoctorFinding::new_warning(
            "disk",
            saw,
            "delete small files: each takes an inode",
            RepairPage::DATA_DIRECTORY,
        ));
    }
    let folder =
        data.ancestors().find(|folder| folder.is_dir()).map_or_else(|| PathBuf::from("."), Path::to_owned);
    findings.push(match measure_syncs(&folder) {
        Ok(times) => check_sync_times(&folder, times),
        Err(error) => DoctorFinding::new_bad(
            "disk",
            format!("{} cannot be written and synced: {error}", folder.display()),
            "see whether the disk is mounted for writing, and what the system's log says of it",
            RepairPage::DATA_DIRECTORY,
        ),
    });
    findings
}

/// Times several syncs in `folder`, fastest first.
fn measure_syncs(folder: &Path) -> io::Result<Vec<Duration>> {
    let mut file: File = tempfile::tempfile_in(folder)?;
    let mut times = Vec::with_capacity(SYNCS);
    for _ in 0..SYNCS {
        let began = Instant::now();
        file.write_all(&[0x66; SYNC_BYTES])?;
        file.sync_data()?;
        times.push(began.elapsed());
    }
    times.sort();
    Ok(times)
}

fn check_sync_times(folder: &Path, times: Vec<Duration>) -> DoctorFinding {
    let (usual, slowest) = (times[times.len() / 2], times[times.len() - 1]);
    let saw = format!(
        "a sync in {} takes {usual:.1?}, the slowest of {} took {slowest:.1?}",
        folder.display(),
        times.len()
    );
    if usual > SYNC_TIME_MAX {
        let advice =
            "every write waits for one on a majority of nodes: a local SSD takes a millisecond or less";
        return DoctorFinding::new_warning("disk", saw, advice, RepairPage::SLOW_DISK);
    }
    DoctorFinding::ok("disk", saw)
}

fn check_open_file_limit(files: usize) -> DoctorFinding {
    let saw = format!("{files} files and sockets may be open");
    match files < FILES_WANTED {
        true => {
            let advice = format!(
                "the node serves fewer connections: raise the hard limit to {FILES_WANTED} (LimitNOFILE=, ulimit -Hn)"
            );
            DoctorFinding::new_warning("files", saw, advice, RepairPage::OPEN_FILES)
        }
        false => DoctorFinding::ok("files", saw),
    }
}

/// Checks the memory limit of the container, machine or configuration; `None` if unknown.
fn check_memory(config: &Config) -> Option<DoctorFinding> {
    let (bytes, whose) = memory_bound(config.memory_bytes_max)?;
    let saw = format!("the node may take {} ({whose})", format_bytes(bytes));
    Some(match bytes < MEMORY_BYTES_MIN {
        true => DoctorFinding::new_warning(
            "memory",
            saw,
            "a node holds its keys in memory and refuses more when they take about half of it: give it 1 GiB or more",
            RepairPage::SMALL_MEMORY,
        ),
        false => DoctorFinding::ok("memory", saw),
    })
}

/// Checks that the TLS files are usable, and that the certificate is acceptable to others and not expiring; `None` without
/// TLS.
fn check_tls_files(config: &Config, own_address: OwnAddressValidity) -> Option<DoctorFinding> {
    match Tls::new(config.tls.mode, config.tls.to_tls_settings()) {
        Ok(tls) if !tls.is_peer() => Some(DoctorFinding::new_warning(
            "certificates",
            "the node's certificate has no name that tls.peer_allowed_hostnames allows",
            "nodes with the same setting refuse this one: add its name there, or make a certificate with one that is there",
            RepairPage::CERTIFICATE_REFUSED,
        )),
        Ok(tls) => {
            let now = SystemClock.now_ms() as f64 / 1e3;
            let (expires, not_before) = (tls.expires()? as f64, tls.not_before()? as f64);
            let lasting = certificate_expiry_finding("the node", expires - now, expires - not_before);
            Some(if expires < now {
                lasting
            } else {
                check_certificate_accepted(config, &tls, own_address).unwrap_or(lasting)
            })
        }
        Err(error) => {
            let advice = "flotilla cert makes an authority, and certificates with their keys";
            Some(DoctorFinding::new_bad(
                "certificates",
                error.to_string(),
                advice,
                RepairPage::CERTIFICATE_REFUSED,
            ))
        }
    }
}

/// Why others would reject the certificate, judged by the node's own authority and addresses.
fn check_certificate_accepted(
    config: &Config,
    tls: &Tls,
    own_address: OwnAddressValidity,
) -> Option<DoctorFinding> {
    if let Some(flaw) = tls.flaw() {
        let advice = "other nodes refuse this one with it, and so does any client that trusts tls.authority";
        return Some(DoctorFinding::new_bad(
            "certificates",
            flaw.to_string(),
            advice,
            RepairPage::CERTIFICATE_REFUSED,
        ));
    }
    let RaftMemberAddresses { peer, http } = config.own_advertised_address();
    let hosts: BTreeSet<&str> =
        [&peer, &http].into_iter().filter_map(|at| Some(split_address(at)?.0)).collect_set();
    let unnamed = tls.unnamed(hosts);
    if unnamed.is_empty() || own_address == OwnAddressValidity::Wrong {
        return None;
    }
    let (file, unnamed) = (config.tls.certificate.display(), unnamed.join(","));
    let saw = format!("{file} is not for {unnamed}, where others look for this node");
    let advice = format!(
        "correct the address if it is mistyped, or make a certificate for it: flotilla cert FOLDER n{}={unnamed}",
        config.node
    );
    Some(DoctorFinding::new_bad("certificates", saw, advice, RepairPage::CERTIFICATE_REFUSED))
}

/// Asks systemd whether the clock is synchronised.
async fn check_clock_sync() -> DoctorFinding {
    let output =
        Command::new("timedatectl").args(["show", "--property=NTPSynchronized", "--value"]).output().await;
    match output.as_ref().map(|output| output.stdout.trim_ascii()) {
        Ok(b"yes") => DoctorFinding::ok("clocks", "the clock is synchronised by NTP"),
        Ok(b"no") => DoctorFinding::new_warning(
            "clocks",
            "nothing sets this machine's clock",
            "install chrony, or enable systemd-timesyncd: schedules and logs go by the clock",
            RepairPage::CLOCKS,
        ),
        Ok(_) | Err(_) => DoctorFinding::ok("clocks", "cannot determine whether the clock is synchronised"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::server::config;
    use rcgen::{CertificateParams, KeyPair};

    /// A port in use is reported, unless the node itself holds it.
    #[test]
    fn taken_ports() {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let address = listener.local_addr().expect("a bound address").to_string();
        let config =
            Config { http_listen: address.clone(), peer_listen: "127.0.0.1:0".into(), ..Config::default() };
        let found = check_ports(&config, None);
        assert!(found.level == FindingSeverity::Bad && found.saw.contains(&address), "{found:?}");
        let status = |id| NodeStatus { id, ..NodeStatus::default() };
        assert_eq!(check_ports(&config, Some(&status(config.node))).level, FindingSeverity::Ok);
        assert_eq!(check_ports(&config, Some(&status(config.node + 1))).level, FindingSeverity::Bad);
        drop(listener);
        assert_eq!(check_ports(&config, None).level, FindingSeverity::Ok);
    }

    /// A missing directory is checked at its parent, and nothing is left there.
    #[test]
    fn the_disk_is_left_as_it_was() {
        let scratch = tempfile::tempdir().expect("a directory");
        let found = check_disk(&Config::default(), &scratch.path().join("a/b"));
        assert!(
            found.len() == 2 && found[1].saw.contains(&scratch.path().display().to_string()),
            "{found:?}"
        );
        assert_eq!(std::fs::read_dir(scratch.path()).expect("readable").count(), 0);
    }

    /// The check warns about a setting that would make peers reject the node's certificate.
    #[test]
    fn a_name_that_is_not_allowed() {
        let folder = tempfile::tempdir().expect("a directory");
        let [certificate, key] = ["n1.pem", "n1-key.pem"].map(|name| folder.path().join(name));
        let own = KeyPair::generate().expect("a key");
        let params = CertificateParams::new(vec!["n1.nodes.test".to_owned()]).expect("a name");
        std::fs::write(&certificate, params.self_signed(&own).expect("signed").pem()).expect("written");
        std::fs::write(&key, own.serialize_pem()).expect("written");
        for (names, level) in
            [("*.nodes.test", FindingSeverity::Ok), ("n2.nodes.test", FindingSeverity::Warning)]
        {
            let authority = certificate.clone();
            let (certificate, key, mode) = (certificate.clone(), key.clone(), ::tls::TlsMode::Required);
            let peer_allowed_hostnames = vec![names.into()];
            let tls = config::TlsConfig { mode, certificate, key, authority, peer_allowed_hostnames };
            let members = "1=n1.nodes.test:1/n1.nodes.test:2".parse().expect("members");
            let config = Config { tls, members, ..Config::default() };
            let found = super::check_tls_files(&config, OwnAddressValidity::Plausible).expect("it encrypts");
            assert_eq!(found.level, level, "{found:?}");
        }
    }

    /// A certificate signed by another authority, or for other hosts, is reported.
    #[test]
    fn certificates_are_tried() {
        let (scratch, other) =
            (tempfile::tempdir().expect("a directory"), tempfile::tempdir().expect("another"));
        let path = |of: &tempfile::TempDir, name: &str| of.path().join(name);
        for folder in [&scratch, &other] {
            let own = KeyPair::generate().expect("a key");
            let named = CertificateParams::new(vec!["10.0.0.1".to_owned()]).expect("a host");
            let certificate = named.self_signed(&own).expect("a certificate");
            std::fs::write(path(folder, "own.pem"), certificate.pem()).expect("written");
            std::fs::write(path(folder, "key.pem"), own.serialize_pem()).expect("written");
        }
        let mut config = Config::default();
        config.tls.mode = tls::TlsMode::Required;
        config.tls.certificate = path(&scratch, "own.pem");
        config.tls.key = path(&scratch, "key.pem");
        config.tls.authority = path(&scratch, "own.pem");
        config.members = "1=10.0.0.1:1/db1:2".parse().expect("members");
        let found = check_tls_files(&config, OwnAddressValidity::Plausible).expect("it encrypts");
        assert!(found.level == FindingSeverity::Bad && found.saw.contains(" is not for db1,"), "{found:?}");
        assert_eq!(
            check_tls_files(&config, OwnAddressValidity::Wrong).expect("it encrypts").level,
            FindingSeverity::Ok
        );
        config.members = "1=10.0.0.1:1/10.0.0.1:2".parse().expect("members");
        assert_eq!(
            check_tls_files(&config, OwnAddressValidity::Plausible).expect("it encrypts").level,
            FindingSeverity::Ok
        );
        config.tls.authority = path(&other, "own.pem");
        let found = check_tls_files(&config, OwnAddressValidity::Plausible).expect("it encrypts");
        assert!(found.level == FindingSeverity::Bad && found.saw.contains("no CA in"), "{found:?}");
    }

    /// The check reports a missing or invalid first-token file before the node rejects it.
    #[test]
    fn the_token_file_is_read() {
        let folder = tempfile::tempdir().expect("a directory");
        let mut config = Config { data: folder.path().join("data"), ..Config::default() };
        assert_eq!(check_token_file(&config), None);
        config.access.first_token_file = folder.path().join("first-token");
        let level = || check_token_file(&config).expect("a file is named").level;
        assert_eq!(level(), FindingSeverity::Bad);
        let token = kvserver::fresh_token("first");
        for (text, expected) in [("nonsense", FindingSeverity::Bad), (&*token.reveal(), FindingSeverity::Ok)]
        {
            std::fs::write(&config.access.first_token_file, text).expect("written");
            assert_eq!(level(), expected);
        }
    }

    /// Slow syncs, little memory and a low open-file limit are reported.
    #[test]
    fn judgements() {
        let level = |ms| check_sync_times(Path::new("/"), vec![Duration::from_millis(ms); 3]).level;
        assert_eq!((level(1), level(30)), (FindingSeverity::Ok, FindingSeverity::Warning));
        let small = Config { memory_bytes_max: 64 << 20, ..Config::default() };
        let found = check_memory(&small).expect("Linux tells");
        assert!(
            found.level == FindingSeverity::Warning
                && found.saw == "the node may take 64.0 MiB (memory_bytes_max)",
            "{found:?}"
        );
        assert_eq!(
            (check_open_file_limit(256).level, check_open_file_limit(1 << 20).level),
            (FindingSeverity::Warning, FindingSeverity::Ok)
        );
    }
}
