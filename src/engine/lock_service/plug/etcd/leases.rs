//! Revokes the etcd leases that no grant needs.

use std::time::Duration;

use tokio::runtime::Handle;
use tokio::time::{sleep, timeout};
use tonic::Code;

use super::client::{CONNECT_TIMEOUT, EtcdClient};
use super::rpc::{LeaseGrantRequest, LeaseRevokeRequest};
use crate::base::{Error, Result, Status, task};

/// Delay before a lease that may block a lock is revoked again.
const RETRY_DELAY: Duration = Duration::from_millis(500);

/// Owns the leases of a queue key and its marker until the caller has acquired the lock. Dropping
/// this value revokes them, so that a call that fails or times out does not block the lock for a
/// whole TTL.
pub(super) struct PendingLease {
    /// `None` once nothing must be revoked on drop.
    client: Option<EtcdClient>,
    /// The lease of the queue key.
    pub(super) id: i64,
    pub(super) ttl: Duration,
    /// The lease of the marker, while a claim may have succeeded.
    pub(super) marker: Option<i64>,
}

impl PendingLease {
    pub(super) async fn grant(client: &EtcdClient, ttl: i64) -> Result<PendingLease> {
        let granted = client.send(LeaseGrantRequest { ttl }).await?;
        let ttl = Duration::from_secs(granted.ttl.unsigned_abs().max(1));
        Ok(PendingLease { client: Some(client.clone()), id: granted.id, ttl, marker: None })
    }

    pub(super) fn keep(mut self) {
        self.client = None;
    }

    pub(super) async fn leave_queue(mut self) {
        if let Some(client) = &self.client
            && revoke(client, self.id).await.is_ok()
        {
            self.client = None;
        }
    }
}

impl Drop for PendingLease {
    fn drop(&mut self) {
        let (Some(client), Ok(runtime)) = (self.client.take(), Handle::try_current()) else {
            return;
        };
        // The marker goes first, or a waiter would take it for that of a lost grant.
        let leases = self.marker.into_iter().chain([self.id]);
        // The retries outlast the TTL, which etcd restarts after an outage. They end with the
        // runtime. No lease is granted during an outage, so their number does not grow.
        task::spawn_on(&runtime, async move {
            for id in leases {
                while revoke(&client, id).await.is_err_and(|e| e.status() == Status::Unavailable) {
                    sleep(RETRY_DELAY).await;
                }
            }
        });
    }
}

/// Revokes a lease, which deletes its keys. A lease that has ended is no error.
pub(super) async fn revoke(client: &EtcdClient, id: i64) -> Result<()> {
    let request = client.hedge(|channel| async move {
        match channel.send(LeaseRevokeRequest { id }).await {
            Err(status) if status.code() == Code::NotFound => Ok(()),
            result => result,
        }
    });
    let timed_out = |_| Error::new(Status::Unavailable, "etcd did not respond");
    timeout(CONNECT_TIMEOUT, request).await.map_err(timed_out)?
}

/// Revokes a lease that blocks no lock, in the background.
pub(super) fn discard(client: &EtcdClient, id: i64) {
    let client = client.clone();
    task::spawn(async move {
        if let Err(error) = revoke(&client, id).await {
            tracing::debug!(lease = id, %error, "cannot revoke an etcd lease; it will expire");
        }
    });
}
