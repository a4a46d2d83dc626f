//! Wire messages between clients and members.

use crate::base::codec::{self, Decode, Encode, EnvelopeKind};
use crate::base::{Error, Key, Result, SessionId, Status, Token};
use crate::ledger::{
    Event, HolderChange, KeyPattern, LockView, OpResult, Query, QueryResult, Request,
    TerminationReason, WaitAbortReason,
};
use crate::net::{AdminCommand, MemberHealth, Method};

/// RPC method that takes a [`ClientRequest`] and returns a [`ClientResponse`].
pub const CALL: Method = Method(16);
/// Method for events that a member pushes to a client. The payload is a list of [`SessionEvent`]s.
pub const EVENTS: Method = Method(17);
/// Method by which a member notifies a client that the leader or the membership has changed. The
/// notification has no payload.
pub const MEMBERS_CHANGED: Method = Method(18);

/// Maximum number of operations in a [`ClientRequest::Run`], and of sessions in a
/// [`ClientRequest::Attach`].
pub const OPERATIONS_MAX: usize = 1024;

/// Maximum message size in either direction, in bytes. Only the response to a
/// [`ClientRequest::LongQuery`] may be larger.
const MESSAGE_MAX: usize = 1 << 20;
/// Maximum size of the response to a [`ClientRequest::LongQuery`], in bytes.
pub const LONG_RESPONSE_MAX: usize = 16 << 20;
/// Maximum size of a chunk of a snapshot, in bytes.
pub const SNAPSHOT_CHUNK_BYTES: usize = 256 << 10;
/// Approximate size at which a batch of events is split into another message, in bytes.
const EVENTS_BYTES: usize = 256 << 10;

/// A request from a client to a member.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum ClientRequest {
    /// Executes operations in order and returns all results in one response. The operations'
    /// sessions must be attached to the connection.
    Run {
        /// The operations, at most [`OPERATIONS_MAX`].
        ops: Vec<Request>,
        /// How long the client waits for the response, in milliseconds.
        timeout_ms: u64,
    },
    /// Attaches sessions to the connection. The client can then send the sessions' operations and
    /// receive their events on this connection. The secret that a session was opened with proves
    /// that the client owns it.
    Attach {
        /// The sessions, each with its secret.
        sessions: Vec<(SessionId, u128)>,
    },
    /// Reads cluster state.
    Query(ClientQuery),
    /// Starts a watch. The connection receives the current state of the matching keys, followed by
    /// their changes.
    Watch(KeyPattern),
    /// Cancels the watch on this pattern.
    Unwatch(KeyPattern),
    /// Runs an administrative command. Only the leader can execute it.
    Admin(AdminCommand),
    /// Like [`ClientRequest::Query`], but allows a chunked response larger than 1 MiB.
    LongQuery(ClientQuery),
    /// Reads the next chunk of a snapshot of the replicated state. Requires the `admin` permission.
    SnapshotChunk {
        /// If true, the member starts a new snapshot, which is at least as recent as this request.
        is_first: bool,
    },
}

/// A read of cluster state.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum ClientQuery {
    /// Reads the ledger. The result is at least as recent as the query.
    Ledger(Query),
    /// Reads the responding member's view of the membership. Needs no quorum.
    Members,
    /// Reads a lock from the responding member's local state, which may be stale.
    Local(Key),
    /// An idempotent call to the member's node, with an opaque payload. Needs no quorum.
    Call(Vec<u8>),
    /// Reads the responding member's local copy of the ledger, which may be stale. Needs no quorum.
    LocalLedger(Query),
}

/// One node's view of a cluster member, as reported to clients.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode, serde::Serialize)]
pub struct Member {
    /// The member's node ID.
    pub name: String,
    /// The member's network address.
    pub address: String,
    /// Whether the member is a voter. A non-voter is a learner that is still catching up.
    pub voter: bool,
    /// Whether the member is the leader.
    pub leader: bool,
    /// One past the index of the member's last persisted log entry. Known only to the leader.
    pub log_end: Option<u64>,
    /// Whether the member replicates the log. Known only to the leader. [`MemberHealth::observed`]
    /// combines this value with the result of the caller's own attempt to reach the member.
    pub health: MemberHealth,
}

/// Result of a [`ClientQuery`].
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum ClientQueryResult {
    /// Result of [`ClientQuery::Ledger`].
    Ledger(QueryResult),
    /// Result of [`ClientQuery::Members`]: the Raft term and the member list.
    Members(u64, Vec<Member>),
    /// Result of [`ClientQuery::Local`]: the lock, the member's last applied index, and the
    /// milliseconds since that entry was applied.
    Local(Option<LockView>, u64, u64),
    /// Result of [`ClientQuery::Call`].
    Call(Vec<u8>),
    /// Result of [`ClientQuery::LocalLedger`]: the query result, the member's last applied index,
    /// and the milliseconds since that entry was applied.
    LocalLedger(QueryResult, u64, u64),
    /// Result of [`ClientRequest::SnapshotChunk`]. An empty chunk marks the end.
    SnapshotChunk(Vec<u8>),
}

/// A member's response to a [`ClientRequest`].
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct ClientResponse {
    /// The leader's address, if the leader is known and is not the responding member.
    pub leader: Option<String>,
    /// Results of [`ClientRequest::Run`], one for each operation.
    pub results: Vec<OpResult>,
    /// Result of [`ClientRequest::Query`].
    pub query_result: Option<ClientQueryResult>,
}

/// A session or watch event.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum SessionEvent {
    /// See [`Event::Granted`]. The fields are the session, request ID, token, and remaining TTL in
    /// milliseconds.
    Granted(SessionId, u64, Token, u64),
    /// See [`Event::WaitEnded`]. The fields are the session, request ID and reason.
    WaitEnded(SessionId, u64, WaitAbortReason),
    /// See [`Event::Lost`].
    Lost(SessionId, Key, Token, TerminationReason),
    /// See [`Event::SessionEnded`].
    SessionEnded(SessionId, TerminationReason),
    /// See [`Event::RevokeRequested`]. The fields are the session, key, token, requester, reason,
    /// and the milliseconds until the lock is forcibly revoked.
    RevokeRequested(SessionId, Key, Token, String, String, Option<u64>),
    /// One chunk of a watch's initial state. The flag is `true` for the last chunk. Each entry has
    /// a revision, the sequence number of its change. Revisions from different members are not
    /// comparable, so the client replaces them with its own.
    WatchInitialState(KeyPattern, Vec<HolderChange>, bool),
    /// Changes to the watched keys after the initial state.
    WatchChanges(KeyPattern, Vec<HolderChange>),
}

impl SessionEvent {
    /// Converts a ledger event, and returns it with its target session. Returns `None` for events
    /// that are not forwarded to client sessions.
    pub fn from_event(event: &Event) -> Option<(SessionId, SessionEvent)> {
        Some(match event {
            Event::Granted { session, req, token, remaining_ms } => {
                (*session, SessionEvent::Granted(*session, *req, *token, *remaining_ms))
            }
            Event::WaitEnded { session, req, reason } => {
                (*session, SessionEvent::WaitEnded(*session, *req, *reason))
            }
            Event::Lost { session, key, token, reason } => {
                (*session, SessionEvent::Lost(*session, key.clone(), *token, *reason))
            }
            Event::SessionEnded { session, reason } => {
                (*session, SessionEvent::SessionEnded(*session, *reason))
            }
            Event::RevokeRequested { session, key, token, by, reason, force_after_ms } => (
                *session,
                SessionEvent::RevokeRequested(
                    *session,
                    key.clone(),
                    *token,
                    by.clone(),
                    reason.clone(),
                    *force_after_ms,
                ),
            ),
            Event::Changed(_) | Event::Recorded(_) => {
                return None;
            }
        })
    }

    /// Converts back to a ledger event. Returns `None` for watch events.
    pub fn into_event(self) -> Option<Event> {
        Some(match self {
            SessionEvent::Granted(session, req, token, remaining_ms) => {
                Event::Granted { session, req, token, remaining_ms }
            }
            SessionEvent::WaitEnded(session, req, reason) => {
                Event::WaitEnded { session, req, reason }
            }
            SessionEvent::Lost(session, key, token, reason) => {
                Event::Lost { session, key, token, reason }
            }
            SessionEvent::SessionEnded(session, reason) => Event::SessionEnded { session, reason },
            SessionEvent::RevokeRequested(session, key, token, by, reason, force_after_ms) => {
                Event::RevokeRequested { session, key, token, by, reason, force_after_ms }
            }
            SessionEvent::WatchInitialState(..) | SessionEvent::WatchChanges(..) => return None,
        })
    }
}

/// Encodes a request.
///
/// # Errors
/// [`Status::Limit`] if the request is too large.
pub(super) fn encode_request(request: &ClientRequest) -> Result<Vec<u8>> {
    codec::encode(EnvelopeKind::Client, request)
}

/// Decodes a request.
///
/// # Errors
/// [`Status::DataCorrupt`] if `bytes` is not a valid request.
pub fn decode_request(bytes: &[u8]) -> Result<ClientRequest> {
    codec::decode(EnvelopeKind::Client, bytes, MESSAGE_MAX)
}

/// Encodes a response.
///
/// # Errors
/// [`Status::Limit`] if the response is too large.
pub fn encode_response(response: &ClientResponse) -> Result<Vec<u8>> {
    encode_within(response, MESSAGE_MAX)
}

/// Encodes the response to a [`ClientRequest::LongQuery`].
///
/// # Errors
/// [`Status::Limit`] if the response is too large.
pub fn encode_long_response(response: &ClientResponse) -> Result<Vec<u8>> {
    encode_within(response, LONG_RESPONSE_MAX)
}

fn encode_within(response: &ClientResponse, max: usize) -> Result<Vec<u8>> {
    let bytes = codec::encode(EnvelopeKind::Client, response)?;
    if bytes.len() <= max {
        return Ok(bytes);
    }
    let length = bytes.len();
    let text = match response.query_result.as_ref().and_then(single_lock) {
        Some(lock) => format!(
            "cannot return lock {}: with {} holders and {} waiters, the response is {length} \
             bytes (limit {max})",
            lock.key,
            lock.holders.len(),
            lock.waiters.len()
        ),
        None => format!(
            "cannot send the response: it is {length} bytes (limit {max}); \
             request fewer entries"
        ),
    };
    Err(Error::new(Status::Limit, text))
}

/// Returns the lock in `result`, if the result consists of exactly one lock.
fn single_lock(result: &ClientQueryResult) -> Option<&LockView> {
    match result {
        ClientQueryResult::Local(lock, ..)
        | ClientQueryResult::Ledger(QueryResult::Lock(lock))
        | ClientQueryResult::LocalLedger(QueryResult::Lock(lock), ..) => lock.as_ref(),
        ClientQueryResult::Ledger(QueryResult::Locks(locks, _))
        | ClientQueryResult::LocalLedger(QueryResult::Locks(locks, _), ..) => {
            locks.first().filter(|_| locks.len() == 1)
        }
        _ => None,
    }
}

/// Decodes a response.
///
/// # Errors
/// [`Status::DataCorrupt`] if `bytes` is not a valid response.
pub(super) fn decode_response(bytes: &[u8]) -> Result<ClientResponse> {
    if bytes.len() <= MESSAGE_MAX {
        return codec::decode(EnvelopeKind::Client, bytes, MESSAGE_MAX);
    }
    codec::decode_large(EnvelopeKind::Client, bytes, LONG_RESPONSE_MAX)
}

/// Splits events into batches that each fit in one frame.
pub fn event_batches(events: &[SessionEvent]) -> impl Iterator<Item = &[SessionEvent]> {
    let mut bytes = 0;
    events.chunk_by(move |_, next| {
        bytes += codec::length(next);
        let fits = bytes <= EVENTS_BYTES;
        if !fits {
            bytes = 0;
        }
        fits
    })
}

/// Encodes a batch of events.
///
/// # Errors
/// [`Status::Limit`] if the batch is too large.
pub fn encode_events(events: &[SessionEvent]) -> Result<Vec<u8>> {
    codec::encode(EnvelopeKind::Client, &events.to_vec())
}

/// Decodes a batch of events.
///
/// # Errors
/// [`Status::DataCorrupt`] if `bytes` is not a valid batch.
pub fn decode_events(bytes: &[u8]) -> Result<Vec<SessionEvent>> {
    codec::decode(EnvelopeKind::Client, bytes, MESSAGE_MAX)
}

/// Encodes a request to execute one operation.
#[cfg(any(test, tenure_fuzz))]
#[allow(clippy::unwrap_used)]
pub(crate) fn encode_run(request: Request) -> Vec<u8> {
    encode_request(&ClientRequest::Run { ops: vec![request], timeout_ms: 5_000 }).unwrap()
}

/// Encodes a request to attach a session.
#[cfg(any(test, tenure_fuzz))]
#[allow(clippy::unwrap_used)]
pub(crate) fn encode_attach(session: SessionId, secret: u128) -> Vec<u8> {
    encode_request(&ClientRequest::Attach { sessions: vec![(session, secret)] }).unwrap()
}

/// Encodes a request to create a join token.
#[cfg(any(test, tenure_fuzz))]
#[allow(clippy::unwrap_used)]
pub(crate) fn encode_token_request(node: String) -> Vec<u8> {
    encode_request(&ClientRequest::Admin(AdminCommand::CreateJoinToken {
        hash: [7; 32],
        node,
        ttl_ms: 1_000,
    }))
    .unwrap()
}

/// Returns the error of the first operation in a response, if that operation failed.
#[cfg(any(test, tenure_fuzz))]
#[allow(clippy::unwrap_used)]
pub(crate) fn first_error(response: &[u8]) -> Option<Error> {
    match decode_response(response).unwrap().results.into_iter().next() {
        Some(Err(error)) => Some(error.into()),
        _ => None,
    }
}

/// Fuzzing entry point: feeds `bytes` to every decoder, none of which may panic.
#[cfg(any(test, tenure_fuzz))]
pub(crate) fn fuzz_decoders(bytes: &[u8]) {
    let _ = (decode_request(bytes), decode_response(bytes), decode_events(bytes));
}

/// Returns whether `bytes` decodes as a message and re-encodes to the same bytes.
#[cfg(test)]
pub(crate) fn round_trips(bytes: &[u8]) -> bool {
    let reencoded = [
        decode_request(bytes).and_then(|request| encode_request(&request)),
        decode_response(bytes).and_then(|response| encode_response(&response)),
        decode_events(bytes).and_then(|events| encode_events(&events)),
    ];
    reencoded.iter().any(|reencoded| reencoded.as_deref().is_ok_and(|reencoded| reencoded == bytes))
}

/// Returns sample encodings of valid messages.
#[cfg(any(test, tenure_fuzz))]
#[allow(clippy::unwrap_used)]
pub(crate) fn samples() -> Vec<Vec<u8>> {
    use crate::ledger::Outcome;
    let ops = vec![Request { session: SessionId(3), seq: 7, op: crate::ledger::Op::RenewSession }];
    let failed = Err((&Error::new(Status::Unavailable, "no leader")).into());
    let response = ClientResponse {
        leader: Some("h:1".into()),
        results: vec![Ok(Outcome::Ticked), failed],
        query_result: None,
    };
    let events = [
        SessionEvent::Granted(SessionId(1), 2, Token(3), 4),
        SessionEvent::SessionEnded(SessionId(1), TerminationReason::Closed),
    ];
    let requests = [
        ClientRequest::Run { ops, timeout_ms: 500 },
        ClientRequest::Watch(KeyPattern::Prefix(b"p".to_vec())),
        ClientRequest::Admin(AdminCommand::RemoveMember { name: "n".into(), force: false }),
    ];
    let encoded = requests.iter().map(|request| encode_request(request).unwrap());
    encoded.chain([encode_response(&response).unwrap(), encode_events(&events).unwrap()]).collect()
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use crate::ledger::{LockMode, Outcome, WaiterView};
    use proptest::prelude::*;

    #[test]
    fn messages_round_trip() {
        let ops =
            vec![Request { session: SessionId(3), seq: 7, op: crate::ledger::Op::RenewSession }];
        let request = ClientRequest::Run { ops, timeout_ms: 500 };
        assert_eq!(decode_request(&encode_request(&request).unwrap()).unwrap(), request);
        let failed = Err((&Error::new(Status::Unavailable, "no leader")).into());
        let response = ClientResponse {
            leader: Some("h:1".into()),
            results: vec![Ok(Outcome::Ticked), failed],
            query_result: None,
        };
        assert_eq!(decode_response(&encode_response(&response).unwrap()).unwrap(), response);
        let events = vec![
            SessionEvent::Granted(SessionId(1), 2, Token(3), 4),
            SessionEvent::SessionEnded(SessionId(1), TerminationReason::Closed),
        ];
        assert_eq!(decode_events(&encode_events(&events).unwrap()).unwrap(), events);
    }

    #[test]
    fn oversized_response_error_names_the_lock() {
        let waiter = |req| WaiterView {
            session: SessionId(1),
            name: "w".into(),
            req,
            mode: LockMode::Exclusive,
            waited_ms: 1,
            metadata: vec![7; 1_024],
        };
        let lock = |waiters| LockView {
            key: Key::new(b"busy").unwrap(),
            holders: Vec::new(),
            waiters: (0..waiters).map(waiter).collect(),
            delay_ms: 0,
        };
        let response = |locks| ClientResponse {
            leader: None,
            results: Vec::new(),
            query_result: Some(ClientQueryResult::Ledger(QueryResult::Locks(locks, None))),
        };
        let long = response(vec![lock(2_000)]);
        assert_eq!(encode_response(&long).unwrap_err().status(), Status::Limit);
        assert_eq!(decode_response(&encode_long_response(&long).unwrap()).unwrap(), long);
        let error = encode_long_response(&response(vec![lock(20_000)])).unwrap_err();
        assert_eq!(error.status(), Status::Limit);
        assert!(
            error
                .message()
                .starts_with("cannot return lock busy: with 0 holders and 20000 waiters")
        );
        let error = encode_long_response(&response(vec![lock(10_000); 2])).unwrap_err();
        assert!(error.message().ends_with("request fewer entries"), "{error}");
    }

    #[test]
    fn event_batches_each_fit_in_one_frame() {
        let lost = |n: u64| {
            let key = Key::new(format!("{n:01024}").as_bytes()).unwrap();
            SessionEvent::Lost(SessionId(1), key, Token(n), TerminationReason::Forced)
        };
        let events: Vec<SessionEvent> = (0..3_000).map(lost).collect();
        let messages: Vec<&[SessionEvent]> = event_batches(&events).collect();
        assert_eq!(messages.concat(), events);
        assert!(
            messages.iter().all(|message| encode_events(message).unwrap().len() <= MESSAGE_MAX)
        );
        assert!(messages.len() < 20, "{} messages", messages.len());
    }

    #[test]
    fn ledger_event_round_trips_through_session_event() {
        let event =
            Event::WaitEnded { session: SessionId(1), req: 2, reason: WaitAbortReason::Timeout };
        let (session, converted) = SessionEvent::from_event(&event).unwrap();
        assert_eq!((session, converted.into_event()), (SessionId(1), Some(event)));
    }

    proptest! {
        #[test]
        fn decoders_never_panic(bytes: Vec<u8>) {
            let mut sealed = Vec::new();
            codec::seal_into(EnvelopeKind::Client, &[&bytes], &mut sealed).unwrap();
            fuzz_decoders(&bytes);
            fuzz_decoders(&sealed);
        }
    }
}
