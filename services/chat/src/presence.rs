//! Tracks online users in keys attached to their node's lease, so that a dead node's users expire.

use crate::attendance::{NameStatus, PresenceState};
use crate::names::Speaker;
use bytes::Bytes;
use client::{Client, Error, Record};
use parking_lot::Mutex;
use service_host::Problem;
use service_recipes::Mirror;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use tokio::sync::{Notify, watch};

/// The prefix of presence keys: `here/{room}/person` for a membership, `here/{}/person` for a claimed name.
const HERE: &str = "here/";

/// A mirror of the presence keys, and this node's connections.
#[derive(Debug)]
pub(crate) struct Presence {
    pub(crate) client: Client,
    known: Mirror<Bytes>,
    /// This node's connections.
    connections: Mutex<Vec<Arc<PresenceState>>>,
    /// Signals that a connection has come, gone or changed.
    pub(crate) changed: Arc<Notify>,
}

pub(crate) fn named(nick: &str) -> String {
    format!("{HERE}{{}}/{nick}")
}

pub(crate) fn placed(room: &str, nick: &str) -> String {
    format!("{HERE}{{{room}}}/{nick}")
}

impl Presence {
    pub(crate) fn new(client: Client) -> Self {
        let read = |record: &Record| Some(record.value.clone());
        Self { client, known: Mirror::new(read), connections: Mutex::default(), changed: Arc::default() }
    }

    pub(crate) async fn follow(&self) -> Error {
        self.known.follow(&self.client, HERE).await
    }

    pub(crate) fn changes(&self) -> watch::Receiver<u64> {
        self.known.changes()
    }

    /// The people in a room, in the order of their names.
    pub(crate) fn people(&self, room: &str) -> BTreeSet<String> {
        let (prefix, mut people) = (placed(room, ""), BTreeSet::new());
        self.known.each(&prefix, |key, _| {
            people.insert(String::from_utf8_lossy(&key[prefix.len()..]).into_owned());
        });
        people
    }

    /// How many people are in each room.
    pub(crate) fn rooms(&self) -> BTreeMap<String, usize> {
        let mut rooms = BTreeMap::new();
        self.known.each(HERE, |key, _| {
            let key = String::from_utf8_lossy(&key[HERE.len()..]).into_owned();
            if let Some((room, _)) = key.strip_prefix('{').and_then(|rest| rest.split_once("}/"))
                && !room.is_empty()
                && !room.starts_with('@')
            {
                *rooms.entry(room.to_owned()).or_default() += 1;
            }
        });
        rooms
    }

    /// The identity that currently holds a name.
    pub(crate) async fn identity(&self, nick: &str) -> Result<Option<String>, Problem> {
        let found = self.client.get(named(nick)).await?;
        Ok(found.map(|found| String::from_utf8_lossy(&found.bytes).into_owned()))
    }

    /// A key's value in this node's mirror, which may be stale.
    pub(crate) fn cached(&self, key: &str) -> Option<Bytes> {
        self.known.get(key)
    }

    /// Adds a connection. [`PresenceState::fence`] tells whether it got its name.
    pub(crate) fn register(&self, speaker: Speaker) -> Arc<PresenceState> {
        let attendance = Arc::new(PresenceState::new(speaker, self.changed.clone()));
        self.connections.lock().push(attendance.clone());
        self.changed.notify_one();
        attendance
    }

    /// Removes a connection, which frees its name and leaves its rooms.
    pub(crate) fn deregister(&self, attendance: &Arc<PresenceState>) {
        self.connections.lock().retain(|other| !Arc::ptr_eq(other, attendance));
        self.changed.notify_one();
    }

    /// The connections that hold a name or wait for one.
    pub(crate) fn connections(&self) -> Vec<Arc<PresenceState>> {
        self.connections
            .lock()
            .iter()
            .filter(|connection| connection.status() != NameStatus::Taken)
            .cloned()
            .collect()
    }

    /// Removes a user from a room at any node. All members see the change, and the user's session checks for a ban.
    pub(crate) async fn remove(&self, room: &str, nick: &str) -> Result<(), Problem> {
        match self.client.delete(placed(room, nick)).await {
            Ok(_) | Err(Error::NotFound) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }
}
