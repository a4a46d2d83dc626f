//! The ledger: the replicated state machine for sessions, locks, wait queues, fencing tokens and
//! time.
//!
//! Applying a log entry is deterministic: the result depends only on the state and the entry. The
//! ledger reads no local clock and uses no randomness. No result depends on hash table iteration
//! order.
//!
//! A [`Ledger`] is a plain value with one owner. Nothing in it is locked, atomic or mutable through
//! a shared reference.

mod acl;
mod admission;
mod bounds;
mod budget;
pub mod catalog;
mod claims;
mod clock;
mod command;
mod common;
mod component;
mod component_calls;
mod components;
mod context;
mod cost;
mod decisions;
mod event;
mod executor;
#[cfg(feature = "cluster")]
pub(crate) mod format0;
mod gates;
pub mod gossip;
mod history;
mod issued_leases;
mod key_range;
mod locks;
#[cfg(feature = "cluster")]
mod low_space;
mod outcome;
mod params;
mod parts;
mod pattern_map;
pub mod queries;
mod reads;
mod recovery;
mod rejection;
pub mod replication;
pub mod schedules;
mod sessions;
mod snapshot;
mod spec;
mod state;
mod summary;
#[cfg(any(test, tenure_fuzz, tenure_cost))]
pub(crate) mod testing;
#[cfg(test)]
pub(crate) mod tests;
mod token_clock;
mod view;
mod watch_registry;

pub use acl::{
    ACL_MAX, AclOp, AclOutcome, AclQuery, AclQueryResult, AclTable, Caller, ClientOp, Permission,
    Resource,
};
pub(crate) use acl::{Demand, check_quota_of, missing_serve, quota_of};
pub(crate) use admission::BOUNDED_COMMANDS;
#[cfg(test)]
pub(crate) use admission::LATEST_LEVEL_MARKER;
pub(crate) use bounds::limit_to_usize;
pub use bounds::{
    CRON_MAX, ENTRY_MAX, HOLDERS_MAX, KEYS_MAX, KINDS_MAX, LABELS_MAX, METADATA_MAX, OPERATION_MAX,
    PAGE_MAX, REQUEST_NAMES_MAX, RETRY_ON_MAX, TEXT_MAX, check_bytes, check_count,
};
pub(crate) use claims::check_tick;
pub use claims::{ClaimInfo, ClaimOp, ClaimOutcome, ClaimPage, ClaimQuery, JobResult};
pub use clock::Stamp;
pub use command::{LogEntry, Op, Request};
pub use components::{ComponentOp, ComponentOutcome, ComponentQuery, ComponentResult};
pub use cost::ENTRY_BUDGET;
pub use decisions::{Decision, DecisionDigest};
pub use event::Event;
pub use gates::{
    CampaignedLease, GateOp, GateOutcome, GateQuery, GateQueryResult, HANDOVER_RECORD_MAX,
};
pub use history::{
    AuditedOp, CommandSource, HISTORY_WATCH_KEY, HistoryEntry, HistoryEvent, HistoryKind,
    HistoryOp, HistoryOutcome, HistoryPage, HistoryQuery, HistoryRange, TIMELINES_MAX,
};
pub use issued_leases::{
    IssuedLeaseInfo, IssuedLeaseOp, IssuedLeaseOutcome, IssuedLeasePage, IssuedLeaseQuery,
    RequiredLock,
};
pub use outcome::{LockConflict, OpResult, Outcome, TerminationReason, WaitAbortReason};
pub use params::Params;
pub(crate) use pattern_map::PatternMap;
pub use reads::{PAGE_ROWS, Query, QueryResult};
pub use rejection::{InvalidField, LimitKind, Rejection};
pub use snapshot::Restore;
pub use spec::{LockMode, REVOKE_REASON_MAX, RenewalMode, Spec, WaitLimit};
#[cfg(test)]
pub(crate) use state::RECORDED_ENTRIES;
pub use state::{Ledger, LogId};
pub use summary::LedgerSummary;
#[cfg(any(test, tenure_fuzz, tenure_cost))]
pub(crate) use testing::bounds_probe::{FIELDS, SECRET, SESSION, session_request, setup_requests};
#[cfg(feature = "cluster")]
pub(crate) use token_clock::{CLOCK_TOKENS, bootstrap_token};
pub use view::{
    BusiestLocks, ClientUsage, FirstHolder, GrantId, GrantStatus, HolderChange, HolderView,
    KeyPattern, LastIssued, LedgerCounts, LockView, OldestHolder, SessionAuth, SessionGrant,
    SessionInfo, WaitId, WaiterView, WatchStart,
};
pub use watch_registry::WatchRegistry;
