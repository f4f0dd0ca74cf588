//! Turns operations on znodes into versions of keys, without writing any. Each operation sees those before it.
//!
//! The checks are in ZooKeeper's order, because that decides which error a client gets.

use crate::entry::{HistoryPosition, KeyCounters};
use crate::reader::TreeReader;
use crate::restore::ZnodeMetadata;
use crate::store::OrderedRecords;
use crate::znodes::{
    ACL_BYTES_MAX, AclEntry, AclIdentities, BUILT_IN_PATHS, CONTAINER_GRACE_MS, EXPIRING_LEASE, Permissions,
    Znode, ZnodeAttributes, ZnodeDirectory, ZnodeError, ZnodeKind, ZnodeOperation, data_key, directory_key,
    is_valid_path, parent_path, sequential_path,
};
use std::collections::BTreeMap;

/// Up to this many planned versions need no index. That covers any single operation.
const SEARCHED_MAX: usize = 4;

/// One revision in the making.
pub(super) struct ZnodePlan<'a, 'r, 'v, R> {
    tree: TreeReader<'a, 'r, R>,
    revision: u64,
    step: u16,
    writes: PlannedWrites<'v>,
    /// The index of each key's last planned version, once there are more than [`SEARCHED_MAX`].
    latest: BTreeMap<Vec<u8>, usize>,
}

#[derive(Default)]
pub(super) struct PlannedWrites<'v> {
    pub(super) versions: Vec<PlannedVersion<'v>>,
    /// The TTL nodes that have lost their last child.
    pub(super) emptied: Vec<String>,
    /// The timers to set or stop after that, by path.
    pub(super) timers: Vec<(String, Option<u64>)>,
}

pub(super) struct PlannedVersion<'v> {
    pub(super) key: Vec<u8>,
    pub(super) step: u16,
    pub(super) old: Option<KeyCounters>,
    /// With the attributes; `None` for a deletion.
    pub(super) new: Option<(KeyCounters, Vec<u8>)>,
    pub(super) value: &'v [u8],
}

/// A znode, and the counters of those of its keys that exist.
pub(super) struct FoundZnode {
    pub(super) znode: Znode,
    data_counters: Option<KeyCounters>,
    directory_counters: Option<KeyCounters>,
}

impl<'a, 'r, 'v, R: OrderedRecords> ZnodePlan<'a, 'r, 'v, R> {
    pub(super) fn new(tree: TreeReader<'a, 'r, R>, revision: u64) -> Self {
        Self { tree, revision, step: 1, writes: PlannedWrites::default(), latest: BTreeMap::new() }
    }

    pub(super) fn at_step(self, step: u16) -> Self {
        Self { step, ..self }
    }

    pub(super) fn finish(self) -> PlannedWrites<'v> {
        self.writes
    }

    /// After an error the plan must be dropped.
    pub(super) fn add(
        &mut self,
        operation: &ZnodeOperation<'v>,
        step: u16,
        (session, credentials, now_ms): (i64, &AclIdentities, i64),
    ) -> Result<(), ZnodeError> {
        self.step = step;
        match *operation {
            ZnodeOperation::Create { path, data, ref acl, kind, is_sequential } => {
                let (path, parent) = self.check_creation(path, is_sequential, acl, credentials)?;
                let attributes = ZnodeAttributes {
                    kind,
                    created_ms: now_ms,
                    modified_ms: now_ms,
                    is_null: data.is_none(),
                };
                self.create(&path, parent, (attributes, data), acl, session);
            }
            ZnodeOperation::Delete { path, version } => {
                let parent = checked_parent_path(path).filter(|_| !BUILT_IN_PATHS.contains(&path));
                self.find_permitted(
                    parent.ok_or(ZnodeError::BadArguments)?,
                    credentials,
                    Permissions::DELETE,
                )?;
                let found = self.find(path).ok_or(ZnodeError::NoNode)?;
                check_version(found.znode.version(), version)?;
                require(found.znode.directory.children == 0, ZnodeError::NotEmpty)?;
                self.remove(path, &found);
            }
            ZnodeOperation::SetData { path, data, version } => {
                require(is_valid_path(path), ZnodeError::BadArguments)?;
                let FoundZnode { znode, data_counters, .. } =
                    self.find_permitted(path, credentials, Permissions::WRITE)?;
                check_version(znode.version(), version)?;
                let attributes =
                    ZnodeAttributes { modified_ms: now_ms, is_null: data.is_none(), ..znode.attributes };
                self.write_data(path, data_counters, znode.counters, (attributes, data));
            }
            ZnodeOperation::SetAcl { path, ref acl, version } => {
                require(is_valid_path(path), ZnodeError::BadArguments)?;
                check_acl_size(acl)?;
                let mut found = self.find_permitted(path, credentials, Permissions::ADMIN)?;
                let directory = &mut found.znode.directory;
                check_version(directory.acl_version, version)?;
                directory.acl_version = directory.acl_version.wrapping_add(1);
                directory.set_acl(acl);
                self.write_directory(path, found.directory_counters, directory);
            }
            ZnodeOperation::Check { path, version } => {
                require(is_valid_path(path), ZnodeError::BadArguments)?;
                check_version(
                    self.find_permitted(path, credentials, Permissions::READ)?.znode.version(),
                    version,
                )?;
            }
            ZnodeOperation::Fail(error) => return Err(error),
        }
        Ok(())
    }

    pub(super) fn find(&self, path: &str) -> Option<FoundZnode> {
        let data = self.read(&data_key(path));
        if data.is_none() && !BUILT_IN_PATHS.contains(&path) {
            return None;
        }
        let (directory_counters, directory) = self.read(&directory_key(path)).unzip();
        let znode = Znode::decode(path, data, directory)?;
        Some(FoundZnode { znode, data_counters: data.map(|(counters, _)| counters), directory_counters })
    }

    /// Deletes a znode without children.
    pub(super) fn remove(&mut self, path: &str, found: &FoundZnode) {
        self.write(data_key(path), found.data_counters, None, &[]);
        if found.directory_counters.is_some() {
            self.write(directory_key(path), found.directory_counters, None, &[]);
        }
        if found.znode.counters.lease == EXPIRING_LEASE {
            self.writes.timers.push((path.into(), None));
        }
        let Some((path, mut parent)) = parent_path(path).and_then(|path| Some((path, self.find(path)?)))
        else {
            return;
        };
        let directory = &mut parent.znode.directory;
        (directory.children, directory.children_revision) =
            (directory.children.saturating_sub(1), self.revision);
        self.write_directory(path, parent.directory_counters, directory);
        match parent.znode.attributes.kind {
            _ if directory.children > 0 => {}
            ZnodeKind::Container => self.writes.timers.push((path.into(), Some(CONTAINER_GRACE_MS))),
            ZnodeKind::Ttl(_) => self.writes.emptied.push(path.into()),
            ZnodeKind::Persistent | ZnodeKind::Ephemeral => {}
        }
    }

    /// Deletes a znode, unless it is built in, ephemeral or has children.
    pub(super) fn remove_if_unused(&mut self, path: &str) {
        if let Some(found) = self.find(path).filter(|_| !BUILT_IN_PATHS.contains(&path))
            && found.znode.attributes.kind != ZnodeKind::Ephemeral
            && found.znode.directory.children == 0
        {
            self.remove(path, &found);
        }
    }

    pub(super) fn raise_sequence(&mut self, path: &str, sequence: i32) {
        if let Some(found) = self.find(path).filter(|it| it.znode.directory.sequence < sequence) {
            let directory = ZnodeDirectory { sequence, ..found.znode.directory };
            self.write_directory(path, found.directory_counters, &directory);
        }
    }

    /// Creates or overwrites a znode, in up to two steps, and lowers no counter. `None` if it has no parent that can have children.
    pub(super) fn restore(&mut self, path: &str, data: &'v [u8], wanted: &ZnodeMetadata) -> Option<()> {
        let (contents, is_new) = ((wanted.attributes, Some(data)), self.find(path).is_none());
        if is_new {
            let parent = self
                .find(parent_path(path)?)
                .filter(|it| it.znode.attributes.kind != ZnodeKind::Ephemeral)?;
            self.create(path, parent, contents, &wanted.acl, 0);
        }
        let FoundZnode { znode, data_counters, directory_counters } = self.find(path)?;
        if znode.attributes.kind == ZnodeKind::Ephemeral {
            return Some(());
        }
        let old = &znode.directory;
        let mut directory = ZnodeDirectory {
            sequence: old.sequence.max(wanted.sequence).max(self.last_stored_sequence(path).unwrap_or(0)),
            acl_version: old.acl_version.wrapping_add((old.acl != wanted.acl).into()).max(wanted.acl_version),
            acl: wanted.acl.clone(),
            ..*old
        };
        // A container that has had children must end, also if none of them returns.
        if wanted.attributes.kind == ZnodeKind::Container
            && wanted.sequence != 0
            && old.children_revision == 0
        {
            directory.children_revision = self.revision;
            self.writes.timers.push((path.into(), Some(CONTAINER_GRACE_MS)));
        }
        if directory != *old {
            self.write_directory(path, directory_counters, &directory);
        }
        // Watchers know a creation by its version, so a higher one takes a second write.
        if !is_new || wanted.version > 1 {
            self.step += 1;
            if znode.attributes.kind != wanted.attributes.kind {
                let is_container = wanted.attributes.kind == ZnodeKind::Container;
                self.writes.timers.push((path.into(), is_container.then_some(CONTAINER_GRACE_MS)));
            }
            let lease = if wanted.attributes.kind == ZnodeKind::Persistent { 0 } else { EXPIRING_LEASE };
            let version = znode.counters.version.max(wanted.version.saturating_sub(1));
            self.write_data(path, data_counters, KeyCounters { lease, version, ..znode.counters }, contents);
        }
        Some(())
    }

    /// Also that of a deleted znode, while the history has it.
    fn last_stored_sequence(&self, path: &str) -> Option<i32> {
        let key = directory_key(path);
        let (version, _) =
            self.tree.versions_of(&key, HistoryPosition::LATEST).find(|(it, _)| !it.is_deletion())?;
        proto::decode::<ZnodeDirectory>(version.attributes()).ok().map(|directory| directory.sequence)
    }

    /// Returns the new znode's path, and its parent.
    fn check_creation(
        &self,
        path: &str,
        is_sequential: bool,
        acl: &[AclEntry],
        credentials: &AclIdentities,
    ) -> Result<(String, FoundZnode), ZnodeError> {
        let parent = checked_parent_path(path).ok_or(ZnodeError::BadArguments)?;
        check_acl_size(acl)?;
        let parent = self.find_permitted(parent, credentials, Permissions::CREATE)?;
        let path =
            if is_sequential { sequential_path(path, parent.znode.directory.sequence) } else { path.into() };
        require(is_valid_path(&path), ZnodeError::BadArguments)?;
        require(self.find(&path).is_none(), ZnodeError::NodeExists)?;
        require(parent.znode.attributes.kind != ZnodeKind::Ephemeral, ZnodeError::NoChildrenForEphemerals)?;
        Ok((path, parent))
    }

    fn create(
        &mut self,
        path: &str,
        mut parent: FoundZnode,
        (attributes, data): (ZnodeAttributes, Option<&'v [u8]>),
        acl: &[AclEntry],
        session: i64,
    ) {
        let lease = match attributes.kind {
            ZnodeKind::Persistent => 0,
            ZnodeKind::Ephemeral => session,
            ZnodeKind::Container | ZnodeKind::Ttl(_) => EXPIRING_LEASE,
        };
        let base = KeyCounters { created: self.revision, lease, ..KeyCounters::default() };
        self.write_data(path, None, base, (attributes, data));
        let mut own = ZnodeDirectory::default();
        own.set_acl(acl);
        if !own.acl.is_empty() {
            self.write_directory(path, None, &own);
        }
        let directory = &mut parent.znode.directory;
        directory.children = directory.children.saturating_add(1);
        (directory.sequence, directory.children_revision) =
            (directory.sequence.wrapping_add(1), self.revision);
        self.write_directory(
            parent_path(path).expect("the path is valid"),
            parent.directory_counters,
            directory,
        );
    }

    fn find_permitted(
        &self,
        path: &str,
        credentials: &AclIdentities,
        permissions: Permissions,
    ) -> Result<FoundZnode, ZnodeError> {
        let found = self.find(path).ok_or(ZnodeError::NoNode)?;
        require(found.znode.grants(credentials, permissions), ZnodeError::NoAuth).map(|()| found)
    }

    /// A key's counters and attributes.
    fn read(&self, key: &[u8]) -> Option<(KeyCounters, &[u8])> {
        match self.find_planned(key) {
            Some(index) => {
                self.writes.versions[index].new.as_ref().map(|(counters, it)| (*counters, &it[..]))
            }
            None => self.tree.current_version(key).map(|version| (version.counters(), version.attributes())),
        }
    }

    /// `base` is `old`, or what a key that does not exist starts from.
    fn write_data(
        &mut self,
        path: &str,
        old: Option<KeyCounters>,
        base: KeyCounters,
        (attributes, data): (ZnodeAttributes, Option<&'v [u8]>),
    ) {
        let new = (base.written_at(self.revision), proto::encode(&attributes));
        self.write(data_key(path), old, Some(new), data.unwrap_or_default());
        if let ZnodeKind::Ttl(ttl_ms) = attributes.kind {
            self.writes.timers.push((path.into(), Some(ttl_ms)));
        }
    }

    fn write_directory(&mut self, path: &str, old: Option<KeyCounters>, directory: &ZnodeDirectory) {
        let base = old.unwrap_or(KeyCounters { created: self.revision, ..KeyCounters::default() });
        self.write(
            directory_key(path),
            old,
            Some((base.written_at(self.revision), proto::encode(directory))),
            &[],
        );
    }

    /// A key has one version for each step. The end of a session is one step, and may change a directory many times.
    fn write(
        &mut self,
        key: Vec<u8>,
        old: Option<KeyCounters>,
        new: Option<(KeyCounters, Vec<u8>)>,
        value: &'v [u8],
    ) {
        let same_step =
            self.find_planned(&key).filter(|index| self.writes.versions[*index].step == self.step);
        let versions = &mut self.writes.versions;
        if let Some(index) = same_step {
            (versions[index].new, versions[index].value) = (new, value);
            return;
        }
        versions.push(PlannedVersion { key, step: self.step, old, new, value });
        if versions.len() > SEARCHED_MAX {
            let first = if self.latest.is_empty() { 0 } else { versions.len() - 1 };
            self.latest.extend((first..versions.len()).map(|index| (versions[index].key.clone(), index)));
        }
    }

    fn find_planned(&self, key: &[u8]) -> Option<usize> {
        if self.latest.is_empty() {
            self.writes.versions.iter().rposition(|version| version.key == key)
        } else {
            self.latest.get(key).copied()
        }
    }
}

fn checked_parent_path(path: &str) -> Option<&str> {
    parent_path(path).filter(|_| !path.contains('\0'))
}

fn check_version(actual: i32, expected: i32) -> Result<(), ZnodeError> {
    require(expected == -1 || expected == actual, ZnodeError::BadVersion)
}

fn check_acl_size(acl: &[AclEntry]) -> Result<(), ZnodeError> {
    require(AclEntry::size_bytes(acl) <= ACL_BYTES_MAX, ZnodeError::InvalidAcl)
}

fn require(holds: bool, error: ZnodeError) -> Result<(), ZnodeError> {
    if holds { Ok(()) } else { Err(error) }
}
