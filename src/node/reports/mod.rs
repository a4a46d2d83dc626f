//! What a node reports to operators: its status, its recent events, and the history and the gate
//! leases in the ledger.
//!
//! These modules only describe the node. No lock, lease or gate depends on them. The `status` layer
//! combines the reports of all members into the status of the cluster.

#[cfg(feature = "cluster")]
pub(super) mod cluster_status;
pub(super) mod gate_leases;
pub(super) mod history;
pub mod ledger_events;
pub(crate) mod ledger_history;
#[cfg(feature = "cluster")]
pub(super) mod ledger_leases;
#[cfg(feature = "cluster")]
pub(super) mod processes;
#[cfg(feature = "cluster")]
pub(crate) mod report;
#[cfg(feature = "cluster")]
pub(crate) mod reported;
pub(super) mod status;
