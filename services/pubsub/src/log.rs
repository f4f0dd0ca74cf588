//! The log of a persistent topic: a Redis stream whose ids are `0-1`, `0-2` and so on. Retention removes only its oldest entries.

use bytes::Bytes;
use service_host::Problem;
use service_redis::{InProcessRedisClient, Reply, build_command, reply_to_problem};

/// An entry of a log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct TopicLogEntry {
    pub(crate) number: u64,
    pub(crate) payload: Bytes,
    pub(crate) reply: Bytes,
    /// The wall time of its publication (field `t`). Nodes of the previous release judge its age by this.
    pub(crate) wall_ms: u64,
    /// The cluster time of its publication (field `c`); `None` if a node of the previous release stored it.
    pub(crate) cluster_ms: Option<u64>,
}

/// Which messages a log holds at one moment.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct TopicLogBounds {
    /// Retention has removed the messages up to this number; `removed <= last`.
    pub(crate) removed: u64,
    /// The number of the last message ever published.
    pub(crate) last: u64,
}

/// The key of a topic's log.
pub(crate) fn log_key(topic: &str) -> String {
    format!("log:{{{topic}}}")
}

/// The key that counts the size of a topic's messages.
pub(crate) fn byte_count_key(topic: &str) -> String {
    format!("bytes:{{{topic}}}")
}

/// A message's size for retention, in bytes.
pub(crate) fn message_size(payload: &[u8]) -> u64 {
    payload.len() as u64 + 100
}

/// The stream id of a message.
pub(crate) fn format_stream_id(number: u64) -> String {
    format!("0-{number}")
}

/// The number in an entry's id.
pub(crate) fn parse_message_number(id: &[u8]) -> Option<u64> {
    parse_integer(id.strip_prefix(b"0-")?)
}

/// The command that reads at most `count` entries after a number.
pub(crate) fn xrange_after_command(topic: &str, number: u64, count: usize) -> Vec<Bytes> {
    let (from, count) = (format_stream_id(number.saturating_add(1)), count.to_string());
    build_command(&[b"xrange", log_key(topic).as_bytes(), from.as_bytes(), b"+", b"COUNT", count.as_bytes()])
}

/// Parses the entries in a command's reply.
pub(crate) fn parse_entries(reply: Reply) -> Result<Vec<TopicLogEntry>, Problem> {
    let rows = match reply {
        Reply::Array(rows) => rows,
        Reply::NoArray | Reply::Nothing => Vec::new(),
        other => return Err(reply_to_problem(&other)),
    };
    let entry = |row: Reply| {
        let Reply::Array(parts) = row else { return None };
        let [Reply::Bulk(id), Reply::Array(fields)] = parts.as_slice() else { return None };
        let mut entry = TopicLogEntry { number: parse_message_number(id)?, ..TopicLogEntry::default() };
        for pair in fields.chunks(2) {
            let [Reply::Bulk(name), Reply::Bulk(value)] = pair else { continue };
            match &name[..] {
                b"p" => entry.payload = value.clone(),
                b"r" => entry.reply = value.clone(),
                b"t" => entry.wall_ms = parse_integer(value)?,
                b"c" => entry.cluster_ms = parse_integer(value),
                _ => {}
            }
        }
        Some(entry)
    };
    Ok(rows.into_iter().filter_map(entry).collect())
}

/// The count in a reply: an integer, a decimal string, or a stream id.
pub(crate) fn parse_count(reply: &Reply) -> Option<u64> {
    match reply {
        Reply::Integer(count) => u64::try_from(*count).ok(),
        Reply::Bulk(text) => parse_integer(text).or_else(|| parse_message_number(text)),
        _ => None,
    }
}

/// A field of a reply to `XINFO`.
pub(crate) fn find_info_field<'r>(info: &'r Reply, name: &str) -> Option<&'r Reply> {
    let Reply::Map(pairs) = info else { return None };
    pairs.iter().find(|(key, _)| matches!(key, Reply::Bulk(key) if key == name)).map(|(_, value)| value)
}

/// Executes commands atomically, and fails if one of them does.
pub(crate) async fn execute_atomically(
    data: &InProcessRedisClient,
    commands: Vec<Vec<Bytes>>,
) -> Result<Vec<Reply>, Problem> {
    let replies = data.together(commands, None).await.expect("commands without a condition are executed");
    match replies.iter().find(|reply| matches!(reply, Reply::Error(_))) {
        Some(error) => Err(reply_to_problem(error)),
        None => Ok(replies),
    }
}

/// Like [`execute_atomically`], for a fixed number of commands.
pub(crate) async fn execute_array<const N: usize>(
    data: &InProcessRedisClient,
    commands: [Vec<Bytes>; N],
) -> Result<[Reply; N], Problem> {
    Ok(execute_atomically(data, commands.into()).await?.try_into().expect("each command has one reply"))
}

/// Reads the extent of a topic's log, which need not exist.
pub(crate) async fn read_extent(data: &InProcessRedisClient, topic: &str) -> Result<TopicLogBounds, Problem> {
    let log = log_key(topic);
    match data.call([b"exists", log.as_bytes()]).await {
        Reply::Integer(0) => return Ok(TopicLogBounds::default()),
        Reply::Integer(_) => {}
        other => return Err(reply_to_problem(&other)),
    }
    let [info] = execute_array(data, [build_command(&[b"xinfo", b"STREAM", log.as_bytes()])]).await?;
    let count =
        |name| find_info_field(&info, name).and_then(parse_count).ok_or_else(|| reply_to_problem(&info));
    let last = count("last-generated-id")?;
    Ok(TopicLogBounds { removed: last.saturating_sub(count("length")?), last })
}

fn parse_integer(text: &[u8]) -> Option<u64> {
    std::str::from_utf8(text).ok()?.parse().ok()
}
