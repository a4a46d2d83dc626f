//! The subset of etcd's v3 gRPC API that Tenure uses. The benchmarks also include this file.
//!
//! Field numbers come from `api/etcdserverpb/rpc.proto` and `api/mvccpb/kv.proto` in the etcd
//! repository. The messages are declared here so that the build needs no protobuf compiler. Unused
//! fields are omitted, and each `oneof` is declared as a set of optional fields. A `oneof` has the
//! same wire encoding as those optional fields.

use http::uri::PathAndQuery;
use prost::Message;
use tonic::client::Grpc;
use tonic::transport::Channel;
use tonic::{Request, Status, Streaming};
use tonic_prost::ProstCodec;

/// A request that has exactly one response.
pub trait UnaryRequest: Message + Clone + 'static {
    /// The path of the gRPC method.
    const PATH: &'static str;
    type Response: Message + Default + 'static;
}

/// Waits until `channel` can accept one request.
pub async fn ready(channel: Channel) -> Result<Grpc<Channel>, Status> {
    let mut grpc = Grpc::new(channel);
    grpc.ready().await.map_err(|error| Status::from_error(error.into()))?;
    Ok(grpc)
}

pub async fn unary<R: UnaryRequest>(channel: Channel, request: R) -> Result<R::Response, Status> {
    send(channel, Request::new(request)).await
}

/// Like [`unary`], for a request with metadata.
pub async fn send<R: UnaryRequest>(
    channel: Channel,
    request: Request<R>,
) -> Result<R::Response, Status> {
    let path = PathAndQuery::from_static(R::PATH);
    Ok(ready(channel).await?.unary(request, path, ProstCodec::default()).await?.into_inner())
}

pub async fn watch(
    channel: Channel,
    request: Request<WatchStreamRequest>,
) -> Result<Streaming<WatchStreamResponse>, Status> {
    let path = PathAndQuery::from_static("/etcdserverpb.Watch/Watch");
    let mut grpc = ready(channel).await?;
    Ok(grpc.server_streaming(request, path, ProstCodec::default()).await?.into_inner())
}

pub const SORT_ASCEND: i32 = 1;
pub const SORT_DESCEND: i32 = 2;
pub const SORT_BY_CREATE_REVISION: i32 = 2;
const COMPARE_CREATE_REVISION: i32 = 1;
const COMPARE_MOD_REVISION: i32 = 2;
const COMPARE_VALUE: i32 = 3;
const FILTER_NO_PUT: i32 = 0;

#[derive(Clone, Message)]
#[prost(skip_debug)]
pub struct AuthenticateRequest {
    #[prost(string, tag = "1")]
    pub name: String,
    #[prost(string, tag = "2")]
    pub password: String,
}

#[derive(Clone, Message)]
#[prost(skip_debug)]
pub struct AuthenticateResponse {
    #[prost(string, tag = "2")]
    pub token: String,
}

impl UnaryRequest for AuthenticateRequest {
    const PATH: &'static str = "/etcdserverpb.Auth/Authenticate";
    type Response = AuthenticateResponse;
}

#[derive(Clone, Message)]
pub struct ResponseHeader {
    #[prost(uint64, tag = "2")]
    pub member_id: u64,
    #[prost(int64, tag = "3")]
    pub revision: i64,
}

#[derive(Clone, Message)]
pub struct KeyValue {
    #[prost(bytes = "vec", tag = "1")]
    pub key: Vec<u8>,
    #[prost(int64, tag = "2")]
    pub create_revision: i64,
    #[prost(int64, tag = "3")]
    pub mod_revision: i64,
    #[prost(bytes = "vec", tag = "5")]
    pub value: Vec<u8>,
    #[prost(int64, tag = "6")]
    pub lease: i64,
}

#[derive(Clone, Message)]
pub struct RangeRequest {
    #[prost(bytes = "vec", tag = "1")]
    pub key: Vec<u8>,
    #[prost(bytes = "vec", tag = "2")]
    pub range_end: Vec<u8>,
    #[prost(int64, tag = "3")]
    pub limit: i64,
    #[prost(int32, tag = "5")]
    pub sort_order: i32,
    #[prost(int32, tag = "6")]
    pub sort_target: i32,
    #[prost(bool, tag = "7")]
    pub serializable: bool,
    #[prost(bool, tag = "9")]
    pub count_only: bool,
    #[prost(int64, tag = "13")]
    pub max_create_revision: i64,
}

impl RangeRequest {
    pub fn key(key: impl Into<Vec<u8>>) -> RangeRequest {
        RangeRequest { key: key.into(), ..RangeRequest::default() }
    }

    /// Selects all keys that start with `prefix`.
    pub fn prefix(prefix: &str) -> RangeRequest {
        let mut range_end = Vec::from(prefix);
        if let Some(last) = range_end.last_mut() {
            // This cannot overflow, because UTF-8 never contains the byte 0xff.
            *last += 1;
        }
        RangeRequest { range_end, ..RangeRequest::key(prefix) }
    }
}

#[derive(Clone, Message)]
pub struct RangeResponse {
    #[prost(message, optional, tag = "1")]
    pub header: Option<ResponseHeader>,
    #[prost(message, repeated, tag = "2")]
    pub kvs: Vec<KeyValue>,
    #[prost(int64, tag = "4")]
    pub count: i64,
}

impl UnaryRequest for RangeRequest {
    const PATH: &'static str = "/etcdserverpb.KV/Range";
    type Response = RangeResponse;
}

#[derive(Clone, Message)]
pub struct PutRequest {
    #[prost(bytes = "vec", tag = "1")]
    pub key: Vec<u8>,
    #[prost(bytes = "vec", tag = "2")]
    pub value: Vec<u8>,
    #[prost(int64, tag = "3")]
    pub lease: i64,
    #[prost(bool, tag = "6")]
    pub ignore_lease: bool,
}

impl PutRequest {
    /// Creates a request for a key without a lease.
    pub fn new(key: impl Into<Vec<u8>>, value: impl Into<Vec<u8>>) -> PutRequest {
        PutRequest { key: key.into(), value: value.into(), ..PutRequest::default() }
    }
}

#[derive(Clone, Message)]
pub struct DeleteRangeRequest {
    #[prost(bytes = "vec", tag = "1")]
    pub key: Vec<u8>,
}

#[derive(Clone, Message)]
pub struct RequestOp {
    #[prost(message, optional, tag = "1")]
    range: Option<RangeRequest>,
    #[prost(message, optional, tag = "2")]
    put: Option<PutRequest>,
    #[prost(message, optional, tag = "3")]
    delete_range: Option<DeleteRangeRequest>,
}

impl RequestOp {
    pub fn get(request: RangeRequest) -> RequestOp {
        RequestOp { range: Some(request), ..RequestOp::default() }
    }

    pub fn set(request: PutRequest) -> RequestOp {
        RequestOp { put: Some(request), ..RequestOp::default() }
    }

    pub fn delete(key: impl Into<Vec<u8>>) -> RequestOp {
        let request = DeleteRangeRequest { key: key.into() };
        RequestOp { delete_range: Some(request), ..RequestOp::default() }
    }
}

#[derive(Clone, Message)]
pub struct ResponseOp {
    #[prost(message, optional, tag = "1")]
    pub range: Option<RangeResponse>,
}

/// A condition of a transaction. The operator is always the default, equality.
#[derive(Clone, Message)]
pub struct Compare {
    #[prost(int32, tag = "2")]
    target: i32,
    #[prost(bytes = "vec", tag = "3")]
    key: Vec<u8>,
    #[prost(int64, optional, tag = "5")]
    create_revision: Option<i64>,
    #[prost(int64, optional, tag = "6")]
    mod_revision: Option<i64>,
    #[prost(bytes = "vec", optional, tag = "7")]
    value: Option<Vec<u8>>,
}

impl Compare {
    /// Creates a condition that is true if `key` was created at `revision`. Revision 0 means that
    /// the key does not exist.
    pub fn created_at(key: impl Into<Vec<u8>>, revision: i64) -> Compare {
        Compare {
            target: COMPARE_CREATE_REVISION,
            key: key.into(),
            create_revision: Some(revision),
            ..Compare::default()
        }
    }

    /// Creates a condition that is true if the key has been neither written nor deleted since etcd
    /// returned `read`.
    pub fn unmodified(read: &KeyValue) -> Compare {
        Compare {
            target: COMPARE_MOD_REVISION,
            key: read.key.clone(),
            mod_revision: Some(read.mod_revision),
            ..Compare::default()
        }
    }

    /// Creates a condition that is true if `key` exists and has `value`.
    pub fn has_value(key: impl Into<Vec<u8>>, value: impl Into<Vec<u8>>) -> Compare {
        let (key, value) = (key.into(), Some(value.into()));
        Compare { target: COMPARE_VALUE, key, value, ..Compare::default() }
    }
}

#[derive(Clone, Message)]
pub struct TxnRequest {
    #[prost(message, repeated, tag = "1")]
    pub compare: Vec<Compare>,
    #[prost(message, repeated, tag = "2")]
    pub success: Vec<RequestOp>,
    #[prost(message, repeated, tag = "3")]
    pub failure: Vec<RequestOp>,
}

impl TxnRequest {
    /// Creates a transaction that executes `success` if `condition` is true.
    pub fn when(condition: Compare, success: impl Into<Vec<RequestOp>>) -> TxnRequest {
        TxnRequest { compare: vec![condition], success: success.into(), failure: Vec::new() }
    }
}

#[derive(Clone, Message)]
pub struct TxnResponse {
    #[prost(message, optional, tag = "1")]
    pub header: Option<ResponseHeader>,
    #[prost(bool, tag = "2")]
    pub succeeded: bool,
    #[prost(message, repeated, tag = "3")]
    pub responses: Vec<ResponseOp>,
}

impl TxnResponse {
    /// Returns the keys that the transaction read, in the order of its operations.
    pub fn into_keys(self) -> impl Iterator<Item = KeyValue> {
        self.responses.into_iter().filter_map(|op| op.range).flat_map(|range| range.kvs)
    }
}

impl UnaryRequest for TxnRequest {
    const PATH: &'static str = "/etcdserverpb.KV/Txn";
    type Response = TxnResponse;
}

#[derive(Clone, Message)]
pub struct LeaseGrantRequest {
    /// In seconds.
    #[prost(int64, tag = "1")]
    pub ttl: i64,
}

/// `LeaseGrantResponse` and `LeaseKeepAliveResponse`, which have the same fields.
#[derive(Clone, Message)]
pub struct LeaseResponse {
    #[prost(int64, tag = "2")]
    pub id: i64,
    /// Lease TTL in seconds; zero or negative if the lease has expired.
    #[prost(int64, tag = "3")]
    pub ttl: i64,
}

impl UnaryRequest for LeaseGrantRequest {
    const PATH: &'static str = "/etcdserverpb.Lease/LeaseGrant";
    type Response = LeaseResponse;
}

#[derive(Clone, Message)]
pub struct LeaseKeepAliveRequest {
    #[prost(int64, tag = "1")]
    pub id: i64,
}

// The gRPC method is a bidirectional stream, but a stream of one request is identical to a unary
// call on the wire.
impl UnaryRequest for LeaseKeepAliveRequest {
    const PATH: &'static str = "/etcdserverpb.Lease/LeaseKeepAlive";
    type Response = LeaseResponse;
}

#[derive(Clone, Message)]
pub struct LeaseTimeToLiveRequest {
    #[prost(int64, tag = "1")]
    pub id: i64,
}

#[derive(Clone, Message)]
pub struct LeaseTimeToLiveResponse {
    /// The remaining time, rounded down to seconds; -1 if the lease does not exist.
    #[prost(int64, tag = "3")]
    pub ttl: i64,
    #[prost(int64, tag = "4")]
    pub granted_ttl: i64,
}

impl UnaryRequest for LeaseTimeToLiveRequest {
    const PATH: &'static str = "/etcdserverpb.Lease/LeaseTimeToLive";
    type Response = LeaseTimeToLiveResponse;
}

#[derive(Clone, Message)]
pub struct LeaseRevokeRequest {
    #[prost(int64, tag = "1")]
    pub id: i64,
}

impl UnaryRequest for LeaseRevokeRequest {
    const PATH: &'static str = "/etcdserverpb.Lease/LeaseRevoke";
    type Response = ();
}

#[derive(Clone, Message)]
struct WatchCreateRequest {
    #[prost(bytes = "vec", tag = "1")]
    key: Vec<u8>,
    #[prost(int64, tag = "3")]
    start_revision: i64,
    #[prost(int32, repeated, tag = "5")]
    filters: Vec<i32>,
}

/// etcd's `WatchRequest`.
#[derive(Clone, Message)]
pub struct WatchStreamRequest {
    #[prost(message, optional, tag = "1")]
    create_request: Option<WatchCreateRequest>,
}

impl WatchStreamRequest {
    pub fn deletions(key: Vec<u8>, start_revision: i64) -> WatchStreamRequest {
        let create = WatchCreateRequest { key, start_revision, filters: vec![FILTER_NO_PUT] };
        WatchStreamRequest { create_request: Some(create) }
    }
}

/// etcd's `WatchResponse`.
#[derive(Clone, Message)]
pub struct WatchStreamResponse {
    #[prost(bool, tag = "4")]
    pub canceled: bool,
    /// The contents of the events are not decoded.
    #[prost(message, repeated, tag = "11")]
    pub events: Vec<()>,
}
