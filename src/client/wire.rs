//! Messages between clients and members.

use crate::base::codec::{self, Decode, Encode, EnvelopeKind};
use crate::base::{Error, Key, Result, SessionId, Status, Token};
use crate::ledger::{
    Event, HolderChange, KeyPattern, LockView, OpResult, Query, QueryResult, Request,
    TerminationReason, WaitEnd,
};
use crate::net::{AdminCommand, Method};

/// Method of a [`ClientRequest`], which is answered by a [`ClientResponse`].
pub const CALL: Method = Method(16);
/// Method of the events that a member sends without a request: a list of [`SessionEvent`]s.
pub const NEWS: Method = Method(17);

/// Maximum number of operations in a [`ClientRequest::Run`].
pub const OPERATIONS_MAX: usize = 1024;

/// Maximum length of a message in either direction, bytes. Only the answer to a
/// [`ClientRequest::LongQuery`] may be longer.
const CAP: usize = 1 << 20;
/// Maximum length of the answer to a [`ClientRequest::LongQuery`], bytes.
pub const LONG_ANSWER_MAX: usize = 16 << 20;
/// Length from which events are sent in another message, bytes.
const EVENTS_BYTES: usize = 256 << 10;

/// Request of a client to a member.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum ClientRequest {
    /// Carries out operations in this order, and answers them together. Their sessions must be
    /// attached to the connection.
    Run {
        /// The operations, at most [`OPERATIONS_MAX`].
        ops: Vec<Request>,
        /// Time for which the client waits for the answer, ms.
        timeout_ms: u64,
    },
    /// Attaches sessions to the connection, which may then use them and gets their events. The
    /// number with which a session was opened proves that it is the client's.
    Attach {
        /// The sessions, each with its secret.
        sessions: Vec<(SessionId, u128)>,
    },
    /// Reads a part of the cluster's state.
    Query(ClientQuery),
    /// Watches these keys: the connection gets their state, and then their changes.
    Watch(KeyPattern),
    /// Ends the watch of these keys.
    Unwatch(KeyPattern),
    /// Changes the cluster itself. Only the leader can do it.
    Admin(AdminCommand),
    /// As [`ClientRequest::Query`], for an answer of more than 1 MiB. It comes in parts.
    LongQuery(ClientQuery),
}

/// Part of the cluster's state that a client asks for.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum ClientQuery {
    /// A part of the ledger, at least as new as the query.
    Ledger(Query),
    /// The members, as the answering member knows them. Needs no majority.
    Members,
    /// A lock as the answering member knows it, which may be old.
    Local(Key),
    /// An idempotent call to the member's node, with an opaque payload. Needs no quorum.
    Call(Vec<u8>),
    /// A part of the ledger as the answering member knows it, which may be old. Needs no majority.
    LocalLedger(Query),
}

/// Member of a cluster, as one node sees it. Members send it to clients.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode, serde::Serialize)]
pub struct Member {
    /// The member's node id.
    pub name: String,
    /// Address at which the member can be reached.
    pub address: String,
    /// Set for a voter. A member without a vote is still catching up.
    pub voter: bool,
    /// Set for the leader.
    pub leader: bool,
    /// Index after the last log entry that this member has on disk. Only known to the leader.
    pub log_end: Option<u64>,
}

/// Result of a [`ClientQuery`].
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum ClientQueryResult {
    /// Result of [`ClientQuery::Ledger`].
    Ledger(QueryResult),
    /// Result of [`ClientQuery::Members`]: the term and the members.
    Members(u64, Vec<Member>),
    /// Result of [`ClientQuery::Local`]: the lock, the last entry that the member has applied, and
    /// the time since then, ms.
    Local(Option<LockView>, u64, u64),
    /// Result of [`ClientQuery::Call`].
    Call(Vec<u8>),
    /// Result of [`ClientQuery::LocalLedger`]: the part, the last entry that the member has applied,
    /// and the time since then, ms.
    LocalLedger(QueryResult, u64, u64),
}

/// A member's answer.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct ClientResponse {
    /// Address of the leader, if it is known and another member.
    pub leader: Option<String>,
    /// Results of [`ClientRequest::Run`], one for each operation.
    pub results: Vec<OpResult>,
    /// Result of [`ClientRequest::Query`].
    pub query_result: Option<ClientQueryResult>,
}

/// Event of a session or of a watch.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum SessionEvent {
    /// As [`Event::Granted`].
    Granted(SessionId, u64, Token, u64),
    /// As [`Event::WaitEnded`].
    WaitEnded(SessionId, u64, WaitEnd),
    /// As [`Event::Lost`].
    Lost(SessionId, Key, Token, TerminationReason),
    /// As [`Event::SessionEnded`].
    SessionEnded(SessionId, TerminationReason),
    /// As [`Event::RevokeRequested`]: session, key, token, who asks, the reason, and the time
    /// after which the lock is taken away, ms.
    RevokeRequested(SessionId, Key, Token, String, String, Option<u64>),
    /// State of the watched keys at the beginning of a watch, in parts. The flag is true in the
    /// last part. The revisions have no meaning.
    WatchBegins(KeyPattern, Vec<HolderChange>, bool),
    /// Changes of the watched keys after the initial state.
    WatchTells(KeyPattern, Vec<HolderChange>),
}

impl SessionEvent {
    /// Converts an event of the ledger, and returns the session that it is for. `None` if it is
    /// not for a session.
    pub fn of(event: &Event) -> Option<(SessionId, SessionEvent)> {
        Some(match event {
            Event::Granted { session, req, token, remaining_ms } => {
                (*session, SessionEvent::Granted(*session, *req, *token, *remaining_ms))
            }
            Event::WaitEnded { session, req, why } => {
                (*session, SessionEvent::WaitEnded(*session, *req, *why))
            }
            Event::Lost { session, key, token, why } => {
                (*session, SessionEvent::Lost(*session, key.clone(), *token, *why))
            }
            Event::SessionEnded { session, why } => {
                (*session, SessionEvent::SessionEnded(*session, *why))
            }
            Event::RevokeRequested { session, key, token, by, why, force_after_ms } => (
                *session,
                SessionEvent::RevokeRequested(
                    *session,
                    key.clone(),
                    *token,
                    by.clone(),
                    why.clone(),
                    *force_after_ms,
                ),
            ),
            // A client learns of orders by a watch.
            Event::Changed(_) | Event::Wake { .. } | Event::OfficeOrdered { .. } => return None,
        })
    }

    /// Converts the event back into one of the ledger. `None` for an event of a watch.
    pub fn into_event(self) -> Option<Event> {
        Some(match self {
            SessionEvent::Granted(session, req, token, remaining_ms) => {
                Event::Granted { session, req, token, remaining_ms }
            }
            SessionEvent::WaitEnded(session, req, why) => Event::WaitEnded { session, req, why },
            SessionEvent::Lost(session, key, token, why) => {
                Event::Lost { session, key, token, why }
            }
            SessionEvent::SessionEnded(session, why) => Event::SessionEnded { session, why },
            SessionEvent::RevokeRequested(session, key, token, by, why, force_after_ms) => {
                Event::RevokeRequested { session, key, token, by, why, force_after_ms }
            }
            SessionEvent::WatchBegins(..) | SessionEvent::WatchTells(..) => return None,
        })
    }
}

/// Encodes a request.
///
/// # Errors
/// [`Status::Limit`] when it is too long.
pub(super) fn encode_request(ask: &ClientRequest) -> Result<Vec<u8>> {
    codec::encode(EnvelopeKind::Client, ask)
}

/// Decodes a request.
///
/// # Errors
/// [`Status::DataCorrupt`] for bytes that are no request.
pub fn decode_request(bytes: &[u8]) -> Result<ClientRequest> {
    codec::decode(EnvelopeKind::Client, bytes, CAP)
}

/// Encodes an answer.
///
/// # Errors
/// [`Status::Limit`] when it is too long.
pub fn encode_response(answer: &ClientResponse) -> Result<Vec<u8>> {
    encode_within(answer, CAP)
}

/// Encodes the answer to a [`ClientRequest::LongQuery`].
///
/// # Errors
/// [`Status::Limit`] when it is too long.
pub fn encode_long_response(answer: &ClientResponse) -> Result<Vec<u8>> {
    encode_within(answer, LONG_ANSWER_MAX)
}

fn encode_within(answer: &ClientResponse, max: usize) -> Result<Vec<u8>> {
    let bytes = codec::encode(EnvelopeKind::Client, answer)?;
    if bytes.len() <= max {
        return Ok(bytes);
    }
    let length = bytes.len();
    let text = match answer.query_result.as_ref().and_then(only_lock) {
        Some(lock) => format!(
            "lock {}, with {} holders and {} waiters, takes {length} bytes, limit {max}",
            lock.key,
            lock.holders.len(),
            lock.waiters.len()
        ),
        None => format!("the answer has {length} bytes, limit {max}: ask for less at once"),
    };
    Err(Error::new(Status::Limit, text))
}

/// Returns the lock that a result consists of; `None` if there is more in it.
fn only_lock(result: &ClientQueryResult) -> Option<&LockView> {
    match result {
        ClientQueryResult::Local(lock, ..)
        | ClientQueryResult::Ledger(QueryResult::Lock(lock))
        | ClientQueryResult::LocalLedger(QueryResult::Lock(lock), ..) => lock.as_ref(),
        ClientQueryResult::Ledger(QueryResult::Locks(locks))
        | ClientQueryResult::LocalLedger(QueryResult::Locks(locks), ..) => {
            locks.first().filter(|_| locks.len() == 1)
        }
        _ => None,
    }
}

/// Decodes an answer.
///
/// # Errors
/// [`Status::DataCorrupt`] for bytes that are no answer.
pub(super) fn decode_response(bytes: &[u8]) -> Result<ClientResponse> {
    if bytes.len() <= CAP {
        return codec::decode(EnvelopeKind::Client, bytes, CAP);
    }
    codec::decode_large(EnvelopeKind::Client, bytes, LONG_ANSWER_MAX)
}

/// Divides events among messages that are short enough for one frame.
pub fn event_messages(news: &[SessionEvent]) -> impl Iterator<Item = &[SessionEvent]> {
    let mut bytes = 0;
    news.chunk_by(move |_, next| {
        bytes += codec::length(next);
        let fits = bytes <= EVENTS_BYTES;
        if !fits {
            bytes = 0;
        }
        fits
    })
}

/// Encodes events.
///
/// # Errors
/// [`Status::Limit`] when they are too long.
pub fn encode_events(news: &[SessionEvent]) -> Result<Vec<u8>> {
    codec::encode(EnvelopeKind::Client, &news.to_vec())
}

/// Decodes events.
///
/// # Errors
/// [`Status::DataCorrupt`] for bytes that are no events.
pub fn decode_events(bytes: &[u8]) -> Result<Vec<SessionEvent>> {
    codec::decode(EnvelopeKind::Client, bytes, CAP)
}

/// Encodes a request to carry out one operation.
#[cfg(any(test, tenure_fuzz))]
#[allow(clippy::unwrap_used)]
pub(crate) fn run(request: Request) -> Vec<u8> {
    encode_request(&ClientRequest::Run { ops: vec![request], timeout_ms: 5_000 }).unwrap()
}

/// Encodes a request to attach a session.
#[cfg(any(test, tenure_fuzz))]
#[allow(clippy::unwrap_used)]
pub(crate) fn attach(session: SessionId, secret: u128) -> Vec<u8> {
    encode_request(&ClientRequest::Attach { sessions: vec![(session, secret)] }).unwrap()
}

/// Encodes a request to create a join token.
#[cfg(any(test, tenure_fuzz))]
#[allow(clippy::unwrap_used)]
pub(crate) fn token(node: String) -> Vec<u8> {
    encode_request(&ClientRequest::Admin(AdminCommand::CreateJoinToken {
        hash: [7; 32],
        node,
        ttl_ms: 1_000,
    }))
    .unwrap()
}

/// Returns the error of the first operation in an answer, if it has failed.
#[cfg(any(test, tenure_fuzz))]
#[allow(clippy::unwrap_used)]
pub(crate) fn failure(answer: &[u8]) -> Option<Error> {
    match decode_response(answer).unwrap().results.into_iter().next() {
        Some(Err(error)) => Some(error.into()),
        _ => None,
    }
}

/// Decodes any bytes as a message of each kind.
#[cfg(any(test, tenure_fuzz))]
pub(crate) fn survive(bytes: &[u8]) {
    let _ = (decode_request(bytes), decode_response(bytes), decode_events(bytes));
}

/// Returns whether the bytes are a message, which would be written again as it is.
#[cfg(test)]
pub(crate) fn is_message(bytes: &[u8]) -> bool {
    let again = [
        decode_request(bytes).and_then(|ask| encode_request(&ask)),
        decode_response(bytes).and_then(|answer| encode_response(&answer)),
        decode_events(bytes).and_then(|events| encode_events(&events)),
    ];
    again.iter().any(|again| again.as_deref().is_ok_and(|again| again == bytes))
}

/// Valid messages.
#[cfg(any(test, tenure_fuzz))]
#[allow(clippy::unwrap_used)]
pub(crate) fn samples() -> Vec<Vec<u8>> {
    use crate::ledger::Outcome;
    let ops = vec![Request { session: SessionId(3), seq: 7, op: crate::ledger::Op::RenewSession }];
    let failed = Err((&Error::new(Status::Unavailable, "no leader")).into());
    let answer = ClientResponse {
        leader: Some("h:1".into()),
        results: vec![Ok(Outcome::Ticked), failed],
        query_result: None,
    };
    let news = [
        SessionEvent::Granted(SessionId(1), 2, Token(3), 4),
        SessionEvent::SessionEnded(SessionId(1), TerminationReason::Closed),
    ];
    let asks = [
        ClientRequest::Run { ops, timeout_ms: 500 },
        ClientRequest::Watch(KeyPattern::Prefix(b"p".to_vec())),
        ClientRequest::Admin(AdminCommand::RemoveMember("n".into())),
    ];
    let asked = asks.iter().map(|ask| encode_request(ask).unwrap());
    asked.chain([encode_response(&answer).unwrap(), encode_events(&news).unwrap()]).collect()
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use crate::ledger::{LockMode, Outcome, WaiterView};
    use proptest::prelude::*;

    #[test]
    fn messages_come_back_as_they_were() {
        let ops =
            vec![Request { session: SessionId(3), seq: 7, op: crate::ledger::Op::RenewSession }];
        let ask = ClientRequest::Run { ops, timeout_ms: 500 };
        assert_eq!(decode_request(&encode_request(&ask).unwrap()).unwrap(), ask);
        let failed = Err((&Error::new(Status::Unavailable, "no leader")).into());
        let answer = ClientResponse {
            leader: Some("h:1".into()),
            results: vec![Ok(Outcome::Ticked), failed],
            query_result: None,
        };
        assert_eq!(decode_response(&encode_response(&answer).unwrap()).unwrap(), answer);
        let news = vec![
            SessionEvent::Granted(SessionId(1), 2, Token(3), 4),
            SessionEvent::SessionEnded(SessionId(1), TerminationReason::Closed),
        ];
        assert_eq!(decode_events(&encode_events(&news).unwrap()).unwrap(), news);
    }

    #[test]
    fn a_lock_that_no_answer_holds_is_named() {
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
        let answer = |locks| ClientResponse {
            leader: None,
            results: Vec::new(),
            query_result: Some(ClientQueryResult::Ledger(QueryResult::Locks(locks))),
        };
        let long = answer(vec![lock(2_000)]);
        assert_eq!(encode_response(&long).unwrap_err().status(), Status::Limit);
        assert_eq!(decode_response(&encode_long_response(&long).unwrap()).unwrap(), long);
        let error = encode_long_response(&answer(vec![lock(20_000)])).unwrap_err();
        assert_eq!(error.status(), Status::Limit);
        assert!(error.message().starts_with("lock busy, with 0 holders and 20000 waiters"));
        let error = encode_long_response(&answer(vec![lock(10_000); 2])).unwrap_err();
        assert!(error.message().ends_with("ask for less at once"), "{error}");
    }

    #[test]
    fn many_losses_are_told_in_messages_of_one_frame() {
        let lost = |n: u64| {
            let key = Key::new(format!("{n:01024}").as_bytes()).unwrap();
            SessionEvent::Lost(SessionId(1), key, Token(n), TerminationReason::Forced)
        };
        let news: Vec<SessionEvent> = (0..3_000).map(lost).collect();
        let messages: Vec<&[SessionEvent]> = event_messages(&news).collect();
        assert_eq!(messages.concat(), news);
        assert!(messages.iter().all(|message| encode_events(message).unwrap().len() <= CAP));
        assert!(messages.len() < 20, "{} messages", messages.len());
    }

    #[test]
    fn an_event_is_the_news_that_it_makes() {
        let event = Event::WaitEnded { session: SessionId(1), req: 2, why: WaitEnd::Timeout };
        let (session, news) = SessionEvent::of(&event).unwrap();
        assert_eq!((session, news.into_event()), (SessionId(1), Some(event)));
    }

    proptest! {
        #[test]
        fn any_bytes_are_survived(bytes: Vec<u8>) {
            let mut sealed = Vec::new();
            codec::seal_into(EnvelopeKind::Client, &[&bytes], &mut sealed).unwrap();
            survive(&bytes);
            survive(&sealed);
        }
    }
}
