//! The ledger: the replicated state machine for sessions, locks, wait queues, fencing tokens and
//! time.
//!
//! Applying a log entry is deterministic: the result depends only on the state and the entry. The
//! ledger reads no local clock and uses no randomness. Neither hash table iteration order nor the
//! number of lock-table stripes is observable.

mod admission;
mod bounds;
#[cfg(any(test, tenure_fuzz))]
mod bounds_probe;
#[cfg(test)]
mod bounds_test;
pub mod catalog;
mod claims;
mod clock;
mod command;
mod component;
mod components;
#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod cost_test;
mod event;
mod gates;
pub mod gossip;
mod history;
mod key_range;
mod locks;
mod offices;
mod outcome;
mod params;
mod parts;
mod pattern_map;
mod reads;
mod refusal;
mod rights;
pub mod routes;
pub mod schedules;
mod snapshot;
mod state;
mod view;

#[cfg(test)]
pub(crate) use admission::LATEST;
pub(crate) use bounds::entries;
pub use bounds::{
    CRON_MAX, ENTRY_MAX, KEYS_MAX, KINDS_MAX, LABELS_MAX, METADATA_MAX, OPERATION_MAX,
    RETRY_ON_MAX, TEXT_MAX,
};
#[cfg(any(test, tenure_fuzz))]
pub(crate) use bounds_probe::{FIELDS, SECRET, SESSION, asked, preparation};
pub use claims::{ClaimInfo, ClaimOp, ClaimOutcome, ClaimQuery};
pub use clock::{ClockRun, LedgerTime, Stamp};
pub use command::{LockMode, LogEntry, Op, RenewalMode, Request, Spec, WHY_MAX, WaitLimit};
pub use components::{ComponentOp, ComponentOutcome, ComponentQuery, ComponentResult};
pub use event::Event;
pub use gates::{
    GATES_WATCHED, GateObjection, GateOp, GateOutcome, GateQuery, GateQueryResult,
    SWITCHOVER_FAILURE_MAX, SwitchoverEnd, SwitchoverOrder,
};
pub use history::{
    HISTORY_WATCHED, HistoryEntry, HistoryEvent, HistoryKind, HistoryOp, HistoryPage,
};
pub(crate) use key_range::KeyRange;
pub(crate) use locks::all_stripes::{AllStripes, StripeSet, stripe_of};
pub(crate) use locks::common::{Common, NEVER, OpContext, OpTime};
pub(crate) use locks::query::{FEW_LOCKS, first_locks, join_busiest, page};
pub(crate) use locks::slab::HashedKey;
pub(crate) use locks::stripe::{RequestOrigin, Stripe};
pub use locks::watch_registry::WatchRegistry;
pub use offices::{GranterLock, OfficeQuery, PromiseInfo, PromiseOp, PromiseOutcome};
pub use outcome::{Obstacle, OpResult, Outcome, TerminationReason, WaitEnd};
pub use params::Params;
pub(crate) use pattern_map::PatternMap;
pub use reads::{PAGE_MAX, Query, QueryResult};
pub use refusal::{LimitKind, Refusal, RequestFault};
pub(crate) use rights::Demand;
pub use rights::{
    ClientUsage, RIGHTS_MAX, RightsOp, RightsOutcome, RightsQuery, RightsQueryResult, RightsTable,
    Verb,
};
pub use snapshot::Restore;
pub use state::{Ledger, LogId};
pub use view::{
    BusiestLocks, FirstHolder, GrantId, GrantStatus, HolderChange, HolderView, KeyPattern,
    LedgerCounts, LockView, SessionGrant, SessionInfo, SessionStanding, WaiterView, WatchStart,
};
