//! Writes imported keys to the cluster. Every step replaces whole keys, so it can be repeated after an unknown outcome. A key
//! keeps its old value until the cluster has accepted all of the new one.

use super::connection::{RedisConnection, RedisServer};
use super::error::{RedisError, RedisResult};
use super::resp::{check_reply, encode_command, map_field, to_count, to_text};
use super::source::{DumpedKey, list_libraries};
use crate::request::MESSAGE_BYTES_DEFAULT;
use bytes::Bytes;
use service_cli::Failure;
use service_cli::output::write_stderr;
use service_keyspace::{CommandError, Reply, VALUE_BYTES_MAX, dump_to_commands};
use std::ops::RangeInclusive;
use std::time::Duration;
use tokio::time::Instant;

/// A pipeline's replies must fit the sockets' buffers, because they are read after it is sent.
const PIPELINE_COMMANDS: usize = 256;

/// A larger payload is decoded here and written in steps, so that its size does not depend on a node's memory for requests.
const RESTORE_BYTES_MAX: usize = 64 << 10;

/// The least TTL of a key while it is written in steps, in ms. If it expired among them, the later ones would create it anew.
const STEP_TTL_MS_MIN: u64 = 3_600_000;

/// A node closes the connection for a much longer command, which would look like an outage.
const COMMAND_BYTES_MAX: usize = VALUE_BYTES_MAX + MESSAGE_BYTES_DEFAULT / 2;

const RETRY_INTERVAL: Duration = Duration::from_millis(500);

pub(super) struct ImportTarget {
    server: RedisServer,
    timeout: Duration,
    connection: RedisConnection,
    db: u16,
    batch: Vec<DumpedKey>,
    /// How many were copied, and how many of both were not.
    pub(super) keys: u64,
    pub(super) libraries: u64,
    pub(super) refused: u64,
}

impl ImportTarget {
    pub(super) fn connect(server: RedisServer, timeout: Duration) -> Result<Self, Failure> {
        let connection = server.open(timeout)?;
        Ok(Self { server, timeout, connection, db: 0, batch: Vec::new(), keys: 0, libraries: 0, refused: 0 })
    }

    pub(super) fn select(&mut self, db: u16) -> Result<(), Failure> {
        self.db = db;
        self.retry(|connection| connection.select(db))
    }

    pub(super) fn has_keys(&mut self, db: u16) -> Result<bool, Failure> {
        self.select(db)?;
        Ok(self.retry(|connection| connection.query(&[b"RANDOMKEY"]))? != Reply::Nothing)
    }

    /// How many keys the node has evicted from any database; `None` if the selected one never evicts.
    pub(super) fn evicted_keys(&mut self) -> Result<Option<u64>, Failure> {
        self.retry(|connection| {
            let config = connection.query(&[b"CONFIG", b"GET", b"maxmemory-policy"])?;
            let policy = to_text(map_field(&config, "maxmemory-policy")?)?;
            let info = to_text(&connection.query(&[b"INFO", b"stats"])?)?;
            let evicted = info.lines().find_map(|line| line.strip_prefix("evicted_keys:")?.parse().ok());
            Ok(evicted.filter(|_| policy != "noeviction"))
        })
    }

    /// A small key is written by the next [`Self::flush`] at the latest.
    pub(super) fn write(&mut self, key: DumpedKey) -> Result<(), Failure> {
        if key.payload.len() > RESTORE_BYTES_MAX {
            self.flush()?;
            let refusal = self.write_large(&key)?;
            return self.count_key(&key, refusal);
        }
        self.batch.push(key);
        if self.batch.len() < PIPELINE_COMMANDS { Ok(()) } else { self.flush() }
    }

    pub(super) fn flush(&mut self) -> Result<(), Failure> {
        if self.batch.is_empty() {
            return Ok(());
        }
        let batch = std::mem::take(&mut self.batch);
        let refusals = self.restore(&batch)?;
        batch.iter().zip(refusals).try_for_each(|(key, refusal)| self.count_key(key, refusal))
    }

    /// Replaces each key atomically. Returns why each was refused, if it was.
    fn restore(&mut self, keys: &[DumpedKey]) -> Result<Vec<Option<String>>, Failure> {
        let restore = |key: &DumpedKey| {
            let ttl_ms = key.remaining_ms().unwrap_or(0).to_string();
            encode_command(&[b"RESTORE", &key.name, ttl_ms.as_bytes(), &key.payload, b"REPLACE"])
        };
        self.retry(|connection| run_pipeline(connection, &Vec::from_iter(keys.iter().map(restore))))
    }

    /// Returns why the key was refused, if it was.
    fn write_large(&mut self, key: &DumpedKey) -> Result<Option<String>, Failure> {
        if self.retry(|connection| to_count(&connection.query(&[b"EXISTS", &key.name])?))? == 0 {
            return self.write_in_steps(key, is_transient);
        }
        if key.payload.len() <= VALUE_BYTES_MAX
            && self.restore(std::slice::from_ref(key))?.iter().all(Option::is_none)
        {
            return Ok(None);
        }
        // The value may only be too large for one command, and then also for `RENAME`. A trial shows whether its steps succeed.
        let name = format!("flotilla-import:{:016x}", rand::random::<u64>());
        let trial = key.copy_as(name.into(), Duration::from_millis(STEP_TTL_MS_MIN));
        if let Some(refusal) = self.write_in_steps(&trial, is_transient)? {
            return Ok(Some(refusal));
        }
        self.retry(|connection| connection.execute(&[b"DEL", &trial.name]))?;
        // There is room again once the cluster has freed the trial's items.
        self.write_in_steps(key, |error| is_transient(error) || is_full(error))
    }

    /// Deletes the key and builds it anew. If that is refused, it leaves no key and returns why.
    fn write_in_steps(
        &mut self,
        key: &DumpedKey,
        is_retried: fn(&RedisError) -> bool,
    ) -> Result<Option<String>, Failure> {
        let commands = match dump_to_commands(&key.name, &key.payload) {
            Ok(commands) => commands,
            Err(CommandError::Rejected(why) | CommandError::LimitExceeded(why)) => {
                return Ok(Some(why.into()));
            }
            Err(CommandError::MissingData) => unreachable!("decoding reads no key"),
        };
        if commands.iter().any(|words| words.iter().map(Bytes::len).sum::<usize>() > COMMAND_BYTES_MAX) {
            return Ok(Some("it has a value above 16 MiB".into()));
        }
        self.retry_if(is_retried, |connection| {
            connection.execute(&[b"DEL", &key.name])?;
            let rebuilt = rebuild_key(connection, key, &commands);
            if rebuilt.as_ref().map_or_else(is_full, Option::is_some) {
                connection.execute(&[b"DEL", &key.name])?;
            }
            rebuilt
        })
    }

    pub(super) fn load_library(&mut self, name: &str, code: &[u8], replaces: bool) -> Result<(), Failure> {
        let load: &[&[u8]] =
            if replaces { &[b"FUNCTION", b"LOAD", b"REPLACE", code] } else { &[b"FUNCTION", b"LOAD", code] };
        let refusal = self.retry(|connection| {
            // As after the import of another database.
            if list_libraries(connection, name)?.iter().any(|(_, loaded)| loaded == code) {
                return Ok(None);
            }
            Ok(run_pipeline(connection, &[encode_command(load)])?.pop().flatten())
        })?;
        self.libraries += u64::from(refusal.is_none());
        refusal.map_or(Ok(()), |why| self.report_refusal(&format!("library {name}"), &why))
    }

    fn count_key(&mut self, key: &DumpedKey, refusal: Option<String>) -> Result<(), Failure> {
        self.keys += u64::from(refusal.is_none());
        refusal.map_or(Ok(()), |why| {
            self.report_refusal(&format!("key {} of database {}", key.name.escape_ascii(), self.db), &why)
        })
    }

    fn report_refusal(&mut self, what: &str, why: &str) -> Result<(), Failure> {
        self.refused += 1;
        Ok(write_stderr(&format!("{what} was not copied: {why}\n"))?)
    }

    /// Repeats `step` on a new connection while the cluster is unavailable.
    fn retry<T>(&mut self, step: impl Fn(&mut RedisConnection) -> RedisResult<T>) -> Result<T, Failure> {
        self.retry_if(is_transient, step)
    }

    fn retry_if<T>(
        &mut self,
        is_retried: fn(&RedisError) -> bool,
        step: impl Fn(&mut RedisConnection) -> RedisResult<T>,
    ) -> Result<T, Failure> {
        let (mut result, first_failure) = (step(&mut self.connection), Instant::now());
        while result.as_ref().is_err_and(is_retried) && first_failure.elapsed() < self.timeout {
            tokio::runtime::Handle::current().block_on(tokio::time::sleep(RETRY_INTERVAL));
            result = self.server.connect(self.timeout).and_then(|connection| {
                self.connection = connection;
                self.connection.select(self.db)?;
                step(&mut self.connection)
            });
        }
        result.map_err(|error| self.server.failure(&error))
    }
}

/// Returns why the key is incomplete, if it is. The first item gets a TTL, so that an interrupted import's key expires too.
fn rebuild_key(
    connection: &mut RedisConnection,
    key: &DumpedKey,
    commands: &[Vec<Bytes>],
) -> RedisResult<Option<String>> {
    let (first, rest) = commands.split_at(1);
    for part in [first].into_iter().chain(rest.chunks(PIPELINE_COMMANDS)) {
        let to_command =
            |words: &Vec<Bytes>| encode_command(&Vec::from_iter(words.iter().map(|word| &word[..])));
        let pipeline = Vec::from_iter(part.iter().map(to_command));
        if let Some(refusal) = run_pipeline(connection, &pipeline)?.into_iter().flatten().next() {
            return Ok(Some(refusal));
        }
        set_ttl(connection, key, STEP_TTL_MS_MIN)?;
    }
    if let Some((length_command, expected)) = expected_length(commands)
        && !expected.contains(&to_count(&connection.query(&[length_command.as_bytes(), &key.name])?)?)
    {
        return Ok(Some("it was evicted or changed while it was written".into()));
    }
    set_ttl(connection, key, 0).map(|()| None)
}

/// Gives a key what is left of its TTL, if it has one, but at least `ms_min`.
fn set_ttl(connection: &mut RedisConnection, key: &DumpedKey, ms_min: u64) -> RedisResult<()> {
    let Some(ms) = key.remaining_ms() else { return Ok(()) };
    connection.execute(&[b"PEXPIRE", &key.name, ms.max(ms_min).to_string().as_bytes()])
}

/// The command that counts the items which `commands` leave, and its possible replies. `None` for a string, which takes one step.
fn expected_length(commands: &[Vec<Bytes>]) -> Option<(&'static str, RangeInclusive<usize>)> {
    let named = |name: &'static str| commands.iter().filter(move |words| words[0] == name);
    let arguments = |name| named(name).map(|words| words.len() - 2).sum::<usize>();
    let (command, length) = match &commands[0][0][..] {
        b"RPUSH" => ("LLEN", arguments("RPUSH")),
        b"SADD" => ("SCARD", arguments("SADD")),
        b"ZADD" => ("ZCARD", arguments("ZADD") / 2),
        b"HSET" => ("HLEN", arguments("HSET") / 2),
        _ => ("XLEN", str::from_utf8(named("XTRIM").next()?.last()?).ok()?.parse().ok()?),
    };
    Some((command, length - named("HPEXPIREAT").count()..=length))
}

/// Not a timeout: a node that only hangs would later run the commands that it holds, amid their repetition.
fn is_transient(error: &RedisError) -> bool {
    match error {
        RedisError::Io(_) => true,
        RedisError::Server { code, .. } => {
            matches!(code.as_str(), "TRYAGAIN" | "CLUSTERDOWN" | "UNCERTAIN" | "BUSY" | "LOADING")
        }
        RedisError::Timeout
        | RedisError::Handshake(_)
        | RedisError::PasswordRejected(_)
        | RedisError::Protocol(_) => false,
    }
}

fn is_full(error: &RedisError) -> bool {
    matches!(error, RedisError::Server { code, .. } if code == "OOM")
}

/// Why each command was refused, if it was. An error that is not the command's own fails the pipeline, once all have ended.
fn run_pipeline(connection: &mut RedisConnection, commands: &[Vec<u8>]) -> RedisResult<Vec<Option<String>>> {
    connection.send(commands)?;
    let replies = commands.iter().map(|_| connection.receive()).collect::<RedisResult<Vec<_>>>()?;
    let refusal = |reply| match check_reply(reply) {
        Err(RedisError::Server { code, detail }) if code == "ERR" => Ok(Some(detail)),
        result => result.map(|()| None),
    };
    replies.iter().map(refusal).collect()
}
