//! Client of a cluster, for processes that are not members of it.
//!
//! A [`ClusterLink`] keeps a connection to one member: to the leader, if it is known, and to
//! another member when that one does not answer. It sends the operations of the process's
//! sessions, and receives the events of these sessions.

mod dispatch;
mod hedging;
mod link;
#[cfg(test)]
#[allow(clippy::unwrap_used, clippy::panic)]
mod link_test;
mod survey;
mod targets;
mod wire;

pub use dispatch::SessionListener;
pub use link::{ClusterLink, ClusterLinkOptions, ClusterLinkStatus};
pub use survey::MemberReport;
#[cfg(test)]
pub(crate) use wire::is_message;
pub use wire::{
    CALL, ClientQuery, ClientQueryResult, ClientRequest, ClientResponse, Member, NEWS,
    OPERATIONS_MAX, SessionEvent, decode_request, encode_events, encode_long_response,
    encode_response, event_messages,
};
#[cfg(any(test, tenure_fuzz))]
pub(crate) use wire::{attach, failure, run, samples, survive, token};
