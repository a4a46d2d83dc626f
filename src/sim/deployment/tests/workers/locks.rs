//! A lock service for the locks around runs, which can be down or slow.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use crate::base::sync::lock;
use crate::base::{Result, Status, thread};
use crate::engine::lock_service::plug::{
    AcquireOutcome, Capabilities, LockService, ReportedHolder,
};

struct Grant {
    worker: &'static str,
    token: u64,
    expires: Instant,
}

type Grants = BTreeMap<Vec<u8>, Grant>;

#[derive(Default)]
pub struct LockTable {
    grants: Mutex<Grants>,
    last_token: AtomicU64,
    pub is_down: AtomicBool,
    /// How long the response to the next release takes.
    pub release_time: Mutex<Duration>,
}

impl LockTable {
    pub fn is_held_by(&self, key: &str, worker: &str) -> bool {
        let grants = lock(&self.grants);
        grants.get(key.as_bytes()).is_some_and(|g| g.worker == worker && g.expires > thread::now())
    }

    /// Returns the grants that have not expired.
    fn reach(&self) -> Result<MutexGuard<'_, Grants>> {
        if self.is_down.load(SeqCst) {
            return Err(Status::Unavailable.into());
        }
        let mut grants = lock(&self.grants);
        grants.retain(|_, grant| grant.expires > thread::now());
        Ok(grants)
    }
}

/// One worker's connection to the service.
pub struct RunLocks {
    pub table: Arc<LockTable>,
    pub worker: &'static str,
}

impl LockService for RunLocks {
    fn node_id(&self) -> Result<String> {
        Ok(self.worker.to_owned())
    }

    fn capabilities(&self) -> Capabilities {
        Capabilities {
            fencing: true,
            renew: true,
            linearizable_reads: true,
            ttl_max: Duration::from_secs(3_600),
            ..Capabilities::default()
        }
    }

    fn try_acquire(&self, key: &[u8], ttl: Duration, _: Duration) -> Result<AcquireOutcome> {
        let mut grants = self.table.reach()?;
        if let Some(grant) = grants.get(key) {
            return Ok(AcquireOutcome::Held { token: grant.token });
        }
        let token = self.table.last_token.fetch_add(1, SeqCst) + 1;
        let grant = Grant { worker: self.worker, token, expires: thread::now() + ttl };
        grants.insert(key.to_vec(), grant);
        Ok(AcquireOutcome::Acquired { token })
    }

    fn release(&self, key: &[u8], token: u64, _: Duration) -> Result<bool> {
        let mut grants = self.table.reach()?;
        let is_held = grants.get(key).is_some_and(|grant| grant.token == token);
        if is_held {
            grants.remove(key);
        }
        drop(grants);
        let time = std::mem::take(&mut *lock(&self.table.release_time));
        thread::sleep(time);
        Ok(is_held)
    }

    fn renew(&self, key: &[u8], token: u64, ttl: Duration, _: Duration) -> Result<bool> {
        let mut grants = self.table.reach()?;
        let grant = grants.get_mut(key).filter(|grant| grant.token == token);
        Ok(grant.map(|grant| grant.expires = thread::now() + ttl).is_some())
    }

    fn holder(&self, key: &[u8], _: Duration) -> Result<Option<ReportedHolder>> {
        Ok(self.table.reach()?.get(key).map(|grant| ReportedHolder {
            node: grant.worker.to_owned(),
            token: grant.token,
            remaining: Some(grant.expires - thread::now()),
        }))
    }
}
