//! The fields that are read of the messages of `mvccpb`, `leasepb`, `walpb`, `raftpb` and
//! `etcdserverpb`.

use bytes::Bytes;
use prost::Message;

#[derive(Message)]
pub(super) struct KeyValue {
    #[prost(bytes = "vec", tag = "1")]
    pub(super) key: Vec<u8>,
    #[prost(int64, tag = "2")]
    pub(super) create_revision: i64,
    #[prost(int64, tag = "3")]
    pub(super) mod_revision: i64,
    #[prost(int64, tag = "4")]
    pub(super) version: i64,
    #[prost(bytes = "bytes", tag = "5")]
    pub(super) value: Bytes,
    #[prost(int64, tag = "6")]
    pub(super) lease: i64,
}

#[derive(Message)]
pub(super) struct Lease {
    #[prost(int64, tag = "1")]
    pub(super) id: i64,
    #[prost(int64, tag = "2")]
    pub(super) ttl_seconds: i64,
    /// Zero unless etcd takes checkpoints of leases.
    #[prost(int64, tag = "3")]
    pub(super) remaining_seconds: i64,
}

#[derive(Message)]
pub(super) struct AlarmMember {
    #[prost(int32, tag = "2")]
    pub(super) alarm: i32,
}

#[derive(Message)]
pub(super) struct WalRecord {
    #[prost(int64, tag = "1")]
    pub(super) record_type: i64,
    #[prost(uint32, tag = "2")]
    pub(super) crc: u32,
    #[prost(bytes = "bytes", tag = "3")]
    pub(super) data: Bytes,
}

#[derive(Message)]
pub(super) struct WalSnapshot {
    #[prost(uint64, tag = "1")]
    pub(super) index: u64,
}

#[derive(Message)]
pub(super) struct RaftEntry {
    /// Zero for a request, else a change of the members.
    #[prost(int32, tag = "1")]
    pub(super) entry_type: i32,
    #[prost(uint64, tag = "3")]
    pub(super) index: u64,
    #[prost(bytes = "bytes", tag = "4")]
    pub(super) data: Bytes,
}

#[derive(Message)]
pub(super) struct InternalRaftRequest {
    #[prost(message, optional, tag = "4")]
    pub(super) put: Option<Put>,
    #[prost(message, optional, tag = "5")]
    pub(super) delete_range: Option<DeleteRange>,
    #[prost(message, optional, tag = "6")]
    pub(super) txn: Option<Txn>,
    #[prost(message, optional, tag = "8")]
    pub(super) lease_grant: Option<LeaseGrant>,
    #[prost(message, optional, tag = "9")]
    pub(super) lease_revoke: Option<Lease>,
    #[prost(message, optional, tag = "10")]
    pub(super) alarm: Option<AlarmRequest>,
    #[prost(message, optional, tag = "1000")]
    pub(super) auth_enable: Option<Empty>,
}

#[derive(Message)]
pub(super) struct Empty {}

#[derive(Message)]
pub(super) struct Put {
    #[prost(bytes = "vec", tag = "1")]
    pub(super) key: Vec<u8>,
    #[prost(bytes = "bytes", tag = "2")]
    pub(super) value: Bytes,
    #[prost(int64, tag = "3")]
    pub(super) lease: i64,
    #[prost(bool, tag = "5")]
    pub(super) ignore_value: bool,
    #[prost(bool, tag = "6")]
    pub(super) ignore_lease: bool,
}

#[derive(Message)]
pub(super) struct DeleteRange {
    #[prost(bytes = "vec", tag = "1")]
    pub(super) key: Vec<u8>,
    /// Empty for the key alone, and a zero byte for all later keys.
    #[prost(bytes = "vec", tag = "2")]
    pub(super) range_end: Vec<u8>,
}

#[derive(Message)]
pub(super) struct Txn {
    #[prost(message, repeated, tag = "1")]
    pub(super) compare: Vec<Compare>,
    #[prost(message, repeated, tag = "2")]
    pub(super) success: Vec<RequestOp>,
    #[prost(message, repeated, tag = "3")]
    pub(super) failure: Vec<RequestOp>,
}

#[derive(Message)]
pub(super) struct Compare {
    /// Equal, greater, less or not equal, from 0.
    #[prost(int32, tag = "1")]
    pub(super) result: i32,
    /// The version, the revision of the creation, that of the last write, the value or the lease,
    /// from 0.
    #[prost(int32, tag = "2")]
    pub(super) target: i32,
    #[prost(bytes = "vec", tag = "3")]
    pub(super) key: Vec<u8>,
    #[prost(int64, tag = "4")]
    pub(super) version: i64,
    #[prost(int64, tag = "5")]
    pub(super) create_revision: i64,
    #[prost(int64, tag = "6")]
    pub(super) mod_revision: i64,
    #[prost(bytes = "vec", tag = "64")]
    pub(super) range_end: Vec<u8>,
}

#[derive(Message)]
pub(super) struct RequestOp {
    #[prost(message, optional, tag = "1")]
    pub(super) range: Option<RangeRequest>,
    #[prost(message, optional, tag = "2")]
    pub(super) put: Option<Put>,
    #[prost(message, optional, tag = "3")]
    pub(super) delete_range: Option<DeleteRange>,
    #[prost(message, optional, tag = "4")]
    pub(super) txn: Option<Empty>,
}

#[derive(Message)]
pub(super) struct RangeRequest {
    #[prost(int64, tag = "4")]
    pub(super) revision: i64,
}

#[derive(Message)]
pub(super) struct LeaseGrant {
    #[prost(int64, tag = "1")]
    pub(super) ttl_seconds: i64,
    #[prost(int64, tag = "2")]
    pub(super) id: i64,
}

#[derive(Message)]
pub(super) struct AlarmRequest {
    /// Zero only lists the alarms.
    #[prost(int32, tag = "1")]
    pub(super) action: i32,
}

#[derive(Message)]
pub(super) struct SnapshotResponse {
    #[prost(bytes = "bytes", tag = "3")]
    pub(super) blob: Bytes,
}
