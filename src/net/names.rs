//! [`PeerAddress`]: an address of a peer, with the last DNS records that its name had.
//!
//! Followers do not connect to each other, and a client connects to one member. The connections
//! that replace a failed leader are therefore new, and must not depend on DNS being up at that
//! moment. So a name is looked up as soon as its peer is known, and regularly from then on. A
//! lookup that fails or hangs leaves the previous records in place. Outdated records are harmless,
//! because the handshake identifies the process behind an address.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio::runtime::Handle;
use tokio::sync::Notify;
use tokio::task::AbortHandle;
use tokio::time::timeout;

use super::transport::Transport;
use crate::base::{Error, Result, Status, task, watch};

/// DNS lookup timeout. A resolver waits 5 s before it retries an unresponsive server, so this
/// timeout allows for several retries.
pub(super) const LOOKUP_TIMEOUT: Duration = Duration::from_secs(30);
/// Interval between the lookups of a name that nobody dials.
const REFRESH_INTERVAL: Duration = Duration::from_secs(30);
/// How long a connection attempt waits for newer records than those that are known. It must be well
/// below an election timeout.
const FRESH_RECORDS_WAIT: Duration = Duration::from_millis(50);

pub(super) struct PeerAddress {
    pub text: String,
    /// `None` if the address is numeric.
    lookups: Option<Lookups>,
}

/// The task that looks a name up. It runs one lookup at a time, however many links are dialling.
struct Lookups {
    records: watch::Receiver<Result<Vec<String>>>,
    wanted: Arc<Notify>,
    task: AbortHandle,
}

impl Drop for Lookups {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl PeerAddress {
    pub fn new(text: String, transport: &Arc<dyn Transport>, runtime: &Handle) -> PeerAddress {
        let lookups = text.parse::<SocketAddr>().is_err().then(|| {
            let (sender, records) = watch::channel(Err(unanswered(&text)));
            let wanted = Arc::<Notify>::default();
            let task = look_up(text.clone(), transport.clone(), wanted.clone(), sender);
            Lookups { records, wanted, task: task::spawn_on(runtime, task).abort_handle() }
        });
        PeerAddress { text, lookups }
    }

    /// Returns the numeric addresses: the current ones if DNS answers quickly, and otherwise the
    /// last that were known. Fails only if no lookup has ever succeeded.
    pub async fn resolve(&self) -> Result<Vec<String>> {
        let Some(lookups) = &self.lookups else { return Ok(vec![self.text.clone()]) };
        let mut records = lookups.records.clone();
        let is_known = records.borrow_and_update().is_ok();
        lookups.wanted.notify_waiters();
        let limit = if is_known { FRESH_RECORDS_WAIT } else { LOOKUP_TIMEOUT };
        drop(timeout(limit, records.changed()).await);
        records.borrow().clone()
    }
}

fn unanswered(name: &str) -> Error {
    Error::new(Status::Unavailable, format!("the DNS lookup of {name} has not been answered"))
}

async fn look_up(
    name: String,
    transport: Arc<dyn Transport>,
    wanted: Arc<Notify>,
    records: watch::Sender<Result<Vec<String>>>,
) {
    let mut is_stale = false;
    loop {
        let result = timeout(LOOKUP_TIMEOUT, transport.resolve(&name)).await;
        let result = result.unwrap_or_else(|_| Err(unanswered(&name)));
        // Listen first, so that a caller who has seen this result can ask for the next.
        let is_wanted = wanted.notified();
        records.send_modify(|known| match result {
            Err(error) if known.is_ok() => {
                if !std::mem::replace(&mut is_stale, true) {
                    tracing::warn!("{}; keeping its last addresses", error.message());
                }
            }
            result => (*known, is_stale) = (result, false),
        });
        drop(timeout(REFRESH_INTERVAL, is_wanted).await);
    }
}
