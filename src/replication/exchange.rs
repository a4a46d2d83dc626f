//! The messages of failsafe, and [`PromiseExchange`], which matches promises to their requests.
//! `group::promises` describes the protocol.
//!
//! One message covers all groups that two servers share. The transport authenticates both servers
//! as the identities that they have registered. A response must also repeat the nonce of a request
//! in flight, so it cannot be replayed, and must name the replica's registered host.

use std::collections::BTreeMap;
use std::time::Duration;

use super::command::{CallId, CallResult, DriverCommand};
use crate::base::codec::EnvelopeKind;
use crate::base::tagged::{self, Decode, Encode};
use crate::base::{Error, LocalTime, Moment, Result, Token};
use crate::ledger::replication::{FailsafeEndpoint, GroupId, LogPosition, ReplicaId};

/// Maximum size of a message, in bytes.
const MESSAGE_MAX: usize = 1 << 20;
/// Maximum number of groups in a message.
pub(super) const MESSAGE_GROUPS_MAX: usize = 4_096;

/// Whether a primary can serve, and by what right.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) enum PrimaryStanding {
    /// It holds the ledger's lease.
    #[n(0)]
    Leased,
    /// It serves on promises.
    #[n(1)]
    Promised,
    /// Its gate is closed, it has a fault, or its writes have waited too long for the ledger.
    #[n(2)]
    Unable,
}

/// Identifies a request among all that any process has sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) struct RequestNonce {
    #[n(0)]
    pub(crate) process: u64,
    #[n(1)]
    pub(crate) call: CallId,
}

/// A request for one group's promise.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) struct WantedPromise {
    #[n(0)]
    pub(crate) group: GroupId,
    #[n(1)]
    pub(crate) epoch: Token,
    #[n(2)]
    pub(crate) standing: PrimaryStanding,
    /// The end of the primary's client writes, from which the replica computes its own lag.
    #[cbor(n(3), decode_with = "tagged::optional")]
    pub(crate) written: Option<LogPosition>,
}

#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) struct PromiseRequest {
    #[n(0)]
    pub(crate) nonce: RequestNonce,
    #[n(1)]
    pub(crate) wanted: Vec<WantedPromise>,
}

/// A replica's promise to report in no election for the lease TTL of `epoch`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) struct Promise {
    #[n(0)]
    pub(crate) group: GroupId,
    #[n(1)]
    pub(crate) epoch: Token,
    #[n(2)]
    pub(crate) replica_id: ReplicaId,
    #[cbor(n(3), decode_with = "tagged::optional")]
    pub(crate) position: Option<LogPosition>,
    /// Whether the host can reach the primary; `None` if it cannot tell.
    #[n(4)]
    pub(crate) is_link_up: Option<bool>,
}

/// The promises that a server gives. It omits those that it refuses.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) struct PromiseResponse {
    #[n(0)]
    pub(crate) nonce: RequestNonce,
    #[n(1)]
    pub(crate) promises: Vec<Promise>,
}

impl PromiseRequest {
    pub(crate) fn to_bytes(&self) -> Result<Vec<u8>> {
        tagged::encode(EnvelopeKind::PromiseRequest, self)
    }

    pub(crate) fn from_bytes(bytes: &[u8]) -> Result<PromiseRequest> {
        tagged::decode(EnvelopeKind::PromiseRequest, bytes, MESSAGE_MAX)
    }
}

impl PromiseResponse {
    pub(crate) fn to_bytes(&self) -> Result<Vec<u8>> {
        tagged::encode(EnvelopeKind::PromiseResponse, self)
    }

    pub(crate) fn from_bytes(bytes: &[u8]) -> Result<PromiseResponse> {
        tagged::decode(EnvelopeKind::PromiseResponse, bytes, MESSAGE_MAX)
    }
}

/// A promise, as its primary counts it.
#[derive(Clone, Copy, Debug)]
pub(super) struct ReceivedPromise {
    pub(super) promise: Promise,
    /// When the request was sent.
    pub(super) sent: Moment,
    /// Revision of the primary's table at that time.
    pub(super) rev: u64,
}

impl ReceivedPromise {
    pub(super) fn sent_at(&self) -> LocalTime {
        self.sent.into()
    }
}

/// The arrival of a promise.
#[derive(Clone, Copy, Debug)]
pub(super) struct PromiseReceipt {
    pub(super) group: GroupId,
    /// True if it differs from the replica's last one only in its time and position.
    pub(super) is_renewal: bool,
}

/// The promises to request from one server.
#[derive(Debug, Default)]
pub(super) struct RequestBatch {
    pub(super) wanted: Vec<WantedPromise>,
    /// The longest of the groups' lease TTLs. A later answer is worthless.
    pub(super) timeout: Duration,
}

#[derive(Debug)]
struct SentRequest {
    node: String,
    request: PromiseRequest,
    rev: u64,
}

/// A node's requests in flight, and the latest promise of each replica.
#[derive(Debug, Default)]
pub(super) struct PromiseExchange {
    pending: BTreeMap<CallId, SentRequest>,
    received: BTreeMap<GroupId, BTreeMap<String, ReceivedPromise>>,
    /// Why the last request to each server has failed.
    errors: BTreeMap<String, Error>,
}

impl PromiseExchange {
    /// Returns the command that sends a request.
    pub(super) fn send(
        &mut self,
        (node, to): (&str, &FailsafeEndpoint),
        mut request: PromiseRequest,
        rev: u64,
        timeout: Duration,
    ) -> Result<DriverCommand> {
        request.wanted.sort_by_key(|wanted| wanted.group);
        let call = request.nonce.call;
        let command = DriverCommand::RequestPromises {
            call,
            to: to.clone(),
            request: request.to_bytes()?,
            timeout,
        };
        self.pending.insert(call, SentRequest { node: node.to_owned(), request, rev });
        Ok(command)
    }

    pub(super) fn awaits(&self, call: CallId) -> bool {
        self.pending.contains_key(&call)
    }

    /// Completes a request. Returns the groups that have received a promise.
    pub(super) fn on_result(&mut self, call: CallId, result: CallResult) -> Vec<PromiseReceipt> {
        let Some(request) = self.pending.remove(&call) else { return Vec::new() };
        let recorded = match result {
            CallResult::Promises { sent, response } => self.record(&request, sent, &response),
            CallResult::Failed(error) => Err(error),
            _ => Ok(Vec::new()),
        };
        match &recorded {
            Ok(_) => _ = self.errors.remove(&request.node),
            Err(error) => _ = self.errors.insert(request.node, error.clone()),
        }
        recorded.unwrap_or_default()
    }

    fn record(
        &mut self,
        sent_request: &SentRequest,
        sent: Moment,
        response: &[u8],
    ) -> Result<Vec<PromiseReceipt>> {
        let SentRequest { node, request, rev } = sent_request;
        let response = PromiseResponse::from_bytes(response)?;
        let is_wanted = |promise: &Promise| {
            let index = request.wanted.binary_search_by_key(&promise.group, |wanted| wanted.group);
            index.is_ok_and(|index| request.wanted[index].epoch == promise.epoch)
        };
        let is_replay = response.nonce != request.nonce;
        if is_replay || !response.promises.iter().all(is_wanted) {
            return Err(Error::invalid("response", "it answers another request"));
        }
        let mut receipts = Vec::new();
        for &promise in &response.promises {
            let received = ReceivedPromise { promise, sent, rev: *rev };
            let replicas = self.received.entry(promise.group).or_default();
            let mut is_renewal = false;
            if let Some(latest) = replicas.get_mut(node) {
                is_renewal = Promise { position: promise.position, ..latest.promise } == promise;
                if received.sent_at() > latest.sent_at() {
                    *latest = received;
                }
            } else {
                replicas.insert(node.clone(), received);
            }
            receipts.push(PromiseReceipt { group: promise.group, is_renewal });
        }
        Ok(receipts)
    }

    pub(super) fn latest(&self, group: GroupId, node: &str) -> Option<&ReceivedPromise> {
        self.received.get(&group)?.get(node)
    }

    pub(super) fn error(&self, node: &str) -> Option<&Error> {
        self.errors.get(node)
    }

    pub(super) fn forget(&mut self, group: GroupId) {
        self.received.remove(&group);
    }

    /// Forgets the groups for which `is_primary` is false.
    pub(super) fn retain(&mut self, is_primary: impl Fn(GroupId) -> bool) {
        self.received.retain(|group, _| is_primary(*group));
    }
}
