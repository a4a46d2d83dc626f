//! What a node reports to operators: its status, its recent events, and the history and the gate
//! leases in the ledger.
//!
//! These modules only describe the node. No lock, lease or gate depends on them. The `status` layer
//! combines the reports of all members into the status of the cluster.

#[cfg(feature = "cluster")]
pub(super) mod cluster_status;
pub(super) mod gate_leases;
pub(crate) mod ledger_event_text;
pub mod ledger_events;
#[cfg(feature = "cluster")]
pub(super) mod ledger_leases;
#[cfg(feature = "cluster")]
pub(crate) mod node_report;
#[cfg(feature = "cluster")]
pub(crate) mod parsed_report;
#[cfg(feature = "cluster")]
pub(super) mod processes;
pub(super) mod recent_events;
pub(super) mod status;
