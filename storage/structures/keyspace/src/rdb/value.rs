//! A key's whole value, independent of its encoding, and the commands that rebuild it.

use super::reader::decimal;
use crate::streams::StreamId;
use crate::zset_layout::ScoredMember;
use bytes::Bytes;
use common::btree::CollectBTree;

/// A command takes no further item beyond these. A much larger one would rewrite its collection.
const COMMAND_ITEMS: usize = 1_000;
const COMMAND_BYTES: usize = 128 << 10;

pub(crate) enum RdbValue {
    String(Bytes),
    List(Vec<Bytes>),
    Set(Vec<Bytes>),
    SortedSet(Vec<ScoredMember>),
    Hash(Vec<RdbField>),
    Stream(RdbStream),
}

pub(crate) struct RdbField {
    pub(crate) name: Bytes,
    pub(crate) value: Bytes,
    pub(crate) expires_unix_ms: Option<u64>,
}

/// An id, and fields in turn with their values.
pub(super) type RdbStreamEntry = (StreamId, Vec<Bytes>);

pub(crate) struct RdbStream {
    pub(crate) entries: Vec<RdbStreamEntry>,
    pub(crate) last_id: StreamId,
    pub(crate) max_deleted_id: StreamId,
    pub(crate) entries_added: u64,
    pub(crate) groups: Vec<RdbGroup>,
}

pub(crate) struct RdbGroup {
    pub(crate) name: Bytes,
    pub(crate) last_id: StreamId,
    pub(crate) entries_read: Option<u64>,
    pub(crate) consumers: Vec<RdbConsumer>,
}

pub(crate) struct RdbConsumer {
    pub(crate) name: Bytes,
    pub(crate) seen_unix_ms: u64,
    pub(crate) pending: Vec<RdbPendingEntry>,
}

pub(crate) struct RdbPendingEntry {
    pub(crate) id: StreamId,
    pub(crate) delivered_unix_ms: u64,
    pub(crate) deliveries: u64,
}

impl RdbGroup {
    pub(super) fn pending_entries(&self) -> impl Iterator<Item = &RdbPendingEntry> {
        self.consumers.iter().flat_map(|consumer| &consumer.pending)
    }
}

impl RdbValue {
    /// No key has such a value.
    pub(super) fn is_empty_collection(&self) -> bool {
        match self {
            Self::List(items) | Self::Set(items) => items.is_empty(),
            Self::SortedSet(members) => members.is_empty(),
            Self::Hash(fields) => fields.is_empty(),
            Self::String(_) | Self::Stream(_) => false,
        }
    }

    /// The commands that give an absent key this value.
    pub(crate) fn into_commands(self, key: &Bytes) -> Vec<Vec<Bytes>> {
        let mut plan = RebuildPlan { key, commands: Vec::new() };
        match self {
            Self::String(string) => plan.push("SET", [string]),
            Self::List(items) => plan.push_batches("RPUSH", items.into_iter().map(|item| [item])),
            Self::Set(items) => plan.push_batches("SADD", items.into_iter().map(|item| [item])),
            Self::SortedSet(members) => {
                plan.push_batches(
                    "ZADD",
                    members.into_iter().map(|(name, score)| [format!("{score:e}").into(), name]),
                );
            }
            Self::Hash(fields) => {
                plan.push_batches(
                    "HSET",
                    fields.iter().map(|field| [field.name.clone(), field.value.clone()]),
                );
                for (ms, name) in
                    fields.into_iter().filter_map(|field| Some((field.expires_unix_ms?, field.name)))
                {
                    plan.push("HPEXPIREAT", [decimal(ms), "FIELDS".into(), "1".into(), name]);
                }
            }
            Self::Stream(stream) => plan.push_stream(stream),
        }
        plan.commands
    }
}

/// Collects commands on one key.
struct RebuildPlan<'a> {
    key: &'a Bytes,
    commands: Vec<Vec<Bytes>>,
}

impl RebuildPlan<'_> {
    fn push(&mut self, command: &'static str, arguments: impl IntoIterator<Item = Bytes>) {
        self.commands
            .push(command.split(' ').map(Bytes::from).chain([self.key.clone()]).chain(arguments).collect());
    }

    fn push_batches<const N: usize>(
        &mut self,
        command: &'static str,
        items: impl Iterator<Item = [Bytes; N]>,
    ) {
        let mut items = items.peekable();
        while items.peek().is_some() {
            let (mut batch, mut bytes) = (Vec::new(), 0);
            while let Some(item) = items.next_if(|_| batch.len() < COMMAND_ITEMS && bytes < COMMAND_BYTES) {
                bytes += self.key.len() + item.iter().map(Bytes::len).sum::<usize>();
                batch.push(item);
            }
            self.push(command, batch.into_flattened());
        }
    }

    /// An entry can be pending although it was deleted or trimmed. `XCLAIM` needs it, so it is added and removed again.
    fn push_stream(&mut self, stream: RdbStream) {
        let (length, first_id) =
            (stream.entries.len(), stream.entries.first().map_or(StreamId::LAST, |entry| entry.0));
        let mut entries = stream.entries.collect_map();
        let pending = stream.groups.iter().flat_map(RdbGroup::pending_entries).map(|entry| entry.id);
        let removed = pending.filter(|id| !entries.contains_key(id)).collect_set();
        entries.extend(removed.iter().map(|id| (*id, vec![Bytes::new(); 2])));
        let added = decimal(stream.entries_added.max(length as u64));
        if entries.is_empty() {
            self.push("XGROUP CREATE", ["", "0", "MKSTREAM"].map(Bytes::from));
            self.push("XGROUP DESTROY", [Bytes::new()]);
        }
        for (id, fields) in entries {
            self.push("XADD", [decimal(id)].into_iter().chain(fields));
        }
        stream.groups.into_iter().for_each(|group| self.push_group(group));
        self.push_batches("XDEL", removed.range(first_id..).map(|id| [decimal(id)]));
        self.push("XTRIM", ["MAXLEN".into(), decimal(length)]);
        let [last_id, max_deleted_id] = [stream.last_id, stream.max_deleted_id].map(decimal);
        self.push("XSETID", [last_id, "ENTRIESADDED".into(), added, "MAXDELETEDID".into(), max_deleted_id]);
    }

    fn push_group(&mut self, group: RdbGroup) {
        let read = group.entries_read.map_or_else(|| decimal(-1), decimal);
        self.push("XGROUP CREATE", [group.name.clone(), decimal(group.last_id), "ENTRIESREAD".into(), read]);
        for consumer in group.consumers {
            let names = [group.name.clone(), consumer.name];
            self.push("XGROUP CREATECONSUMER", names.clone());
            for RdbPendingEntry { id, delivered_unix_ms, deliveries } in consumer.pending {
                let options = format!("0 {id} TIME {delivered_unix_ms} RETRYCOUNT {deliveries} FORCE JUSTID");
                let options = options.split(' ').map(|word| Bytes::from(word.to_owned()));
                self.push("XCLAIM", names.iter().cloned().chain(options));
            }
        }
    }
}
