//! Cluster client for processes that are not members.
//!
//! A [`ClusterLink`] talks to one member at a time. It prefers the leader and fails over to another
//! member if the current one stops responding. It sends operations for the process's sessions and
//! receives their events. The `dispatch` module describes the retry protocol.

mod dispatch;
mod download;
mod first_attempts;
mod hedging;
mod latency;
mod link;
mod survey;
mod targets;
#[cfg(test)]
mod tests;
mod wire;

pub use dispatch::SessionListener;
pub use link::{ClusterLink, ClusterLinkOptions, ClusterLinkStatus};
pub use survey::MemberReport;
#[cfg(test)]
pub(crate) use wire::round_trips;
pub use wire::{
    CALL, ClientQuery, ClientQueryResult, ClientRequest, ClientResponse, EVENTS, MEMBERS_CHANGED,
    Member, OPERATIONS_MAX, SNAPSHOT_CHUNK_BYTES, SessionEvent, decode_request, encode_events,
    encode_long_response, encode_response, event_batches,
};
#[cfg(any(test, tenure_fuzz))]
pub(crate) use wire::{
    encode_attach, encode_run, encode_token_request, first_error, fuzz_decoders, samples,
};
