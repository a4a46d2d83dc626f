//! The callbacks of a host that replicates its own log.

use std::ffi::c_void;
use std::sync::Arc;

use tenure::base::{Error, Result, Status};
use tenure::replication::{
    HostReport, LogPosition, ReplicaHost, ReplicaPosition, ReplicationMode, Upstream,
};

use crate::args::{borrow, out_of_range, reserved};
use crate::base::{tenure_bytes, tenure_error};
use crate::callback::{HostCallback, host_call, require_functions};
use crate::host_slot::HostSlot;
use crate::shard_host::tenure_shard_host;

pub(crate) const REPLICA_HOST_MIN_SIZE: usize = size_of::<tenure_replica_host>();

/// Adapts the C callbacks to [`ReplicaHost`] and to `ShardHost`. A host without shards is stored as
/// a `tenure_shard_host` whose shard callbacks are NULL.
pub(crate) struct HostCallbacks {
    pub(crate) host: Arc<HostSlot<tenure_shard_host>>,
    modes: Vec<ReplicationMode>,
}

/// A position in the host's log. Positions are ordered by epoch, then by offset.
#[repr(C)]
#[derive(Clone, Copy)]
pub struct tenure_log_position {
    /// Epoch of the primary that wrote the last record; 0 if the record predates the group.
    pub epoch: u64,
    /// Offset of the end of the log, in the host's own unit, such as bytes or records.
    pub offset: u64,
}

impl From<tenure_log_position> for LogPosition {
    fn from(position: tenure_log_position) -> LogPosition {
        LogPosition { epoch: position.epoch, offset: position.offset }
    }
}

impl From<LogPosition> for tenure_log_position {
    fn from(position: LogPosition) -> tenure_log_position {
        tenure_log_position { epoch: position.epoch, offset: position.offset }
    }
}

/// When a group acknowledges a write. Each mode is one bit.
#[repr(i32)]
pub enum tenure_replication_mode {
    /// A write is acknowledged once all in-sync replicas have it. A failover loses no acknowledged
    /// write.
    Sync = 1,
    /// A write is acknowledged immediately. A switchover loses nothing. A failover can lose the
    /// latest writes; docs/concepts/guarantees.md has the bound and its exceptions.
    Async = 2,
}

/// What a replica knows about its log.
#[repr(i32)]
pub enum tenure_position_kind {
    /// The log ends at `epoch` and `offset`. Offset 0 is an ordinary position.
    At = 1,
    /// The replica has no data.
    Empty = 2,
    /// A full resynchronization has started to replace the data, and has not finished.
    Resyncing = 3,
    /// The replica has data, but cannot determine its offset. Set `epoch` if it is known, so that
    /// foreign or stale data is not elected.
    Unknown = 4,
}

/// The end of a replica's log, for the host to fill in. The values are preset to 0. Before release
/// 0.4, the struct ended after `offset`, so check `struct_size` if the library may be that old.
#[repr(C)]
#[derive(Clone, Copy, Default)]
pub struct tenure_position {
    /// Size of this struct in bytes.
    pub struct_size: u32,
    /// A #tenure_position_kind. The host must set it.
    pub kind: i32,
    /// See #tenure_log_position.
    pub epoch: u64,
    /// See #tenure_log_position.
    pub offset: u64,
    /// The offset up to which the log is applied, if `has_applied` is set. A host that stores
    /// records before it applies them should report this, so that a planned switchover waits until
    /// its successor can apply the rest in time. It must reach `offset` without any further record.
    pub applied: u64,
    /// Nonzero if the host has set `applied`.
    pub has_applied: u32,
    /// Nonzero if the server refuses new clients, for example at its limit of connections. That
    /// raises an alert, and has no other effect.
    pub refuses_clients: u32,
}

/// The primary that a replica is to follow. Valid until the callback returns.
#[repr(C)]
#[derive(Clone, Copy)]
pub struct tenure_upstream {
    /// Size of this struct in bytes.
    pub struct_size: u32,
    /// Always 0.
    pub reserved0: u32,
    /// Node ID of the primary.
    pub node: tenure_bytes,
    /// The primary's address.
    pub address: tenure_bytes,
    /// Identifies this replica until it is closed, even if its session expires. A random number
    /// below 2^53. In `sync` mode, the replica sends this ID to the primary, and the primary passes
    /// the ID to tenure_replica_confirmed().
    pub replica_id: u64,
}

/// Returns the end of the local log. Offsets must increase with every record, and be comparable
/// between replicas. Store the epoch where clients cannot delete it, and replicate it with the log.
///
/// The position must cover every write that has been acknowledged or confirmed by this replica. In
/// a group whose `persistence` is `fsync`, the position must cover only what has been persisted.
/// The callback must be cheap. It runs at no fixed rate, and very often during a switchover.
/// Return an error if the storage cannot serve requests. A primary is replaced once this callback
/// has kept failing, or has not returned, for the group's `failure_timeout_ms`.
pub type tenure_position_fn = Option<
    unsafe extern "C-unwind" fn(
        user: *mut c_void,
        group: tenure_bytes,
        out_position: *mut tenure_position,
        err: *mut tenure_error,
    ) -> i32,
>;

/// Starts replicating from `primary`, whose epoch is `epoch`, and discards the local records that
/// the primary does not have. The callback need not wait for the connection to the primary.
///
/// If `primary` is NULL, the host must detach: it stops accepting records and stops sending records
/// to other replicas. Once the detach has succeeded, the position must not change, and the host
/// must not confirm any record.
pub type tenure_follow_fn = Option<
    unsafe extern "C-unwind" fn(
        user: *mut c_void,
        group: tenure_bytes,
        primary: *const tenure_upstream,
        epoch: u64,
        err: *mut tenure_error,
    ) -> i32,
>;

/// Makes this replica the primary. The host stops following, applies all received records, writes
/// one log record with `epoch`, and starts serving replicas. The host writes that record without a
/// permit, because the gate opens only afterwards. Once that record is written, the replica's
/// position must have this epoch. Do not wait for replicas: they follow only after this callback
/// has succeeded. If the callback fails, this node steps down.
pub type tenure_promote_fn = Option<
    unsafe extern "C-unwind" fn(
        user: *mut c_void,
        group: tenure_bytes,
        epoch: u64,
        err: *mut tenure_error,
    ) -> i32,
>;

/// Callbacks of a database that replicates its own log. The library copies this struct. A process
/// must start detached: it neither serves nor accepts records until `follow` or `promote`.
///
/// Callbacks run on library threads with asynchronous signals blocked, 2 MiB of stack and no
/// library lock held. There is one exception: tenure_shards_read_index_respond() calls `position`
/// on its caller's thread, with that thread's signal mask and stack. For one group, `follow` and
/// `promote` never overlap. `position` may run concurrently with any callback. Callbacks may call
/// the library, but must not close the node, throw, call longjmp or exit their thread. Arguments
/// are valid until the callback returns.
///
/// A callback returns #TENURE_OK, or #TENURE_ERR_AGAIN to be called again within milliseconds. Any
/// other status is a failure, which is logged and shown in the group's status with `err->message`.
/// A callback also fails if it has not succeeded within `callback_timeout_ms`. Callbacks must be
/// idempotent, because they are retried.
#[repr(C)]
#[derive(Clone, Copy)]
pub struct tenure_replica_host {
    /// Size of this struct in bytes.
    pub struct_size: u32,
    /// Required: the #tenure_replication_mode values that the host supports, combined with `|`.
    /// Only a host that calls tenure_replica_confirmed() supports #TENURE_REPLICATION_MODE_SYNC.
    pub modes: u32,
    /// Passed to every callback.
    pub user: *mut c_void,
    /// Required.
    pub position: tenure_position_fn,
    /// Required.
    pub follow: tenure_follow_fn,
    /// Required.
    pub promote: tenure_promote_fn,
    /// Called once with `user`, after the last callback has returned. See tenure_replica_free().
    /// Not called if the library rejects this struct, nor in a forked child. May be NULL.
    pub free: Option<unsafe extern "C-unwind" fn(user: *mut c_void)>,
    /// Must be 0.
    pub reserved: [u64; 4],
}

impl From<tenure_replica_host> for tenure_shard_host {
    fn from(host: tenure_replica_host) -> tenure_shard_host {
        tenure_shard_host {
            struct_size: size_of::<tenure_shard_host>() as u32,
            modes: host.modes,
            user: host.user,
            position: host.position,
            follow: host.follow,
            promote: host.promote,
            copy_begin: None,
            copy_poll: None,
            copy_finish: None,
            copy_end: None,
            drop_shards: None,
            drop_group: None,
            load: None,
            free: host.free,
            reserved: host.reserved,
        }
    }
}

impl HostCallbacks {
    pub(crate) const NAME: &str = "host";

    /// Validates the fields that all hosts have, and passes the adapter to `open`.
    pub(crate) fn register(
        input: tenure_shard_host,
        open: impl FnOnce(Arc<HostCallbacks>) -> Result<()>,
    ) -> Result<()> {
        reserved("host", &input.reserved)?;
        let modes = modes_from_c(input.modes)?;
        let functions = [
            ("position", input.position.is_some()),
            ("follow", input.follow.is_some()),
            ("promote", input.promote.is_some()),
        ];
        require_functions("host", &functions)?;
        let host = HostCallback::new(input, input.user, input.free);
        HostSlot::register(host, |slot| open(Arc::new(HostCallbacks { host: slot.clone(), modes })))
    }
}

fn modes_from_c(bits: u32) -> Result<Vec<ReplicationMode>> {
    let bit = |mode: &ReplicationMode| match mode {
        ReplicationMode::Sync => tenure_replication_mode::Sync as u32,
        ReplicationMode::Async => tenure_replication_mode::Async as u32,
    };
    let known: u32 = ReplicationMode::ALL.iter().map(bit).sum();
    if bits & !known != 0 {
        return Err(out_of_range("host.modes", bits.into()));
    }
    Ok(ReplicationMode::ALL.iter().copied().filter(|mode| bits & bit(mode) != 0).collect())
}

impl ReplicaHost for HostCallbacks {
    fn modes(&self) -> Vec<ReplicationMode> {
        self.modes.clone()
    }

    fn position(&self, group: &str) -> Result<HostReport> {
        use tenure_position_kind as Kind;
        let struct_size = size_of::<tenure_position>() as u32;
        let mut out = tenure_position { struct_size, ..tenure_position::default() };
        host_call!(self.position(borrow(group), &mut out))?;
        let tenure_position { kind, epoch, offset, .. } = out;
        let position = match kind {
            _ if kind == Kind::At as i32 => Ok(ReplicaPosition::At(LogPosition { epoch, offset })),
            _ if kind == Kind::Empty as i32 => Ok(ReplicaPosition::Empty),
            _ if kind == Kind::Resyncing as i32 => Ok(ReplicaPosition::Resyncing),
            _ if kind == Kind::Unknown as i32 => {
                Ok(ReplicaPosition::Unknown { epoch: (epoch != 0).then_some(epoch) })
            }
            _ => Err(Error::new(
                Status::ServiceFailed,
                format!("cannot use the position: kind {kind} is not a tenure_position_kind"),
            )),
        }?;
        let applied = (out.has_applied != 0).then_some(out.applied);
        Ok(HostReport { position, applied, refuses_clients: out.refuses_clients != 0 })
    }

    fn follow(&self, group: &str, primary: Option<&Upstream>, epoch: u64) -> Result<()> {
        let primary = primary.map(|primary| tenure_upstream {
            struct_size: size_of::<tenure_upstream>() as u32,
            reserved0: 0,
            node: borrow(&primary.node),
            address: borrow(&primary.address),
            replica_id: primary.replica_id,
        });
        let primary = primary.as_ref().map_or(std::ptr::null(), std::ptr::from_ref);
        host_call!(self.follow(borrow(group), primary, epoch))
    }

    fn promote(&self, group: &str, epoch: u64) -> Result<()> {
        host_call!(self.promote(borrow(group), epoch))
    }
}
