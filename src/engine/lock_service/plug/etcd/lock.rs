//! The lock protocol on etcd.
//!
//! Each lock has a queue of keys `{prefix}{name}/{lease}`: one for the holder and one per waiter.
//! Every key is attached to its own etcd lease, and etcd deletes the key when that lease expires.
//! The key with the lowest create revision holds the lock, and that revision determines the fencing
//! token (see [`super::tokens`]). Each waiter watches only its predecessor, which gives FIFO order
//! without a thundering herd. This is the algorithm of the mutex in etcd's `clientv3/concurrency`.
//!
//! Each renewal sends one keep-alive. A held lock gets no other keep-alives in the background. The
//! holder therefore knows the send time from which to count its TTL.
//!
//! The value of a key is the node's name. Preemption stops a holder from renewing its grant: it
//! appends [`PREEMPTED`] to the value of the holder's key. A renewal reads the key first, and sends
//! no keep-alive if it finds that suffix. The lease therefore expires even if the holder keeps
//! trying to renew it. The handover record is the key `{prefix}{name}@handover`, which has no
//! lease.
//!
//! No grant is kept between calls: each call reads the holder's key from etcd. A request with an
//! unknown outcome thus cannot leave this process with stale state. Every write is conditional, so
//! that a delayed duplicate (see [`super::client`]) cannot undo a later write.

use std::sync::Arc;
use std::time::Duration;

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_encode};
use tokio::runtime::Handle;
use tokio::time::{sleep, timeout};
use tonic::Code;

use super::auth::MemberChannel;
use super::client::{CONNECT_TIMEOUT, EtcdClient};
use super::rpc::{
    self, Compare, KeyValue, LeaseGrantRequest, LeaseKeepAliveRequest, LeaseRevokeRequest,
    PutRequest, RangeRequest, RequestOp, TxnRequest,
};
use super::tokens::{TokenHistory, queue_name, token_of};
use crate::base::{Error, Result, Status, task};
use crate::engine::lock_service::plug::{AcquireOutcome, ReportedHolder};

/// Bytes that are percent-encoded in a lock's name. They include `/` and `@`, so no key of one lock
/// starts with the queue prefix of another lock.
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.').remove(b':');
/// Suffix of a preempted holder's value. A node ID cannot contain a space.
const PREEMPTED: &[u8] = b" (preempted)";
/// Delay before a waiter reads the queue again after its watch has failed.
const WATCH_RETRY_DELAY: Duration = Duration::from_millis(100);

/// The operations on one lock. They run on the runtime thread.
pub(super) struct EtcdLock {
    client: EtcdClient,
    tokens: Arc<TokenHistory>,
    node: String,
    queue_prefix: String,
    record_key: String,
}

/// Owns the etcd lease of a queued key until the caller has acquired the lock. Dropping this value
/// revokes the lease, so that a call that fails or times out does not block the queue for a whole
/// TTL.
struct QueueLease {
    /// `None` once the lease must not be revoked on drop.
    client: Option<EtcdClient>,
    id: i64,
    ttl: Duration,
}

impl QueueLease {
    fn into_grant(mut self, own_key: &KeyValue) -> AcquireOutcome {
        self.client = None;
        AcquireOutcome::Acquired { token: token_of(own_key) }
    }

    async fn leave_queue(mut self) {
        if let Some(client) = self.client.clone() {
            revoke(client, self.id).await;
            self.client = None;
        }
    }
}

impl Drop for QueueLease {
    fn drop(&mut self) {
        if let (Some(client), Ok(runtime)) = (self.client.take(), Handle::try_current()) {
            task::spawn_on(&runtime, revoke(client, self.id));
        }
    }
}

async fn revoke(client: EtcdClient, id: i64) {
    let request = client.hedge(|channel| async move {
        match channel.send(LeaseRevokeRequest { id }).await {
            Err(status) if status.code() == Code::NotFound => Ok(()),
            result => result,
        }
    });
    if !matches!(timeout(CONNECT_TIMEOUT, request).await, Ok(Ok(()))) {
        tracing::debug!(lease = id, "cannot revoke an etcd lease; it will expire");
    }
}

fn node_of(key: &KeyValue) -> &[u8] {
    key.value.strip_suffix(PREEMPTED).unwrap_or(&key.value)
}

/// Rounds a TTL up to whole seconds.
fn seconds(ttl: Duration) -> i64 {
    i64::try_from(ttl.as_millis().div_ceil(1000)).unwrap_or(i64::MAX).max(1)
}

impl EtcdLock {
    pub(super) fn new(
        client: EtcdClient,
        tokens: Arc<TokenHistory>,
        node: String,
        prefix: &str,
        name: &[u8],
    ) -> EtcdLock {
        let name = percent_encode(name, ESCAPED);
        EtcdLock {
            client,
            tokens,
            node,
            queue_prefix: format!("{prefix}{name}/"),
            record_key: format!("{prefix}{name}@handover"),
        }
    }

    /// Returns a request that sorts the queue by create revision in `sort_order`, and reads the
    /// first key.
    fn first_key(&self, sort_order: i32) -> RangeRequest {
        RangeRequest {
            limit: 1,
            sort_order,
            sort_target: rpc::SORT_BY_CREATE_REVISION,
            ..RangeRequest::prefix(&self.queue_prefix)
        }
    }

    async fn holder_key(&self) -> Result<Option<KeyValue>> {
        let holder = self.client.send(self.first_key(rpc::SORT_ASCEND)).await?.kvs.pop();
        Ok(holder.inspect(|key| self.tokens.observe(key)))
    }

    /// Returns whether `key` belongs to this node and has the fencing token `token`. The token
    /// alone is not sufficient, because an etcd cluster that was restored from a backup reuses
    /// revisions.
    fn is_own(&self, key: &KeyValue, token: u64) -> bool {
        token_of(key) == token && node_of(key) == self.node.as_bytes()
    }

    /// Returns the holder's key if this node holds the lock with the fencing token `token`.
    async fn own_grant(&self, token: u64) -> Result<Option<KeyValue>> {
        Ok(self.holder_key().await?.filter(|key| self.is_own(key, token)))
    }

    /// Appends a key with a new lease to the queue. Returns the lease, the new key and the holder's
    /// key. The two keys are the same if the lock was free.
    async fn enqueue(&self, ttl: Duration) -> Result<(QueueLease, KeyValue, KeyValue)> {
        loop {
            let granted = self.client.send(LeaseGrantRequest { ttl: seconds(ttl) }).await?;
            let lease = QueueLease {
                client: Some(self.client.clone()),
                id: granted.id,
                ttl: Duration::from_secs(granted.ttl.unsigned_abs().max(1)),
            };
            let (offset, highest) = (self.tokens.offset(), self.tokens.highest());
            match self.create_key(lease.id, offset).await? {
                Some((own_key, holder)) if token_of(&own_key) > highest => {
                    self.tokens.observe(&own_key);
                    return Ok((lease, own_key, holder));
                }
                Some(_) => self.tokens.raise_offset(&self.client, offset).await?,
                None => self.tokens.read_offset(&self.client).await?,
            }
            lease.leave_queue().await;
        }
    }

    /// Returns the new queue key and the holder's key, or `None` if `offset` is not current.
    async fn create_key(&self, lease: i64, offset: u64) -> Result<Option<(KeyValue, KeyValue)>> {
        let name = format!("{}{}", self.queue_prefix, queue_name(lease, offset));
        let put = PutRequest { lease, ..PutRequest::new(&*name, &*self.node) };
        // The key already exists if a duplicate of this transaction created it.
        let reads = [RangeRequest::key(&*name), self.first_key(rpc::SORT_ASCEND)];
        let reads = reads.map(RequestOp::get).to_vec();
        let txn = TxnRequest {
            compare: vec![Compare::created_at(name, 0), self.tokens.is_current(offset)],
            success: [vec![RequestOp::set(put)], reads.clone()].concat(),
            failure: reads,
        };
        let mut keys = self.client.send(txn).await?.into_keys();
        Ok(keys.next().zip(keys.next()))
    }

    pub(super) async fn try_acquire(self, ttl: Duration) -> Result<AcquireOutcome> {
        // Check for a holder first, to avoid creating a lease for an attempt that will fail.
        if let Some(holder) = self.holder_key().await? {
            return Ok(AcquireOutcome::Held { token: token_of(&holder) });
        }
        let (lease, own_key, holder) = self.enqueue(ttl).await?;
        if holder.key == own_key.key {
            return Ok(lease.into_grant(&own_key));
        }
        lease.leave_queue().await;
        Ok(AcquireOutcome::Held { token: token_of(&holder) })
    }

    pub(super) async fn acquire(self, ttl: Duration, wait: Duration) -> Result<AcquireOutcome> {
        let mut deadline = std::pin::pin!(sleep(wait));
        loop {
            let (lease, own_key, holder) = self.enqueue(ttl).await?;
            if holder.key == own_key.key {
                return Ok(lease.into_grant(&own_key));
            }
            tokio::select! {
                is_first = self.wait_until_first(&lease, &own_key) => {
                    // If `is_first` is false, the lease expired during the wait, and the waiter
                    // queues again.
                    if is_first? {
                        return Ok(lease.into_grant(&own_key));
                    }
                }
                () = &mut deadline => {
                    lease.leave_queue().await;
                    return Ok(AcquireOutcome::Held { token: token_of(&holder) });
                }
            }
        }
    }

    /// Waits until `own_key` has no predecessor. Returns false if the key no longer exists.
    async fn wait_until_first(&self, lease: &QueueLease, own_key: &KeyValue) -> Result<bool> {
        let predecessor = RangeRequest {
            max_create_revision: own_key.create_revision - 1,
            ..self.first_key(rpc::SORT_DESCEND)
        };
        let exists = Compare::created_at(own_key.key.clone(), own_key.create_revision);
        let read = TxnRequest::when(exists, [RequestOp::get(predecessor)]);
        loop {
            let response = self.client.send(read.clone()).await?;
            if !response.succeeded {
                return Ok(false);
            }
            let revision = response.header.as_ref().map_or(0, |header| header.revision);
            let Some(predecessor) = response.into_keys().next() else { return Ok(true) };
            // A watch on a partitioned member reports nothing, so each watch lasts only until the
            // next keep-alive. The watch starts at the first revision after the read, so that no
            // deletion is missed.
            let _ = timeout(lease.ttl / 3, self.watch(predecessor.key, revision + 1)).await;
            if self.client.send(LeaseKeepAliveRequest { id: lease.id }).await?.ttl <= 0 {
                return Ok(false);
            }
        }
    }

    /// Returns when `key` is deleted or the watch fails.
    async fn watch(&self, key: Vec<u8>, start_revision: i64) {
        let channel = self.client.preferred_channel();
        if let Ok(mut stream) = channel.watch_deletions(key, start_revision).await {
            while let Ok(Some(response)) = stream.message().await
                && !response.canceled
            {
                if !response.events.is_empty() {
                    return;
                }
            }
        }
        sleep(WATCH_RETRY_DELAY).await;
    }

    pub(super) async fn renew(self, token: u64, ttl: Duration) -> Result<bool> {
        loop {
            let Some((key, lease_ttl)) = self.keep_alive(token).await? else { return Ok(false) };
            if lease_ttl >= seconds(ttl) {
                return Ok(true);
            }
            // The TTL of an etcd lease is fixed, so a longer TTL requires moving the key to a new
            // lease. Neither lease is revoked: if the outcome is unknown, the key may be attached
            // to either lease. The unused lease expires.
            let lease = self.client.send(LeaseGrantRequest { ttl: seconds(ttl) }).await?.id;
            let put = PutRequest { lease, ..PutRequest::new(key.key.clone(), key.value.clone()) };
            let txn = TxnRequest::when(Compare::unmodified(&key), [RequestOp::set(put)]);
            if self.client.send(txn).await?.succeeded {
                return Ok(true);
            }
        }
    }

    /// Renews the lease of the grant `token`, and returns the holder's key and the lease TTL in
    /// seconds. Returns `None` if the grant is not current or was preempted.
    async fn keep_alive(&self, token: u64) -> Result<Option<(KeyValue, i64)>> {
        // Both requests go to the same member. A keep-alive does not pass through Raft, so a
        // deposed leader can acknowledge it without effect. The linearizable read proves that the
        // member knew the current leader after this call began. If the leader changes after the
        // read, the new leader restarts the TTL of every lease. With or without a leader change,
        // the lease therefore lasts for a full TTL from the start of this call.
        let attempt = |channel: MemberChannel| async move {
            let read = self.first_key(rpc::SORT_ASCEND);
            let holder = channel.send(read).await?.kvs.pop();
            let is_renewable =
                |key: &KeyValue| self.is_own(key, token) && !key.value.ends_with(PREEMPTED);
            let Some(key) = holder.filter(is_renewable) else { return Ok(None) };
            let ttl = channel.send(LeaseKeepAliveRequest { id: key.lease }).await?.ttl;
            Ok((ttl > 0).then_some((key, ttl)))
        };
        self.client.hedge(attempt).await
    }

    pub(super) async fn release(self, token: u64) -> Result<bool> {
        let Some(key) = self.own_grant(token).await? else { return Ok(false) };
        let exists = Compare::created_at(key.key.clone(), key.create_revision);
        // Ignore whether the condition held: it is also false if a duplicate of this transaction
        // has already deleted the key. The read above has shown that the grant was current.
        self.client.send(TxnRequest::when(exists, [RequestOp::delete(key.key)])).await?;
        task::spawn(revoke(self.client, key.lease));
        Ok(true)
    }

    pub(super) async fn holder(self) -> Result<Option<ReportedHolder>> {
        Ok(self.holder_key().await?.map(|key| {
            let node = String::from_utf8_lossy(node_of(&key)).into_owned();
            ReportedHolder { node, token: token_of(&key), remaining: None }
        }))
    }

    pub(super) async fn record(self) -> Result<Vec<u8>> {
        let mut response = self.client.send(RangeRequest::key(self.record_key)).await?;
        Ok(response.kvs.pop().map(|key| key.value).unwrap_or_default())
    }

    pub(super) async fn set_record(self, token: u64, record: Vec<u8>) -> Result<bool> {
        let write = match record.is_empty() {
            true => RequestOp::delete(&*self.record_key),
            false => RequestOp::set(PutRequest::new(&*self.record_key, record)),
        };
        let Some(mut key) = self.own_grant(token).await? else { return Ok(false) };
        loop {
            // Rewriting the holder's key raises its mod revision. A delayed transaction with an
            // older record then fails its condition.
            let touch = PutRequest { lease: key.lease, ..PutRequest::new(&*key.key, &*key.value) };
            let writes = [RequestOp::set(touch), write.clone()];
            let txn = TxnRequest::when(Compare::unmodified(&key), writes);
            if self.client.send(txn).await?.succeeded {
                return Ok(true);
            }
            // The condition failed, so read the key again and retry. If the grant is gone, the
            // outcome is unknown: a duplicate of the transaction may have written the record.
            key = self.own_grant(token).await?.ok_or_else(|| {
                let message = "outcome unknown: the grant was lost during the write to etcd";
                Error::new(Status::Unavailable, message)
            })?;
        }
    }

    pub(super) async fn preempt(self, token: u64) -> Result<()> {
        let Some(key) = self.holder_key().await? else { return Ok(()) };
        if token_of(&key) != token || key.value.ends_with(PREEMPTED) {
            return Ok(());
        }
        let exists = Compare::created_at(key.key.clone(), key.create_revision);
        let value = [&key.value[..], PREEMPTED].concat();
        // A concurrent renewal may have moved the key to another lease, which the key must keep.
        let put = PutRequest { ignore_lease: true, ..PutRequest::new(key.key, value) };
        self.client.send(TxnRequest::when(exists, [RequestOp::set(put)])).await.map(drop)
    }
}
