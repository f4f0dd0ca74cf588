//! The messages of etcd's `rpc.proto`, `kv.proto`, `v3lock.proto` and `v3election.proto`. The members of a `oneof` are plain fields
//! here, which is the same on the wire.

use crate::json::{EnumNames, ProtoJson, is_field_name};
use access::etcd::{KeyRangeAccess, KeyRangePermission};
use bytes::Bytes;
use client::tree::{KeyCounters, KeyRange, TreeEntry};
use serde_json::Value;

/// A message in both encodings.
pub(crate) trait Message: prost::Message + Default + ProtoJson {}

/// A field is `name [as "its name in JSON"]: type = number (its type for prost) [in [its enum's names]];`.
macro_rules! messages {
    ($($(#[$doc:meta])* $message:ident {
        $($field:ident $(as $json:literal)?: $type:ty = $tag:tt ($($kind:tt)*) $(in [$($name:literal),*])?;)*
    })*) => {$(
        $(#[$doc])*
        #[derive(Clone, PartialEq, prost::Message)]
        pub(crate) struct $message {
            $(#[prost($($kind)*, tag = $tag)] pub(crate) $field: $type,)*
        }

        impl Message for $message {}

        impl ProtoJson for $message {
            fn to_json(&self, _: EnumNames) -> Value {
                to_object([$(([$($json,)? stringify!($field)][0], unless_default(&self.$field, &[$($($name),*)?]))),*])
            }

            fn from_json(json: &Value, _: EnumNames) -> Result<Self, String> {
                json.as_object().ok_or("expected an object")?;
                Ok(Self { $($field: read_field(json, [$($json,)? stringify!($field)][0], &[$($($name),*)?])?),* })
            }
        }
    )*};
}

messages! {
    Empty {}
    ResponseHeader {
        cluster_id: u64 = 1 (uint64);
        member_id: u64 = 2 (uint64);
        revision: i64 = 3 (int64);
        raft_term: u64 = 4 (uint64);
    }
    /// Every response that has only a header.
    HeaderResponse {
        header: Option<ResponseHeader> = 1 (message);
    }
    KeyValue {
        key: Bytes = 1 (bytes = "bytes");
        create_revision: i64 = 2 (int64);
        mod_revision: i64 = 3 (int64);
        version: i64 = 4 (int64);
        value: Bytes = 5 (bytes = "bytes");
        lease: i64 = 6 (int64);
    }
    RangeRequest {
        key: Bytes = 1 (bytes = "bytes");
        range_end: Bytes = 2 (bytes = "bytes");
        limit: i64 = 3 (int64);
        revision: i64 = 4 (int64);
        sort_order: i32 = 5 (int32) in ["NONE", "ASCEND", "DESCEND"];
        sort_target: i32 = 6 (int32) in ["KEY", "VERSION", "CREATE", "MOD", "VALUE"];
        serializable: bool = 7 (bool);
        keys_only: bool = 8 (bool);
        count_only: bool = 9 (bool);
        min_mod_revision: i64 = 10 (int64);
        max_mod_revision: i64 = 11 (int64);
        min_create_revision: i64 = 12 (int64);
        max_create_revision: i64 = 13 (int64);
    }
    RangeResponse {
        header: Option<ResponseHeader> = 1 (message);
        kvs: Vec<KeyValue> = 2 (message, repeated);
        more: bool = 3 (bool);
        count: i64 = 4 (int64);
    }
    PutRequest {
        key: Bytes = 1 (bytes = "bytes");
        value: Bytes = 2 (bytes = "bytes");
        lease: i64 = 3 (int64);
        prev_kv: bool = 4 (bool);
        ignore_value: bool = 5 (bool);
        ignore_lease: bool = 6 (bool);
    }
    PutResponse {
        header: Option<ResponseHeader> = 1 (message);
        prev_kv: Option<KeyValue> = 2 (message);
    }
    DeleteRangeRequest {
        key: Bytes = 1 (bytes = "bytes");
        range_end: Bytes = 2 (bytes = "bytes");
        prev_kv: bool = 3 (bool);
    }
    DeleteRangeResponse {
        header: Option<ResponseHeader> = 1 (message);
        deleted: i64 = 2 (int64);
        prev_kvs: Vec<KeyValue> = 3 (message, repeated);
    }
    RequestOp {
        request_range: Option<RangeRequest> = 1 (message);
        request_put: Option<PutRequest> = 2 (message);
        request_delete_range: Option<DeleteRangeRequest> = 3 (message);
        request_txn: Option<TxnRequest> = 4 (message);
    }
    ResponseOp {
        response_range: Option<RangeResponse> = 1 (message);
        response_put: Option<PutResponse> = 2 (message);
        response_delete_range: Option<DeleteRangeResponse> = 3 (message);
        response_txn: Option<TxnResponse> = 4 (message);
    }
    Compare {
        result: i32 = 1 (int32) in ["EQUAL", "GREATER", "LESS", "NOT_EQUAL"];
        target: i32 = 2 (int32) in ["VERSION", "CREATE", "MOD", "VALUE", "LEASE"];
        key: Bytes = 3 (bytes = "bytes");
        version: i64 = 4 (int64);
        create_revision: i64 = 5 (int64);
        mod_revision: i64 = 6 (int64);
        value: Bytes = 7 (bytes = "bytes");
        lease: i64 = 8 (int64);
        range_end: Bytes = 64 (bytes = "bytes");
    }
    TxnRequest {
        compare: Vec<Compare> = 1 (message, repeated);
        success: Vec<RequestOp> = 2 (message, repeated);
        failure: Vec<RequestOp> = 3 (message, repeated);
    }
    TxnResponse {
        header: Option<ResponseHeader> = 1 (message);
        succeeded: bool = 2 (bool);
        responses: Vec<ResponseOp> = 3 (message, repeated);
    }
    CompactionRequest {
        revision: i64 = 1 (int64);
        physical: bool = 2 (bool);
    }
    WatchRequest {
        create_request: Option<WatchCreateRequest> = 1 (message);
        cancel_request: Option<WatchCancelRequest> = 2 (message);
        progress_request: Option<Empty> = 3 (message);
    }
    WatchCreateRequest {
        key: Bytes = 1 (bytes = "bytes");
        range_end: Bytes = 2 (bytes = "bytes");
        start_revision: i64 = 3 (int64);
        progress_notify: bool = 4 (bool);
        filters: Vec<i32> = 5 (int32, repeated) in ["NOPUT", "NODELETE"];
        prev_kv: bool = 6 (bool);
        watch_id: i64 = 7 (int64);
        fragment: bool = 8 (bool);
    }
    WatchCancelRequest {
        watch_id: i64 = 1 (int64);
    }
    WatchResponse {
        header: Option<ResponseHeader> = 1 (message);
        watch_id: i64 = 2 (int64);
        created: bool = 3 (bool);
        canceled: bool = 4 (bool);
        compact_revision: i64 = 5 (int64);
        cancel_reason: String = 6 (string);
        fragment: bool = 7 (bool);
        events: Vec<Event> = 11 (message, repeated);
    }
    Event {
        kind as "type": i32 = 1 (int32) in ["PUT", "DELETE"];
        kv: Option<KeyValue> = 2 (message);
        prev_kv: Option<KeyValue> = 3 (message);
    }
    /// The request to revoke or renew a lease, and an item of the list.
    LeaseId {
        id as "ID": i64 = 1 (int64);
    }
    LeaseGrantRequest {
        ttl as "TTL": i64 = 1 (int64);
        id as "ID": i64 = 2 (int64);
    }
    LeaseTimeToLiveRequest {
        id as "ID": i64 = 1 (int64);
        keys: bool = 2 (bool);
    }
    /// The response to a grant or a renewal ends at the TTL.
    LeaseResponse {
        header: Option<ResponseHeader> = 1 (message);
        id as "ID": i64 = 2 (int64);
        ttl as "TTL": i64 = 3 (int64);
        granted_ttl as "grantedTTL": i64 = 4 (int64);
        keys: Vec<Bytes> = 5 (bytes = "bytes", repeated);
    }
    LeaseLeasesResponse {
        header: Option<ResponseHeader> = 1 (message);
        leases: Vec<LeaseId> = 2 (message, repeated);
    }
    Member {
        id as "ID": u64 = 1 (uint64);
        name: String = 2 (string);
        peer_urls as "peerURLs": Vec<String> = 3 (string, repeated);
        client_urls as "clientURLs": Vec<String> = 4 (string, repeated);
    }
    MemberListRequest {
        linearizable: bool = 1 (bool);
    }
    MemberListResponse {
        header: Option<ResponseHeader> = 1 (message);
        members: Vec<Member> = 2 (message, repeated);
    }
    AlarmRequest {
        action: i32 = 1 (int32) in ["GET", "ACTIVATE", "DEACTIVATE"];
        member_id as "memberID": u64 = 2 (uint64);
        alarm: i32 = 3 (int32) in ["NONE", "NOSPACE", "CORRUPT"];
    }
    AlarmMember {
        member_id as "memberID": u64 = 1 (uint64);
        alarm: i32 = 2 (int32) in ["NONE", "NOSPACE", "CORRUPT"];
    }
    AlarmResponse {
        header: Option<ResponseHeader> = 1 (message);
        alarms: Vec<AlarmMember> = 2 (message, repeated);
    }
    StatusResponse {
        header: Option<ResponseHeader> = 1 (message);
        version: String = 2 (string);
        db_size as "dbSize": i64 = 3 (int64);
        leader: u64 = 4 (uint64);
        raft_index as "raftIndex": u64 = 5 (uint64);
        raft_term as "raftTerm": u64 = 6 (uint64);
        raft_applied_index as "raftAppliedIndex": u64 = 7 (uint64);
        errors: Vec<String> = 8 (string, repeated);
        db_size_in_use as "dbSizeInUse": i64 = 9 (int64);
    }
    /// From gRPC's `health.proto`, like its response.
    HealthCheckRequest {
        service: String = 1 (string);
    }
    HealthCheckResponse {
        status: i32 = 1 (int32);
    }
    HashKvRequest {
        revision: i64 = 1 (int64);
    }
    HashKvResponse {
        header: Option<ResponseHeader> = 1 (message);
        hash: u32 = 2 (uint32);
        compact_revision: i64 = 3 (int64);
        hash_revision: i64 = 4 (int64);
    }
    AuthenticateRequest {
        name: String = 1 (string);
        password: String = 2 (string);
    }
    AuthenticateResponse {
        header: Option<ResponseHeader> = 1 (message);
        token: String = 2 (string);
    }
    AuthStatusResponse {
        header: Option<ResponseHeader> = 1 (message);
        enabled: bool = 2 (bool);
        auth_revision as "authRevision": u64 = 3 (uint64);
    }
    /// The request to get or delete a user, or to add a role.
    UserOrRoleNameRequest {
        name: String = 1 (string);
    }
    RoleRequest {
        role: String = 1 (string);
    }
    UserAddOptions {
        no_password: bool = 1 (bool);
    }
    UserAddRequest {
        name: String = 1 (string);
        password: String = 2 (string);
        options: Option<UserAddOptions> = 3 (message);
        hashed_password as "hashedPassword": String = 4 (string);
    }
    ChangePasswordRequest {
        name: String = 1 (string);
        password: String = 2 (string);
        hashed_password as "hashedPassword": String = 3 (string);
    }
    GrantRoleRequest {
        user: String = 1 (string);
        role: String = 2 (string);
    }
    RevokeRoleRequest {
        name: String = 1 (string);
        role: String = 2 (string);
    }
    PermissionMessage {
        perm_type as "permType": i32 = 1 (int32) in ["READ", "WRITE", "READWRITE"];
        key: Bytes = 2 (bytes = "bytes");
        range_end: Bytes = 3 (bytes = "bytes");
    }
    GrantPermissionRequest {
        name: String = 1 (string);
        perm: Option<PermissionMessage> = 2 (message);
    }
    RevokePermissionRequest {
        role: String = 1 (string);
        key: Bytes = 2 (bytes = "bytes");
        range_end: Bytes = 3 (bytes = "bytes");
    }
    UserListResponse {
        header: Option<ResponseHeader> = 1 (message);
        users: Vec<String> = 2 (string, repeated);
    }
    /// All roles, or those of a user.
    RoleListResponse {
        header: Option<ResponseHeader> = 1 (message);
        roles: Vec<String> = 2 (string, repeated);
    }
    RoleGetResponse {
        header: Option<ResponseHeader> = 1 (message);
        perm: Vec<PermissionMessage> = 2 (message, repeated);
    }
    /// Without a value, the request for a lock.
    CampaignRequest {
        name: Bytes = 1 (bytes = "bytes");
        lease: i64 = 2 (int64);
        value: Bytes = 3 (bytes = "bytes");
    }
    CampaignResponse {
        header: Option<ResponseHeader> = 1 (message);
        leader: Option<LeaderKey> = 2 (message);
    }
    LeaderKey {
        name: Bytes = 1 (bytes = "bytes");
        key: Bytes = 2 (bytes = "bytes");
        rev: i64 = 3 (int64);
        lease: i64 = 4 (int64);
    }
    LeaderRequest {
        name: Bytes = 1 (bytes = "bytes");
    }
    LeaderResponse {
        header: Option<ResponseHeader> = 1 (message);
        kv: Option<KeyValue> = 2 (message);
    }
    /// Without a value, the request to resign.
    ProclaimRequest {
        leader: Option<LeaderKey> = 1 (message);
        value: Bytes = 2 (bytes = "bytes");
    }
    LockResponse {
        header: Option<ResponseHeader> = 1 (message);
        key: Bytes = 2 (bytes = "bytes");
    }
    UnlockRequest {
        key: Bytes = 1 (bytes = "bytes");
    }
}

/// The keys that a request's `key` and `range_end` stand for.
pub(crate) fn key_range<'a>(key: &'a [u8], range_end: &'a [u8]) -> KeyRange<&'a [u8]> {
    match range_end {
        [] => KeyRange::Key(key),
        [0] => KeyRange::From(key),
        _ => KeyRange::Between(key, range_end),
    }
}

/// The `range_end` of a range that [`key_range`] has returned.
pub(crate) fn range_end_of(range: KeyRange<&[u8]>) -> &[u8] {
    match range {
        KeyRange::Key(_) => &[],
        KeyRange::Between(_, end) => end,
        KeyRange::From(_) | KeyRange::Prefix(_) => &[0],
    }
}

/// A revision or a limit of a request, for which 0 and less mean none.
pub(crate) fn if_positive(number: i64) -> Option<u64> {
    (number > 0).then_some(number.cast_unsigned())
}

impl RangeRequest {
    /// The revision that must be readable if this is part of a transaction. There, a negative one counts as compacted.
    pub(crate) fn required_revision(&self) -> Option<u64> {
        (self.revision != 0).then(|| self.revision.max(0).cast_unsigned())
    }
}

impl PermissionMessage {
    /// `None` if its type is unknown.
    pub(crate) fn to_permission(&self) -> Option<KeyRangePermission> {
        let access = *[KeyRangeAccess::Read, KeyRangeAccess::Write, KeyRangeAccess::ReadWrite]
            .get(self.perm_type as usize)?;
        Some(KeyRangePermission { access, key: self.key.to_vec(), range_end: self.range_end.to_vec() })
    }
}

impl From<&KeyRangePermission> for PermissionMessage {
    fn from(permission: &KeyRangePermission) -> Self {
        let KeyRangePermission { access, key, range_end } = permission.clone();
        Self { perm_type: access as i32, key: key.into(), range_end: range_end.into() }
    }
}

impl From<TreeEntry> for KeyValue {
    fn from(TreeEntry { key, value, counters, .. }: TreeEntry) -> Self {
        let [create_revision, mod_revision, version] =
            [counters.created, counters.modified, counters.version].map(u64::cast_signed);
        Self { key, create_revision, mod_revision, version, value, lease: counters.lease }
    }
}

impl KeyValue {
    pub(crate) fn counters(&self) -> KeyCounters {
        let [created, modified, version] =
            [self.create_revision, self.mod_revision, self.version].map(i64::cast_unsigned);
        KeyCounters { created, modified, version, lease: self.lease }
    }
}

fn unless_default<T: ProtoJson + Default + PartialEq>(value: &T, names: EnumNames) -> Option<Value> {
    (*value != T::default()).then(|| value.to_json(names))
}

fn to_object(fields: impl IntoIterator<Item = (&'static str, Option<Value>)>) -> Value {
    fields.into_iter().filter_map(|(name, value)| Some((name, value?))).collect()
}

fn read_field<T: ProtoJson + Default>(object: &Value, name: &str, names: EnumNames) -> Result<T, String> {
    match object.as_object().into_iter().flatten().find(|(given, _)| is_field_name(given, name)) {
        None | Some((_, Value::Null)) => Ok(T::default()),
        Some((_, value)) => T::from_json(value, names).map_err(|why| format!("{name}: {why}")),
    }
}
