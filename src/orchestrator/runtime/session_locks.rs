//! Lets a session's own locks serve as the [locks around runs](super::run_lock).

use std::sync::Arc;
use std::time::Duration;

use crate::base::{Result, Status, Token};
use crate::engine::lock_service::plug::{
    AcquireOutcome, Capabilities, LockService, ReportedHolder,
};
use crate::node::options::{LockOptions, Renew, TTL_MAX, TTL_MIN};
use crate::node::session::Session;

/// Adapts a session's locks to `LockService`.
struct SessionLockService(Session);

impl Session {
    /// Returns this session's locks as a [`LockService`], for
    /// [`super::Orchestrator::set_distributed_lock`]. Its tokens are fencing tokens.
    pub fn lock_service(&self) -> Arc<dyn LockService> {
        Arc::new(SessionLockService(self.clone()))
    }
}

impl LockService for SessionLockService {
    fn node_id(&self) -> Result<String> {
        Ok(self.0.name().to_owned())
    }

    fn capabilities(&self) -> Capabilities {
        // The caller counts on the whole TTL, but the lock of a node that is cut off ends with its
        // session. The last renewal of that session may be a third of its TTL older.
        let engine = &self.0.context.engine;
        let can_be_cut_off = engine.needs_quorum() || engine.lock_service().is_some();
        let ttl_max = if can_be_cut_off { self.0.state.ttl() * 2 / 3 } else { TTL_MAX };
        Capabilities {
            fencing: true,
            renew: true,
            linearizable_reads: true,
            ttl_min: TTL_MIN,
            ttl_max: ttl_max.max(TTL_MIN),
            ..Capabilities::default()
        }
    }

    fn try_acquire(&self, key: &[u8], ttl: Duration, _timeout: Duration) -> Result<AcquireOutcome> {
        let options = LockOptions { ttl, renew: Renew::Manual, ..LockOptions::default() };
        match self.0.try_acquire_token(key, &options) {
            Ok(token) => Ok(AcquireOutcome::Acquired { token: token.0 }),
            Err(e) if matches!(e.status(), Status::Busy | Status::LockDelay) => {
                Ok(AcquireOutcome::Held { token: e.token() })
            }
            Err(e) => Err(e),
        }
    }

    fn release(&self, key: &[u8], token: u64, _timeout: Duration) -> Result<bool> {
        match self.0.release(key, Token(token)) {
            Ok(()) => Ok(true),
            Err(e) if e.status() == Status::NotHolder => Ok(false),
            Err(e) => Err(e),
        }
    }

    fn renew(&self, key: &[u8], token: u64, ttl: Duration, _timeout: Duration) -> Result<bool> {
        match self.0.renew(key, Token(token), ttl) {
            Ok(_) => Ok(true),
            Err(e) if e.status() == Status::NotHolder => Ok(false),
            Err(e) => Err(e),
        }
    }

    fn holder(&self, key: &[u8], _timeout: Duration) -> Result<Option<ReportedHolder>> {
        let holder = self.0.holder(key)?;
        Ok(holder.map(|h| ReportedHolder {
            node: h.node,
            token: h.token.0,
            remaining: Some(h.remaining),
        }))
    }
}
