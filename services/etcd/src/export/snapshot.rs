//! etcd's snapshot: a bbolt database, followed by its SHA-256. The buckets are those of etcd 3.4, which later releases upgrade.

use super::bolt::BoltWriter;
use crate::messages::{KeyValue, PermissionMessage, UserAddOptions};
use access::etcd::{EtcdUserDirectory, ROOT};
use common::external_sort::RecordSorter;
use common::path::parent_folder;
use prost::Message;
use service_cli::atomic_file::{AtomicFile, SECRET};
use sha2::{Digest, Sha256};
use std::fs::File;
use std::io::{self, Read, Write};
use std::path::Path;

const COPY_BUFFER_BYTES: usize = 256 << 10;

/// A tree lists by key and etcd stores by revision, so the export sorts in this much memory. Tests merge many runs.
const SORT_BUFFER_BYTES: usize = if cfg!(test) { 64 << 10 } else { 32 << 20 };

pub(super) struct EtcdSnapshotWriter {
    output: AtomicFile,
    /// By their keys in the snapshot: the revision, and a number that tells the keys of one revision apart.
    keys: RecordSorter,
    key_count: u64,
    /// By id and the complement of the TTL, so that the longest is first.
    leases: RecordSorter,
}

#[derive(Default)]
pub(super) struct ExportedUsers {
    pub(super) directory: EtcdUserDirectory,
    pub(super) root_password_hash: Option<String>,
}

/// `Lease` of etcd's `lease.proto`.
#[derive(prost::Message)]
struct SnapshotLease {
    #[prost(int64, tag = 1)]
    id: i64,
    #[prost(uint64, tag = 2)]
    ttl_s: u64,
}

/// `User` of etcd's `auth.proto`.
#[derive(prost::Message)]
struct SnapshotUser {
    #[prost(string, tag = 1)]
    name: String,
    /// No password matches an empty hash.
    #[prost(string, tag = 2)]
    password_hash: String,
    #[prost(string, repeated, tag = 3)]
    roles: Vec<String>,
    #[prost(message, tag = 4)]
    options: Option<UserAddOptions>,
}

/// `Role` of etcd's `auth.proto`.
#[derive(prost::Message)]
struct SnapshotRole {
    #[prost(string, tag = 1)]
    name: String,
    #[prost(message, repeated, tag = 2)]
    permissions: Vec<PermissionMessage>,
}

impl EtcdSnapshotWriter {
    pub(super) fn create(path: &Path) -> io::Result<Self> {
        let output = AtomicFile::create_replacement(path, SECRET)?;
        let folder = parent_folder(&output.place);
        let keys = RecordSorter::new(folder, SORT_BUFFER_BYTES);
        let leases = RecordSorter::new(folder, SORT_BUFFER_BYTES);
        Ok(Self { output, keys, key_count: 0, leases })
    }

    /// etcd keeps a key for ever if its lease is missing. So a lease that is never added gets TTL 0, which etcd raises to its minimum.
    pub(super) fn add_key(&mut self, kv: &KeyValue) -> io::Result<()> {
        self.keys.add_record(
            encode_revision(kv.mod_revision.cast_unsigned(), self.key_count),
            kv.encode_to_vec(),
        )?;
        self.key_count += 1;
        if kv.lease == 0 { Ok(()) } else { self.add_lease(kv.lease, 0) }
    }

    pub(super) fn add_lease(&mut self, id: i64, ttl_s: u64) -> io::Result<()> {
        let key = [id.to_be_bytes(), (!ttl_s).to_be_bytes()].concat();
        Ok(self.leases.add_record(key, SnapshotLease { id, ttl_s }.encode_to_vec())?)
    }

    pub(super) fn key_count(&self) -> u64 {
        self.key_count
    }

    /// Returns the file to commit, and the number of leases. It is marked as compacted at `revision`, which makes etcd start there.
    pub(super) fn finish(mut self, revision: u64, users: &ExportedUsers) -> io::Result<(AtomicFile, u64)> {
        let mut bolt = BoltWriter::new(tempfile::tempfile_in(parent_folder(&self.output.place))?);
        let mut keys = self.keys.into_sorted()?;
        while let Some((revision, kv)) = keys.next_record()? {
            bolt.put(&revision, kv)?;
        }
        bolt.finish_bucket("key")?;
        let mut sorted_leases = self.leases.into_sorted()?;
        let mut previous_id = Vec::new();
        let mut leases = 0;
        while let Some((mut id, lease)) = sorted_leases.next_record()? {
            id.truncate(size_of::<i64>());
            if id != previous_id {
                bolt.put(&id, lease)?;
                leases += 1;
                previous_id = id;
            }
        }
        bolt.finish_bucket("lease")?;
        bolt.put(b"finishedCompactRev", encode_revision(revision, 0))?;
        bolt.put(b"scheduledCompactRev", encode_revision(revision, 0))?;
        bolt.finish_bucket("meta")?;
        users.write_buckets(&mut bolt)?;
        for empty in ["alarm", "cluster", "members", "members_removed"] {
            bolt.finish_bucket(empty)?;
        }
        copy_with_hash(bolt.finish()?, &mut self.output.file)?;
        Ok((self.output, leases))
    }
}

impl ExportedUsers {
    pub(super) fn names_without_password(&self) -> Vec<&str> {
        let users = self.directory.users.iter();
        let lacking =
            users.filter(|(name, user)| !user.is_certificate_only && self.password_hash(name).is_none());
        lacking.map(|(name, _)| name.as_str()).collect()
    }

    fn password_hash(&self, name: &str) -> Option<&str> {
        self.root_password_hash.as_deref().filter(|_| name == ROOT)
    }

    fn write_buckets(&self, bolt: &mut BoltWriter) -> io::Result<()> {
        bolt.put(b"authEnabled", vec![u8::from(self.directory.is_enabled)])?;
        bolt.put(b"authRevision", (self.directory.change_count + 1).to_be_bytes().to_vec())?;
        bolt.finish_bucket("auth")?;
        for (name, user) in &self.directory.users {
            let hash = self.password_hash(name);
            let user = SnapshotUser {
                name: name.clone(),
                password_hash: hash.unwrap_or_default().into(),
                roles: user.roles.iter().cloned().collect(),
                options: Some(UserAddOptions { no_password: user.is_certificate_only && hash.is_none() }),
            };
            bolt.put(name.as_bytes(), user.encode_to_vec())?;
        }
        bolt.finish_bucket("authUsers")?;
        for (name, permissions) in &self.directory.roles {
            let permissions = permissions.iter().map(PermissionMessage::from).collect();
            bolt.put(name.as_bytes(), SnapshotRole { name: name.clone(), permissions }.encode_to_vec())?;
        }
        bolt.finish_bucket("authRoles")
    }
}

fn encode_revision(main: u64, sub: u64) -> Vec<u8> {
    [&main.to_be_bytes()[..], b"_", &sub.to_be_bytes()].concat()
}

/// The hash takes a pass of its own, because the database's first pages are written last.
fn copy_with_hash(mut database: File, output: &mut dyn Write) -> io::Result<()> {
    let (mut hash, mut buffer) = (Sha256::new(), vec![0_u8; COPY_BUFFER_BYTES]);
    loop {
        let bytes = database.read(&mut buffer)?;
        if bytes == 0 {
            return output.write_all(&hash.finalize());
        }
        hash.update(&buffer[..bytes]);
        output.write_all(&buffer[..bytes])?;
    }
}
