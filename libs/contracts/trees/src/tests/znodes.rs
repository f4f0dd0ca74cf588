//! Znodes and sessions in the state machine. The comparison with ZooKeeper itself is an end-to-end test.

use crate::fuzzing::{MemoryShard, ROOT};
use crate::znodes::*;
use crate::*;

impl MemoryShard {
    pub(super) fn open_session(&mut self, session: i64) -> SessionTicket {
        let open =
            ZnodeCommand::OpenSession { session, password_hash: [7; 20], timeout_ms: 1, ttl_ms: 1 << 30 };
        SessionTicket { session, epoch: self.run(TreeCommand::Znodes(open)).unwrap().revision }
    }

    pub(super) fn write(
        &mut self,
        ticket: SessionTicket,
        requests: Vec<Vec<ZnodeOperation<'_>>>,
    ) -> Result<ZnodeBatchOutcome, TreeRefusal> {
        let write = ZnodeCommand::Write { ticket, credentials: Credentials::default(), now_ms: 5, requests };
        let outcome = self.run(TreeCommand::Znodes(write)).map(ZnodeBatchOutcome::decode);
        self.assert_consistent();
        outcome
    }

    fn succeed(&mut self, ticket: SessionTicket, operations: Vec<ZnodeOperation<'_>>) {
        assert_eq!(self.write(ticket, vec![operations]).unwrap().failure(0), None);
    }

    fn znode(&self, path: &str) -> Option<Znode> {
        let [data, directory] = [data_key(path), directory_key(path)].map(|key| {
            let lookup = KeyLookup { key: &key, at: None, has_value: false };
            Some(self.read(QueryKind::Keys(vec![lookup])).unwrap().remove(0).entry)
                .filter(|it| !it.is_deletion())
        });
        let data = data.as_ref().map(|it| (it.counters, &it.attributes[..]));
        Znode::decode(path, data, directory.as_ref().map(|it| &it.attributes[..]))
    }

    /// What a restore makes of it.
    fn restored(&self) -> Self {
        let (mut restored, rows) =
            (Self { revision: 1 << 46, ..Self::default() }, self.changes(KeyRange::ALL, 2).unwrap());
        let keys = rows.iter().map(|TreeChange { entry, .. }| LoadedItem::Key {
            key: &entry.key,
            value: &entry.value,
            counters: entry.counters,
            attributes: &entry.attributes,
        });
        let root = layout::TreeRoot::parse(ROOT).unwrap();
        let leases = self.records.iter().filter_map(|(key, value)| root.parse_lease(key, value));
        let items = keys.chain(leases.map(|(lease, ttl_ms)| LoadedItem::Lease { lease, ttl_ms })).collect();
        restored.run(TreeCommand::BeginLoad { load: 1, replaces: true }).unwrap();
        restored.run(TreeCommand::Load { load: 1, items }).unwrap();
        restored.run(TreeCommand::FinishLoad { load: 1, revision: 1 << 46, retention_ms: None }).unwrap();
        restored
    }
}

fn create(path: &str, kind: ZnodeKind) -> ZnodeOperation<'_> {
    ZnodeOperation::Create {
        path,
        data: Some(b"v"),
        acl: Vec::new(),
        kind,
        is_sequential: path.ends_with('-'),
    }
}

fn delete(path: &str) -> ZnodeOperation<'_> {
    ZnodeOperation::Delete { path, version: -1 }
}

/// Each request is one revision, also one that changes nothing. One that fails leaves no trace, and one that fails otherwise ends the batch.
#[test]
fn a_batch_goes_on_after_failures_of_one_kind() {
    let mut shard = MemoryShard::default();
    let (ticket, plain) = (shard.open_session(1), |path| create(path, ZnodeKind::Persistent));
    let failing = || vec![plain("/a/s-"), plain("/b"), delete("/a")];
    let first = vec![plain("/a"), plain("/a/s-"), delete("/a/s-0000000000"), plain("/a/s-")];
    let outcome = shard
        .write(ticket, vec![first, failing(), vec![], failing(), vec![plain("/a")], vec![plain("/c")]])
        .unwrap();
    let results = (0..outcome.answered())
        .map(|at| (outcome.position(at, 0).revision - ticket.epoch, outcome.failure(at)));
    let failure = Some((2, ZnodeError::NotEmpty));
    assert_eq!(Vec::from_iter(results), [(1, None), (1, failure), (2, None), (2, failure)]);
    assert_eq!(shard.znode("/a/s-0000000001").unwrap().counters.created, outcome.position(0, 3).revision);
    for (request, answered) in [(vec![plain("/a")], 38), (vec![], BATCH_REQUESTS_MAX)] {
        let outcome = shard.write(ticket, vec![request; BATCH_REQUESTS_MAX]).unwrap();
        assert_eq!(
            (outcome.answered(), outcome.position(answered - 1, 0).revision),
            (answered, shard.tree().revision)
        );
    }
    let ZnodeDirectory { children, sequence, .. } = shard.znode("/a").unwrap().directory;
    assert_eq!((children, sequence, shard.znode("/b"), shard.znode("/c")), (1, 2, None, None));
}

/// A whole batch runs past failures of any kind, records them only in the history, and renews its session. Its bytes are fixed.
#[test]
fn a_whole_batch_records_its_failures() {
    let mut shard = MemoryShard::default();
    let ticket = shard.open_session(1);
    let requests = vec![vec![delete("/a")], vec![delete("/")], vec![]];
    let credentials = Default::default();
    let command = TreeCommand::Znodes(ZnodeCommand::WriteAll {
        ticket,
        credentials,
        now_ms: 5,
        requests,
        renews_session: true,
    });
    let bytes = command.encode().unwrap();
    assert_eq!(bytes[1..5], [1, 14, 5, 2]);
    assert!(bytes.ends_with(&[10, 3, 1, 1, 2, b'/', b'a', 1, 1, 1, 1, b'/', 1, 0, 1]), "{bytes:?}");
    shard.advance(1_000);
    let (key, at) = ZnodeBatchOutcome::decode(shard.run(command).unwrap()).failure_record().unwrap();
    shard.assert_consistent();
    assert_eq!((at.revision, shard.tree().keys), (ticket.epoch + 2, 1));
    let rows = shard.read(QueryKind::Keys(vec![KeyLookup { key, at: Some(at), has_value: true }])).unwrap();
    assert_eq!(rows[0].entry.value[..], [1, 3, 1, 0, 1, 1, 0, 0, 0]);
    shard.advance((1 << 30) - 1);
    assert_eq!(shard.tree().leases, 1);
}

/// A session with 50,000 znodes ends in one revision, which also updates their parent, and leaves no record behind.
#[test]
fn a_session_ends_in_one_revision() {
    let mut shard = MemoryShard::default();
    let ticket = shard.open_session(1);
    shard
        .succeed(ticket, vec![create("/a", ZnodeKind::Persistent), create("/a/kept", ZnodeKind::Persistent)]);
    for _ in 0..4 {
        shard.succeed(ticket, vec![create("/a/e-", ZnodeKind::Ephemeral); 12_500]);
    }
    let acl = vec![AclEntry::open(); 2];
    shard.succeed(ticket, vec![ZnodeOperation::SetAcl { path: "/a/e-0000000001", acl, version: 0 }]);
    let before = shard.tree().revision;
    assert_eq!(
        shard.run(TreeCommand::Znodes(ZnodeCommand::CloseSession(ticket))).unwrap().revision,
        before + 1
    );
    let ZnodeDirectory { children, sequence, children_revision, .. } = shard.znode("/a").unwrap().directory;
    assert_eq!((children, sequence, children_revision), (1, 50_001, before + 1));
    assert_eq!((shard.tree().keys, shard.tree().leases), (4, 0), "two znodes and two directories");
    assert_eq!(shard.write(ticket, vec![]), Err(TreeRefusal::LeaseNotFound));
}

/// What an earlier connection has sent takes no effect once its session has moved.
#[test]
fn a_resumed_session_fences_its_earlier_connection() {
    let mut shard = MemoryShard::default();
    let old = shard.open_session(1);
    let epoch = shard.run(TreeCommand::Znodes(ZnodeCommand::ResumeSession(old))).unwrap().revision;
    assert_eq!(
        shard.write(old, vec![vec![create("/a", ZnodeKind::Persistent)]]),
        Err(TreeRefusal::SessionMoved)
    );
    for command in
        [ZnodeCommand::ResumeSession(old), ZnodeCommand::RenewSession(old), ZnodeCommand::CloseSession(old)]
    {
        assert_eq!(shard.run(TreeCommand::Znodes(command)), Err(TreeRefusal::SessionMoved));
    }
    shard.succeed(SessionTicket { epoch, ..old }, vec![create("/a", ZnodeKind::Persistent)]);
}

/// A container waits for its first child, and a TTL node for its last write and its last child. Neither ends early.
#[test]
fn containers_and_ttl_nodes_end_in_time() {
    let mut shard = MemoryShard::default();
    let (ticket, ttl) = (shard.open_session(1), ZnodeKind::Ttl(1_000));
    shard.succeed(ticket, vec![create("/c", ZnodeKind::Container), create("/t", ttl), create("/u", ttl)]);
    shard.succeed(
        ticket,
        vec![create("/u/x", ZnodeKind::Persistent), create("/t/x", ZnodeKind::Persistent), delete("/t/x")],
    );
    shard.advance(999);
    shard.succeed(ticket, vec![ZnodeOperation::SetData { path: "/t", data: None, version: 0 }]);
    let mut present_after = |ms, operations: Vec<_>| {
        shard.succeed(ticket, operations);
        shard.advance(ms);
        ["/c", "/t", "/u"].map(|path| shard.znode(path).is_some())
    };
    assert_eq!(present_after(999, vec![]), [true; 3]);
    assert_eq!(present_after(1, vec![]), [true, false, true]);
    assert_eq!(present_after(2 * CONTAINER_GRACE_MS, vec![delete("/u/x")]), [true, false, false]);
    let visit = || vec![create("/c/x", ZnodeKind::Ephemeral), delete("/c/x")];
    assert!(
        present_after(CONTAINER_GRACE_MS - 1, visit())[0]
            && present_after(CONTAINER_GRACE_MS - 1, visit())[0]
    );
    assert_eq!(present_after(1, vec![]), [false; 3]);
}

/// A restored tree has its znodes as they were. Its sessions cannot go on, but expire, and so do its containers and TTL nodes.
#[test]
fn a_restored_tree_ends_what_has_to_end() {
    let mut shard = MemoryShard::default();
    let ticket = shard.open_session(1);
    let kinds = [("/c", ZnodeKind::Container), ("/c/e", ZnodeKind::Ephemeral), ("/t", ZnodeKind::Ttl(9))];
    kinds.iter().for_each(|(path, kind)| shard.succeed(ticket, vec![create(path, *kind)]));
    let mut restored = shard.restored();
    kinds.iter().for_each(|(path, _)| assert_eq!(restored.znode(path), shard.znode(path)));
    assert_eq!(restored.write(ticket, vec![]), Err(TreeRefusal::LeaseNotFound));
    assert_eq!(
        restored.run(TreeCommand::Znodes(ZnodeCommand::ResumeSession(ticket))),
        Err(TreeRefusal::LeaseNotFound)
    );
    for (ms, path) in [(9, "/t"), (1 << 30, "/c/e"), (CONTAINER_GRACE_MS, "/c")] {
        assert!(restored.znode(path).is_some());
        restored.advance(ms);
        assert_eq!(restored.znode(path), None);
    }
    shard.run(TreeCommand::Delete).unwrap();
    assert_eq!((shard.write(ticket, vec![]), shard.state), (Err(TreeRefusal::NoTree), None));
}

/// A znode whose data is lost keeps its place, so its children keep their parent.
#[test]
fn a_discarded_value_leaves_its_znode() {
    let mut shard = MemoryShard::default();
    let ticket = shard.open_session(1);
    shard.succeed(ticket, vec![create("/a", ZnodeKind::Persistent), create("/a/b", ZnodeKind::Persistent)]);
    let (before, record) =
        (shard.znode("/a"), shard.records.keys().find(|it| it.starts_with(b"{t}k//a\0")).cloned());
    assert!(discard_version(&mut shard, record.as_ref().unwrap()));
    shard.assert_consistent();
    assert_eq!((shard.znode("/a"), &shard.records[&record.unwrap()]), (before, &Vec::new()));
}

/// No invalid path has the key of a valid one, and a key gives its path back.
#[test]
fn keys_stand_for_one_path() {
    let valid = ["/", "/a", "/a/b", "/root", "/dir:", "/.../\u{d7ff}"];
    for path in valid {
        assert!(is_valid_path(path), "{path}");
        assert_eq!(ZnodeKey::parse(&data_key(path)), Some(ZnodeKey::Data(path.into())));
        assert_eq!(ZnodeKey::parse(&directory_key(path)), Some(ZnodeKey::Directory(path.into())));
    }
    for path in ["", "a", "root", "//", "//a", "/a/", "/a//b", "/.", "/a/..", "/\0", "/\u{85}", "/\u{1f600}"]
    {
        assert!(!is_valid_path(path) && !valid.map(data_key).contains(&data_key(path)), "{path}");
    }
}
