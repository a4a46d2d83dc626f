//! The lock protocol on etcd.
//!
//! Each lock has a queue of keys `{prefix}{name}/{lease}`: one for the holder and one per waiter.
//! Every key is attached to its own etcd lease, and etcd deletes the key when that lease expires.
//! The key with the lowest create revision is next to hold the lock, and that revision determines
//! the fencing token (see [`super::tokens`]). Each waiter watches only its predecessor, which
//! avoids a thundering herd. This is the algorithm of the mutex in etcd's `clientv3/concurrency`.
//! In addition, the first in the queue must claim the lock's marker (see [`super::marker`]).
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
//! When etcd is full, it grants no lease and stores no key. Before 3.4.20 and 3.5.7, it can
//! then refuse every transaction, even one that only reads. Renewals, releases and reads therefore
//! fall back to the requests that still work.
//!
//! No grant is kept between calls: each call reads the holder's key from etcd. A request with an
//! unknown outcome thus cannot leave this process with stale state. Every write is conditional, so
//! that a delayed duplicate (see [`super::client`]) cannot undo a later write.

use std::sync::Arc;
use std::time::Duration;

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_encode};
use tokio::time::{sleep, timeout};

use super::auth::MemberChannel;
use super::client::{EtcdClient, MemberResult, full, unless_full};
use super::leases::{PendingLease, discard, revoke};
use super::marker::{Claim, Marker};
use super::rpc::{
    self, Compare, KeyValue, LeaseGrantRequest, LeaseKeepAliveRequest, LeaseTimeToLiveRequest,
    PutRequest, RangeRequest, RequestOp, TxnRequest,
};
use super::tokens::{TokenHistory, queue_name, token_of};
use crate::base::{Error, Result, Status};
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
    marker_key: String,
    record_key: String,
}

/// One key of a lock's queue and the lock's marker. Unless etcd is full, both are read at the same
/// revision.
struct Snapshot {
    queued: Option<KeyValue>,
    marker: Option<(KeyValue, Marker)>,
}

/// What follows a renewal.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Renewal {
    Continuing,
    /// The holder has given the grant up.
    Last,
}

fn node_of(key: &KeyValue) -> &[u8] {
    key.value.strip_suffix(PREEMPTED).unwrap_or(&key.value)
}

/// Creates a condition that is true until `key` is deleted.
fn exists(key: &KeyValue) -> Compare {
    Compare::created_at(key.key.clone(), key.create_revision)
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
            marker_key: format!("{prefix}{name}@grant"),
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

    /// Returns a transaction that reads the queue key that `queued` selects, and the marker.
    fn snapshot_request(&self, queued: RangeRequest) -> TxnRequest {
        let reads = [queued, RangeRequest::key(&*self.marker_key)];
        TxnRequest { success: reads.map(RequestOp::get).to_vec(), ..TxnRequest::default() }
    }

    fn snapshot_of(&self, keys: impl IntoIterator<Item = KeyValue>) -> Result<Snapshot> {
        let mut snapshot = Snapshot { queued: None, marker: None };
        for key in keys {
            if key.key == self.marker_key.as_bytes() {
                let marker = Marker::decode(&key)?;
                snapshot.marker = Some((key, marker));
            } else {
                self.tokens.observe(&key);
                snapshot.queued = Some(key);
            }
        }
        Ok(snapshot)
    }

    /// Reads the first key of the queue, and the marker.
    async fn head(&self) -> Result<Snapshot> {
        let read = |channel| async move { self.read_head(&channel).await };
        self.snapshot_of(self.client.hedge(read).await?)
    }

    async fn read_head(&self, member: &MemberChannel) -> MemberResult<Vec<KeyValue>> {
        let first = || self.first_key(rpc::SORT_ASCEND);
        if let Some(response) = unless_full(member.send(self.snapshot_request(first())).await)? {
            return Ok(response.into_keys().collect());
        }
        // The marker comes first. If its queue key is then missing, that key has been deleted.
        let mut keys = member.send(RangeRequest::key(&*self.marker_key)).await?.kvs;
        keys.extend(member.send(first()).await?.kvs);
        Ok(keys)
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

    /// Appends a key with a new lease to the queue. Returns the lease, the new key and the first
    /// key. The two keys are the same if the queue was empty.
    async fn enqueue(&self, ttl: Duration) -> Result<(PendingLease, KeyValue, KeyValue)> {
        loop {
            let lease = PendingLease::grant(&self.client, seconds(ttl)).await?;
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

    fn put_marker(&self, marker: Marker, lease: i64) -> RequestOp {
        let put = PutRequest::new(&*self.marker_key, marker.to_string());
        RequestOp::set(PutRequest { lease, ..put })
    }

    /// Claims the lock for `own_key`, which is first in the queue. Returns false if that key is
    /// gone, or if another grant's marker exists.
    async fn claim(
        &self,
        own_key: &KeyValue,
        pending: &mut PendingLease,
        ttl: Duration,
    ) -> Result<bool> {
        let claim = Claim::new(token_of(own_key), seconds(ttl));
        let lease = self.client.send(LeaseGrantRequest { ttl: claim.lifetime() }).await?.id;
        pending.marker = Some(lease);
        let txn = TxnRequest {
            compare: vec![exists(own_key), Compare::created_at(&*self.marker_key, 0)],
            success: vec![self.put_marker(Marker::Held(claim), lease)],
            failure: vec![RequestOp::get(RangeRequest::key(&*self.marker_key))],
        };
        let response = self.client.send(txn).await?;
        // The marker already exists if a duplicate of this transaction created it.
        let is_claimed = response.succeeded || response.into_keys().any(|m| m.lease == lease);
        if !is_claimed {
            // This also keeps a late duplicate of the transaction from creating the marker.
            revoke(&self.client, lease).await?;
            pending.marker = None;
        }
        Ok(is_claimed)
    }

    /// Starts to count the TTL of the grant that `marker` names, unless another contender has. The
    /// caller has seen that the grant's queue key is gone.
    async fn mark_lost(&self, (key, marker): &(KeyValue, Marker)) -> Result<()> {
        let Marker::Held(Claim { token, ttl, .. }) = *marker else { return Ok(()) };
        // This lease is never revoked, because it may carry the marker even after an error.
        let lease = self.client.send(LeaseGrantRequest { ttl }).await?.id;
        let put = self.put_marker(Marker::Ending { token }, lease);
        if self.client.send(TxnRequest::when(Compare::unmodified(key), [put])).await?.succeeded {
            discard(&self.client, key.lease);
        }
        Ok(())
    }

    pub(super) async fn try_acquire(self, ttl: Duration) -> Result<AcquireOutcome> {
        // Check for a holder first, to avoid creating a lease for an attempt that will fail.
        let Snapshot { queued, marker } = self.head().await?;
        let first = queued.as_ref().map(token_of);
        if let Some(marker) = marker.filter(|(_, marker)| first != Some(marker.token())) {
            self.mark_lost(&marker).await?;
            return Ok(AcquireOutcome::Held { token: marker.1.token() });
        }
        if let Some(token) = first {
            return Ok(AcquireOutcome::Held { token });
        }
        let (mut lease, own_key, first) = self.enqueue(ttl).await?;
        let is_first = first.key == own_key.key;
        if is_first && self.claim(&own_key, &mut lease, ttl).await? {
            lease.keep();
            return Ok(AcquireOutcome::Acquired { token: token_of(&own_key) });
        }
        lease.leave_queue().await;
        Ok(AcquireOutcome::Held { token: if is_first { 0 } else { token_of(&first) } })
    }

    pub(super) async fn acquire(
        self,
        ttl: Duration,
        deadline: impl Future,
    ) -> Result<AcquireOutcome> {
        let mut deadline = std::pin::pin!(deadline);
        // If the lease expires during the wait, the waiter queues again.
        loop {
            let (mut lease, own_key, first) = self.enqueue(ttl).await?;
            let mut is_next = first.key == own_key.key;
            loop {
                if is_next && self.claim(&own_key, &mut lease, ttl).await? {
                    lease.keep();
                    return Ok(AcquireOutcome::Acquired { token: token_of(&own_key) });
                }
                // The deadline does not cut this short, so that even the shortest wait starts to
                // count a lost grant's TTL.
                let Some((ahead, revision)) = self.ahead_of(&own_key).await? else { break };
                let token = ahead.marker.as_ref().map_or(token_of(&first), |(_, m)| m.token());
                let obstacle = ahead.queued.or(ahead.marker.map(|(key, _)| key));
                is_next = obstacle.is_none();
                let Some(obstacle) = obstacle else { continue };
                tokio::select! {
                    is_queued = self.wait_behind(obstacle, revision, &lease) => {
                        if !is_queued? {
                            break;
                        }
                    }
                    _ = &mut deadline => {
                        lease.leave_queue().await;
                        return Ok(AcquireOutcome::Held { token });
                    }
                }
            }
        }
    }

    /// Returns the predecessor of `own_key` and the marker, with the revision of the read, or
    /// `None` if `own_key` no longer exists. A marker without a predecessor is marked as lost.
    async fn ahead_of(&self, own_key: &KeyValue) -> Result<Option<(Snapshot, i64)>> {
        let predecessor = RangeRequest {
            max_create_revision: own_key.create_revision - 1,
            ..self.first_key(rpc::SORT_DESCEND)
        };
        let read =
            TxnRequest { compare: vec![exists(own_key)], ..self.snapshot_request(predecessor) };
        let response = self.client.send(read).await?;
        if !response.succeeded {
            return Ok(None);
        }
        let revision = response.header.as_ref().map_or(0, |header| header.revision);
        let ahead = self.snapshot_of(response.into_keys())?;
        if let (None, Some(marker)) = (&ahead.queued, &ahead.marker) {
            self.mark_lost(marker).await?;
        }
        Ok(Some((ahead, revision)))
    }

    /// Waits until `key`, which was read at `revision`, may be gone, and renews the waiter's lease.
    /// Returns false if that lease has expired.
    async fn wait_behind(
        &self,
        key: KeyValue,
        revision: i64,
        lease: &PendingLease,
    ) -> Result<bool> {
        // A watch on a partitioned member reports nothing, so each watch lasts only until the next
        // keep-alive. The watch starts at the first revision after the read, so that no deletion is
        // missed.
        let _ = timeout(lease.ttl / 3, self.watch(key.key, revision + 1)).await;
        Ok(self.client.send(LeaseKeepAliveRequest { id: lease.id }).await?.ttl > 0)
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

    pub(super) async fn renew(self, token: u64, ttl: Duration, renewal: Renewal) -> Result<bool> {
        let ttl = seconds(ttl);
        loop {
            let Some((head, lease_ttl)) = self.keep_alive(token).await? else { return Ok(false) };
            let Snapshot { queued: Some(key), marker: Some((marker_key, marker)) } = head else {
                return Ok(false);
            };
            if marker.token() != token {
                return Ok(false);
            }
            // The lease's TTL cannot show a change, because etcd raises it to a minimum of its own.
            let claim = marker.claim().filter(|claim| ttl <= claim.ttl.min(lease_ttl));
            let next = match renewal {
                Renewal::Last => Marker::Ending { token },
                _ if claim.is_some_and(|claim| claim.ttl == ttl && claim.is_fresh()) => {
                    return Ok(true);
                }
                Renewal::Continuing => Marker::Held(Claim::new(token, ttl)),
            };
            // The TTL of an etcd lease is fixed, so both keys move to new leases.
            let Some(lease) = self.client.grant_unless_full(ttl).await? else {
                // If the old leases suffice, the move would only speed up a takeover after a crash.
                // That is not worth a held lock, but it is the whole purpose of a last renewal.
                if claim.is_none() || renewal == Renewal::Last {
                    return Err(full());
                }
                let keep_alive = LeaseKeepAliveRequest { id: marker_key.lease };
                return Ok(self.client.send(keep_alive).await?.ttl > 0);
            };
            let marker_lease = match next.claim().map(Claim::lifetime) {
                Some(ttl) => self.client.send(LeaseGrantRequest { ttl }).await?.id,
                None => lease,
            };
            let put = PutRequest { lease, ..PutRequest::new(&*key.key, &*key.value) };
            let txn = TxnRequest {
                compare: vec![Compare::unmodified(&key), Compare::unmodified(&marker_key)],
                success: vec![RequestOp::set(put), self.put_marker(next, marker_lease)],
                failure: Vec::new(),
            };
            // Unless this attempt succeeds, the keys may be attached to the old or the new leases.
            // The unused ones then expire.
            if self.client.send(txn).await?.succeeded {
                discard(&self.client, key.lease);
                discard(&self.client, marker_key.lease);
                return Ok(true);
            }
        }
    }

    /// Renews the lease of the grant `token`. Returns the holder's key with the marker, and the
    /// lease TTL in seconds. Returns `None` if the grant is not current or was preempted.
    async fn keep_alive(&self, token: u64) -> Result<Option<(Snapshot, i64)>> {
        // Both requests go to the same member. A keep-alive does not pass through Raft, so a
        // deposed leader can acknowledge it without effect. The linearizable read proves that the
        // member knew the current leader after this call began. If the leader changes after the
        // read, the new leader restarts the TTL of every lease.
        let attempt = |channel: MemberChannel| async move {
            let head = match self.snapshot_of(self.read_head(&channel).await?) {
                Ok(head) => head,
                Err(error) => return Ok(Err(error)),
            };
            let is_renewable =
                |key: &&KeyValue| self.is_own(key, token) && !key.value.ends_with(PREEMPTED);
            let Some(key) = head.queued.as_ref().filter(is_renewable) else { return Ok(Ok(None)) };
            let ttl = channel.send(LeaseKeepAliveRequest { id: key.lease }).await?.ttl;
            Ok(Ok((ttl > 0).then_some((head, ttl))))
        };
        self.client.hedge(attempt).await?
    }

    /// Ends a grant on which nobody relies. Removes its marker even if its lease has ended.
    pub(super) async fn release(self, token: u64) -> Result<bool> {
        let Snapshot { queued, marker } = self.head().await?;
        let key = queued.filter(|key| token_of(key) == token);
        if key.as_ref().is_some_and(|key| !self.is_own(key, token)) {
            return Ok(false);
        }
        let marker = marker.filter(|(_, marker)| marker.token() == token).map(|(key, _)| key);
        if let Some(first) = marker.as_ref().or(key.as_ref()) {
            self.delete(first, marker.as_ref(), key.as_ref()).await?;
        }
        Ok(key.is_some())
    }

    /// Ends a grant whose holder may still be at work. If its lease has ended, its marker stays.
    pub(super) async fn release_refused(self, token: u64) -> Result<bool> {
        let Snapshot { queued, marker } = self.head().await?;
        let Some(key) = queued.filter(|key| self.is_own(key, token)) else { return Ok(false) };
        let marker = marker.filter(|(_, marker)| marker.token() == token).map(|(key, _)| key);
        self.delete(&key, marker.as_ref(), Some(&key)).await?;
        Ok(true)
    }

    /// Deletes the marker and the queue key of a grant, if `required` still exists.
    async fn delete(
        &self,
        required: &KeyValue,
        marker: Option<&KeyValue>,
        queued: Option<&KeyValue>,
    ) -> Result<()> {
        // The marker comes first, or a waiter would take it for that of a lost grant.
        let keys = || marker.into_iter().chain(queued);
        let deletes: Vec<_> = keys().map(|key| RequestOp::delete(&*key.key)).collect();
        match self.client.send_unless_full(TxnRequest::when(exists(required), deletes)).await? {
            Some(response) if response.succeeded => {
                keys().for_each(|key| discard(&self.client, key.lease));
            }
            // The condition is also false if a duplicate of this transaction has deleted the keys.
            Some(_) => queued.into_iter().for_each(|key| discard(&self.client, key.lease)),
            None => {
                for key in keys() {
                    revoke(&self.client, key.lease).await?;
                }
            }
        }
        Ok(())
    }

    pub(super) async fn holder(self) -> Result<Option<ReportedHolder>> {
        let Snapshot { queued, marker } = self.head().await?;
        // Behind the marker of a lost grant, the first in the queue is only a waiter.
        let holds = |key: &KeyValue| marker.is_none_or(|(_, m)| m.token() == token_of(key));
        let Some(key) = queued.filter(holds) else { return Ok(None) };
        let lease = self.client.send(LeaseTimeToLiveRequest { id: key.lease }).await?;
        // Round up, so that a lease in its last second is not reported as expired.
        let remaining = u64::try_from(lease.ttl.saturating_add(1).min(lease.granted_ttl));
        Ok(Some(ReportedHolder {
            node: String::from_utf8_lossy(node_of(&key)).into_owned(),
            token: token_of(&key),
            remaining: Some(Duration::from_secs(remaining.unwrap_or(0))),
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
        let value = [&key.value[..], PREEMPTED].concat();
        // A concurrent renewal may have moved the key to another lease, which the key must keep.
        let put = PutRequest { ignore_lease: true, ..PutRequest::new(&*key.key, value) };
        self.client.send(TxnRequest::when(exists(&key), [RequestOp::set(put)])).await.map(drop)
    }
}
