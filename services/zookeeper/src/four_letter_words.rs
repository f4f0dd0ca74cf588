//! The commands that monitors send in place of a handshake. The line `auth TOKEN` may come first.
//!
//! Monitors parse the answers with regular expressions, so they have ZooKeeper's layout. A figure without a meaning here is left out.

mod ensemble;
mod listings;
mod server_report;

use crate::endpoint::ZooKeeperEndpoint;
use crate::settings::{PUBLIC_WORDS, PublicFourLetterWords, WORDS};
use access::TokenMode;
use server_report::{VERSION, ZooKeeperServerReport, version_line};
use service_host::{Caller, Connection, ConnectionAuth, Failure, PermissionTarget, Right};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

/// Monitors look for this text.
const NOT_SERVING: &str = "This ZooKeeper instance is not currently serving requests\n";

/// What a listing holds at a time: one page, as read and as text.
const LISTING_BYTES: usize = 1 << 20;

pub(crate) async fn answer(
    endpoint: &ZooKeeperEndpoint,
    mut connection: Connection,
    mut word: Vec<u8>,
) -> Result<(), Failure> {
    let auth = connection.pass();
    if word == b"auth" {
        let token = connection.line().await?.unwrap_or_default();
        if let Err(error) = auth.show(token.trim()) {
            return Ok(connection.write_all(format!("{}\n", error.message).as_bytes()).await?);
        }
        connection.read_exact(&mut word).await?;
    }
    let word = word.escape_ascii().to_string();
    let text = match check_access(endpoint, &auth, &word) {
        Ok(()) => execute(endpoint, &word, &mut connection).await.unwrap_or_else(|error| {
            tracing::debug!(%error, %word, "the ZooKeeper endpoint cannot answer a monitor");
            NOT_SERVING.into()
        }),
        Err(reason) => {
            // aiozk reads the version here before it connects, and `envi` tells it to anyone.
            let version = if word == "srvr" { version_line() } else { String::new() };
            format!("{version}{word} is not executed because {reason}.\n")
        }
    };
    connection.write_all(text.as_bytes()).await?;
    Ok(connection.flush().await?)
}

fn check_access(endpoint: &ZooKeeperEndpoint, auth: &ConnectionAuth, word: &str) -> Result<(), &'static str> {
    // A public port admits clients as anybody, but ACLs still apply to them.
    let is_trusted = auth.authenticator().mode() != TokenMode::Required || auth.caller() != Caller::Anybody;
    let may =
        |right, service| is_trusted && auth.caller().may(right, PermissionTarget::Service(service)).is_ok();
    match word {
        "ruok" | "isro" | "envi" => Ok(()),
        _ if !WORDS.contains(&word) => Err("it is not in the whitelist"),
        _ if endpoint.host.custom_setting::<PublicFourLetterWords>(&PUBLIC_WORDS).contains(word) => Ok(()),
        _ if !auth.is_good() => Err(
            "it needs a token: send the line `auth TOKEN` first, or add it to services.zookeeper.public_words",
        ),
        "dump" | "wchc" | "wchp" if !may(Right::Read, "trees") => {
            Err("it shows paths that ACLs hide, so its token needs the service `trees` too")
        }
        "crst" | "srst" if !may(Right::Write, "zookeeper") => Err("its token needs the role `write`"),
        _ => Ok(()),
    }
}

/// Sends the word's listing, if it has one, and returns the rest of the answer.
async fn execute(
    endpoint: &ZooKeeperEndpoint,
    word: &str,
    output: &mut Connection,
) -> Result<String, Failure> {
    let account = endpoint.response_memory.with_holder(output.holder());
    let _memory = match word {
        "dump" | "wchc" | "wchp" => account.reserve_capped(LISTING_BYTES..=LISTING_BYTES).await?,
        _ => account.empty(),
    };
    Ok(match word {
        "ruok" => "imok".into(),
        "isro" => "rw".into(),
        "envi" => format!("Environment:\nzookeeper.version={VERSION}\n"),
        "conf" => server_report::format_configuration(endpoint, output.local()?, output.is_secure()),
        "mntr" => ZooKeeperServerReport::gather(endpoint).await?.format_metrics(endpoint).await?,
        "srvr" => {
            let summary = ZooKeeperServerReport::gather(endpoint).await?.format_summary();
            format!("{}{summary}", version_line())
        }
        "stat" => {
            let summary = ZooKeeperServerReport::gather(endpoint).await?.format_summary();
            output.write_all(format!("{}Clients:\n", version_line()).as_bytes()).await?;
            listings::send_connections(endpoint, None, output).await?;
            format!("\n{summary}")
        }
        "cons" => {
            let now_ms = endpoint.host.cluster_time().await?.agreed_unix_ms();
            listings::send_connections(endpoint, Some(now_ms), output).await.map(|()| "\n".to_owned())?
        }
        "dump" => listings::send_dump(endpoint, output).await.map(|()| String::new())?,
        "wchc" => listings::send_watches_by_session(endpoint, output).await.map(|()| "\n".to_owned())?,
        "wchp" => listings::send_watches_by_path(endpoint, output).await.map(|()| "\n".to_owned())?,
        "wchs" => {
            let [connections, paths, watches] = endpoint.hub.state.lock().table.totals();
            format!("{connections} connections watching {paths} paths\nTotal watches:{watches}\n")
        }
        "crst" => {
            endpoint.statistics.connections.reset_each();
            "Connection stats reset.\n".into()
        }
        "srst" => {
            endpoint.statistics.reset();
            "Server stats reset.\n".into()
        }
        _ => unreachable!("an unknown word is refused"),
    })
}
