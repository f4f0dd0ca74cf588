//! Reads the Redis that is imported.

use super::connection::RedisServer;
use bytes::Bytes;
use redis::{Cmd, Connection, FromRedisValue, RedisResult, Value, cmd, from_redis_value, pipe};
use service_cli::Failure;
use std::collections::HashMap;
use std::time::Duration;
use tokio::time::Instant;

/// The source holds about so many payloads at once.
const SCAN_COUNT: usize = 100;

pub(super) struct ImportSource {
    server: RedisServer,
    connection: Connection,
}

/// From `INFO`.
pub(super) struct SourceDescription {
    /// Those with keys.
    pub(super) databases: Vec<u16>,
    pub(super) is_cluster_node: bool,
    /// Changes with every write and save.
    pub(super) write_marker: [Option<String>; 2],
}

pub(super) struct DumpedKey {
    pub(super) name: Bytes,
    pub(super) payload: Bytes,
    /// As of `requested_at`. A duration does not depend on the clocks of the two sides agreeing.
    ttl: Option<Duration>,
    requested_at: Instant,
}

impl DumpedKey {
    /// Never 0, which to `RESTORE` means no TTL.
    pub(super) fn remaining_ms(&self) -> Option<u64> {
        Some(self.ttl?.saturating_sub(self.requested_at.elapsed()).as_millis().max(1) as u64)
    }
}

impl ImportSource {
    pub(super) fn connect(server: RedisServer, timeout: Duration) -> Result<Self, Failure> {
        Ok(Self { connection: server.open(timeout)?, server })
    }

    fn query<T: FromRedisValue>(&mut self, command: &Cmd) -> Result<T, Failure> {
        command.query(&mut self.connection).map_err(|error| self.server.failure(&error))
    }

    pub(super) fn describe(&mut self) -> Result<SourceDescription, Failure> {
        let info: String = self.query(&cmd("INFO"))?;
        let fields = || info.lines().filter_map(|line| line.split_once(':'));
        let field = |wanted| fields().find_map(|(name, value)| (name == wanted).then_some(value));
        if !info.contains("# Keyspace")
            || field("loading") == Some("1")
            || field("master_link_status") == Some("down")
        {
            return Err(Failure::Failed(
                "the source is a Sentinel, is loading its data, or has lost its primary".into(),
            ));
        }
        Ok(SourceDescription {
            databases: fields().filter_map(|(name, _)| name.strip_prefix("db")?.parse().ok()).collect(),
            is_cluster_node: field("cluster_enabled") == Some("1"),
            write_marker: ["rdb_changes_since_last_save", "rdb_last_save_time"]
                .map(|name| field(name).map(str::to_owned)),
        })
    }

    /// Passes each key to `take`; rarely twice, if the source changes.
    pub(super) fn dump_keys(
        &mut self,
        db: u16,
        pattern: &str,
        mut take: impl FnMut(DumpedKey) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        self.query::<()>(cmd("SELECT").arg(db))?;
        let mut next = Some(0);
        while let Some(cursor) = next {
            let (cursor, names): (u64, Vec<Vec<u8>>) =
                self.query(cmd("SCAN").arg((cursor, "MATCH", pattern, "COUNT", SCAN_COUNT)))?;
            next = (cursor != 0).then_some(cursor);
            self.dump(names)
                .map_err(|error| self.server.failure(&error))?
                .into_iter()
                .try_for_each(&mut take)?;
        }
        Ok(())
    }

    /// A transaction makes a value and its TTL fit together. Each key has its own, as Redis Cluster requires.
    fn dump(&mut self, names: Vec<Vec<u8>>) -> RedisResult<Vec<DumpedKey>> {
        if names.is_empty() {
            return Ok(Vec::new());
        }
        let (mut request, requested_at, mut keys) = (pipe(), Instant::now(), Vec::new());
        for name in &names {
            request.cmd("MULTI").cmd("PTTL").arg(name).cmd("DUMP").arg(name).cmd("EXEC");
        }
        self.connection.send_packed_command(&request.get_packed_pipeline())?;
        for name in names {
            let fourth_reply =
                (0..4).try_fold(Value::Nil, |_, _| self.connection.recv_response()?.extract_error())?;
            if let (ttl_ms @ -1.., Some(payload)) = from_redis_value::<(i64, Option<Vec<u8>>)>(fourth_reply)?
            {
                let ttl = u64::try_from(ttl_ms).ok().map(Duration::from_millis);
                keys.push(DumpedKey { name: name.into(), payload: payload.into(), ttl, requested_at });
            }
        }
        Ok(keys)
    }

    /// The name and code of each function library. Redis has them from 7.0.
    pub(super) fn libraries(&mut self) -> Result<Vec<(String, Vec<u8>)>, Failure> {
        match list_libraries(&mut self.connection, "*") {
            Err(error) if error.detail().is_some_and(|detail| detail.starts_with("unknown command")) => {
                Ok(Vec::new())
            }
            result => result.map_err(|error| self.server.failure(&error)),
        }
    }
}

/// The name and code of each library whose name matches `pattern`.
pub(super) fn list_libraries(
    connection: &mut Connection,
    pattern: &str,
) -> RedisResult<Vec<(String, Vec<u8>)>> {
    let parse = |mut library: HashMap<String, Value>| {
        let mut field = |name| library.remove(name).unwrap_or(Value::Nil);
        Ok((from_redis_value(field("library_name"))?, from_redis_value(field("library_code"))?))
    };
    let listed: Vec<_> =
        cmd("FUNCTION").arg(("LIST", "LIBRARYNAME", pattern, "WITHCODE")).query(connection)?;
    listed.into_iter().map(parse).collect()
}
