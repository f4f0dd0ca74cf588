//! The answers that grow with connections, sessions and watches. Each is sent page by page, so it is not of one moment.

use crate::census::{ephemeral_owner, read_sessions};
use crate::endpoint::ZooKeeperEndpoint;
use crate::listing::ephemeral_path;
use crate::session_clients::{SESSIONS_PER_SURVEY, SessionClientLocator};
use crate::statistics::{ConnectionStatistics, SessionActivity, TrafficCounts};
use service_cli::escape::escape_line;
use service_host::{Connection, Failure};
use tokio::io::AsyncWriteExt;
use tokio::time::Instant;

/// The watch table is locked for about so much text at a time.
const WATCH_PAGE_BYTES: usize = 16 << 10;

/// With the Unix time, the lines are those of `cons`; without it, the short ones of `stat`.
pub(super) async fn send_connections(
    endpoint: &ZooKeeperEndpoint,
    now_ms: Option<u64>,
    output: &mut Connection,
) -> Result<(), Failure> {
    let started = endpoint.statistics.started;
    let started_ms = now_ms.map(|now_ms| now_ms.saturating_sub(started.elapsed().as_millis() as u64));
    let format = |connection: &ConnectionStatistics| {
        let TrafficCounts { received, sent, queued, .. } = connection.counts();
        let details = started_ms.and_then(|started_ms| format_session(connection, started, started_ms));
        format!(
            " /{}[1](queued={queued},recved={received},sent={sent}{})\n",
            connection.peer,
            details.unwrap_or_default()
        )
    };
    send_each_connection(endpoint, &format, output).await
}

/// zk-shell takes the connections at the end for this server's. So the clients of all nodes stand beside their sessions instead.
pub(super) async fn send_dump(endpoint: &ZooKeeperEndpoint, output: &mut Connection) -> Result<(), Failure> {
    let (state, tree) = (endpoint.open_tree().await?, &endpoint.stale_tree);
    let owners = endpoint.census.ephemerals(tree, &state).await?.owners;
    let mut locator = SessionClientLocator::new(&endpoint.host).await?;
    let (mut text, mut next) =
        (format!("SessionTracker dump:\nGlobal Sessions({}):\n", state.leases), Some(0));
    while let Some(first) = next {
        let mut sessions = read_sessions(tree, first, SESSIONS_PER_SURVEY + 1).await?;
        next = sessions.get(SESSIONS_PER_SURVEY).map(|session| session.id);
        sessions.truncate(SESSIONS_PER_SURVEY);
        let ids = Vec::from_iter(sessions.iter().map(|session| session.id));
        let clients = locator.locate(&ids).await;
        for (session, client) in sessions.iter().zip(clients) {
            text += &format!("{:#x}\t{}ms", session.id, session.timeout_ms);
            text.extend(client.map(|it| format!("\t/{}\tnode {}\t{}", it.address, it.node, it.identity)));
            text.push('\n');
        }
        send_page(&mut text, output).await?;
    }
    text.extend(locator.warnings.iter().map(|warning| format!("{warning}\n")));
    text += &format!("ephemeral nodes dump:\nSessions with Ephemerals ({owners}):\n");
    let (mut scan, mut last_owner) = (tree.scan_leased_keys(), None);
    while let Some(page) = scan.next_page().await? {
        for (lease, key) in page {
            let Some((owner, path)) = ephemeral_owner(lease, &key).zip(ephemeral_path(&key, "")) else {
                continue;
            };
            if last_owner.replace(owner) != Some(owner) {
                text += &format!("{owner:#x}:\n");
            }
            text += &format!("\t{}\n", escape_line(path));
        }
        send_page(&mut text, output).await?;
    }
    text += "Connections dump:\n";
    send_page(&mut text, output).await?;
    let format = |it: &ConnectionStatistics| {
        format!("\tip: /{} sessionId: {:#x}\n", it.peer, it.activity.lock().session)
    };
    send_each_connection(endpoint, &format, output).await
}

pub(super) async fn send_watches_by_path(
    endpoint: &ZooKeeperEndpoint,
    output: &mut Connection,
) -> Result<(), Failure> {
    let (mut text, mut next) = (String::new(), Some(0));
    while let Some(first) = next {
        next = endpoint.hub.state.lock().table.visit_paths(first, &mut |path, sessions| {
            text += &format!("{}\n", escape_line(path));
            text.extend(sessions.iter().map(|session| format!("\t{session:#x}\n")));
            text.len() < WATCH_PAGE_BYTES
        });
        send_page(&mut text, output).await?;
    }
    Ok(())
}

pub(super) async fn send_watches_by_session(
    endpoint: &ZooKeeperEndpoint,
    output: &mut Connection,
) -> Result<(), Failure> {
    let (mut text, mut next, mut last_session) = (String::new(), Some((0, 0)), None);
    while let Some(first) = next {
        next = endpoint.hub.state.lock().table.visit_watches(first, &mut |session, path| {
            if last_session.replace(session) != Some(session) {
                text += &format!("{session:#x}\n");
            }
            text += &format!("\t{}\n", escape_line(path));
            text.len() < WATCH_PAGE_BYTES
        });
        send_page(&mut text, output).await?;
    }
    Ok(())
}

async fn send_each_connection(
    endpoint: &ZooKeeperEndpoint,
    format: &(dyn Fn(&ConnectionStatistics) -> String + Sync),
    output: &mut Connection,
) -> Result<(), Failure> {
    let mut next = Some(0);
    while let Some(first) = next {
        let mut text = String::new();
        next =
            endpoint.statistics.connections.visit_page(first, &mut |connection| text += &format(connection));
        send_page(&mut text, output).await?;
    }
    Ok(())
}

async fn send_page(text: &mut String, output: &mut Connection) -> Result<(), Failure> {
    output.write_all(text.as_bytes()).await?;
    text.clear();
    tokio::task::yield_now().await;
    Ok(())
}

/// `started_ms` is the Unix time of `started`.
fn format_session(connection: &ConnectionStatistics, started: Instant, started_ms: u64) -> Option<String> {
    let unix_ms = |at: Instant| started_ms + (at - started).as_millis() as u64;
    let SessionActivity { session, timeout_ms, last_reply, last_xid, latency, .. } =
        *connection.activity.lock();
    (session != 0).then(|| {
        format!(
            ",sid={session:#x},lop={},est={},to={timeout_ms},lcxid={last_xid:#x},lzxid={:#x},lresp={},llat={},minlat={},avglat={:.0},maxlat={}",
            last_reply.map_or("SESS", |it| abbreviate(it.opcode)),
            unix_ms(connection.established),
            last_reply.map_or(u64::MAX, |it| it.zxid),
            last_reply.map_or(0, |it| unix_ms(it.at)),
            latency.last.as_millis(),
            latency.min.unwrap_or_default().as_millis(),
            latency.mean_ms(),
            latency.max.as_millis(),
        )
    })
}

/// ZooKeeper's short name for an opcode.
fn abbreviate(opcode: i32) -> &'static str {
    match opcode {
        1 | 15 | 19 | 21 => "CREA",
        2 => "DELE",
        3 => "EXIS",
        4 => "GETD",
        5 => "SETD",
        6 => "GETA",
        7 => "SETA",
        8 | 12 => "GETC",
        9 => "SYNC",
        11 => "PING",
        14 => "MULT",
        17 => "CHKW",
        18 => "REMW",
        22 => "MLTR",
        101 | 105 => "SETW",
        103 => "GETE",
        104 => "GETACN",
        106 => "ADDW",
        107 => "HOMI",
        _ => "NA",
    }
}
