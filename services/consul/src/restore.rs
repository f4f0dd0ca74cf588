//! What a restore into a running cluster puts back: Consul's keys, but neither sessions nor their locks.

use crate::kv_draft::CREATIONS;
use crate::kv_entry::{ConsulKvEntry, KEYS, REMOVALS};
use crate::locks::{DELAYS, HELD};
use crate::session_record::SESSIONS;
use bytes::Bytes;
use client::{Revision, Version};
use service_host::dataset::PlainSpace;

pub(crate) fn plain_space(name: &'static str) -> PlainSpace {
    PlainSpace {
        name,
        live_prefixes: &[SESSIONS, HELD, DELAYS],
        change_markers: &[CREATIONS, REMOVALS],
        is_held: Some(is_locked),
    }
}

fn is_locked(key: &[u8], value: &[u8]) -> bool {
    key.starts_with(KEYS.as_bytes())
        && ConsulKvEntry::decode(&Bytes::copy_from_slice(value), Version(0), Revision(0))
            .is_ok_and(|entry| entry.metadata.session.is_some())
}
