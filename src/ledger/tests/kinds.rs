//! The kinds of operations and rows that the ledger stores, for the check that `tests/compat` has a
//! recording of each. The lists expand to exhaustive matches, so a new variant does not compile
//! until it is listed here, and the check then fails until it is recorded.
#![allow(clippy::unwrap_used)]

use std::collections::BTreeSet;

use crate::base::codec::{self, EnvelopeKind};
use crate::ledger::acl::{AclImage, Item};
use crate::ledger::catalog::{CatalogImage, CatalogOp, CatalogStep, ObjectEdit};
use crate::ledger::claims::ClaimImage;
use crate::ledger::components::ComponentImage;
use crate::ledger::gates::GateImage;
use crate::ledger::gossip::{GossipImage, GossipKeyOp, GossipOp};
use crate::ledger::history::HistoryImage;
use crate::ledger::issued_leases::IssuedLeaseImage;
use crate::ledger::replication::{
    GroupPhase, MigrationOp, PrimaryOp, ReplicaChange, ReplicationCommand, ReplicationImage,
    ReplicationOp, Sweep, TableRow, Task,
};
use crate::ledger::schedules::{OrchImage, OrchOp, OrchestratorItem};
use crate::ledger::snapshot::SnapshotPart;
use crate::ledger::{AclOp, ClaimOp, ComponentOp, GateOp, IssuedLeaseOp, Op};

trait Kind {
    fn kind(&self) -> &'static str;
}

macro_rules! kinds {
    ($($type:ident: $($variant:ident)*;)*) => {
        const ALL: &[&str] = &[$($(concat!(stringify!($type), "::", stringify!($variant)),)*)*];

        $(impl Kind for $type {
            fn kind(&self) -> &'static str {
                match self {
                    $($type::$variant { .. } =>
                        concat!(stringify!($type), "::", stringify!($variant)),)*
                }
            }
        })*
    };
}

kinds! {
    Op: OpenSession RenewSession CloseSession Acquire AcquireAll Cancel Release ReleaseAll Renew
        ForceRelease Tick Revoke Annotate TakeOver HandOver Component Client Audited EndSessions
        ForceReleaseUpTo RevokeUpTo EndSessionsUpTo;
    ComponentOp: IssuedLeases Schedules Acl Replication Claims History Gates Catalog Gossip;
    IssuedLeaseOp: Promote Extend Acknowledge;
    OrchOp: Define Remove Join Leave Claim Skip Trigger Assign Renew FinishTask Checkpoint Finish
        Cancel Pause Unpause Budget Time Reset RequestTargets ListTargets FailListing;
    AclOp: Set SetDefault;
    ClaimOp: Claim Finish;
    GateOp: Campaign SetRecord Deregister;
    CatalogOp: Open Report Close Commit;
    CatalogStep: Create Alter Drop Schedule;
    ObjectEdit: Payload Rename;
    GossipOp: Join Keys;
    GossipKeyOp: Install Use Remove Rotate;
    ReplicationOp: Join Leave Dropped Report OpenElection Command Primary Rebalance Observe;
    ReplicationCommand: DefineShards CreateGroup AlterGroup DropGroup Migrate ChangeReplica
        Switchover Evacuate Restore Decommission Abort AcceptLoss Balance Assign Confirm Failover
        Pause Resume;
    ReplicaChange: Add Remove Replace;
    PrimaryOp: Promoted Migrate Abort Admit Exclude RemoveReplica ConfirmMembership
        RequestSwitchover HandOver CancelSwitchover RaiseFloor SetFault StepDown Resume SetPromisers
        ReportLapse;
    MigrationOp: Fence AcknowledgeFence Unfence Cutover Progress CleanupDone;

    SnapshotPart: Sessions Records Delays Group Component TerminatedSessions End Level Floors
        ChargedDelays;
    IssuedLeaseImage: Leases;
    OrchImage: Common Schedules Runs Time Early Items;
    OrchestratorItem: Worker Name Budget Removed OutdatedRun DepartedLister Sweep UncheckedFrom;
    AclImage: Text Charges DefaultText;
    Item: Job IssuedLease Campaign HandoverRecord Schedule ScheduleDefinition Run Budget
        CatalogObject CatalogKind CatalogHost ScheduleTargets Worker WorkerSpec Checkpoints
        ScheduleRecords;
    ReplicationImage: Rows Progress Tasks Unsettled Sweep ClockPause;
    TableRow: Settings Node Group Migration Finished Shards NodeDeleted GroupDeleted
        MigrationDeleted Revision;
    GroupPhase: Electing Elected Serving;
    Task: Session Settle Timer;
    Sweep: Servers Groups;
    ClaimImage: Jobs;
    HistoryImage: Entries Last;
    GateImage: Campaigns Records Tombstones;
    CatalogImage: Head Objects Hosts Changes Records Committed;
    GossipImage: Head Rows;
}

/// These occur only in the answers to queries, or only above the first feature level.
const NEVER_STORED: [&str; 4] = [
    "TableRow::NodeDeleted",
    "TableRow::GroupDeleted",
    "TableRow::MigrationDeleted",
    "SnapshotPart::Level",
];

/// Decodes the parts that follow a snapshot's header.
fn parts(snapshot: &[u8]) -> impl Iterator<Item = SnapshotPart> {
    let decode = |part| codec::decode_large(EnvelopeKind::SnapshotPart, part, usize::MAX).unwrap();
    codec::envelopes(snapshot).skip(1).map(Result::unwrap).map(decode)
}

/// Describes the parts of a snapshot on which decisions can depend. The history is left out, whose
/// texts may change, and with it the checksum of the whole.
pub(crate) fn decisive_parts(snapshot: &[u8]) -> Vec<String> {
    let parts = parts(snapshot).filter(|part| {
        !matches!(
            part,
            SnapshotPart::Component(ComponentImage::History(_)) | SnapshotPart::End { .. }
        )
    });
    parts.map(|part| format!("{part:?}")).collect()
}

/// The kinds that have been seen.
#[derive(Default)]
pub(crate) struct Kinds(BTreeSet<&'static str>);

impl Kinds {
    pub fn missing(&self) -> Vec<&'static str> {
        let is_missing = |kind: &&str| !self.0.contains(kind) && !NEVER_STORED.contains(kind);
        ALL.iter().copied().filter(is_missing).collect()
    }

    pub fn seen(self) -> impl Iterator<Item = &'static str> {
        self.0.into_iter()
    }

    fn add(&mut self, value: &impl Kind) {
        self.0.insert(value.kind());
    }

    pub fn add_operation(&mut self, op: &Op) {
        self.add(op);
        match op {
            Op::Component(op) => self.add_component_operation(op),
            Op::Client(client) => self.add_component_operation(&client.op),
            Op::Audited(audited) => self.add_operation(&audited.to_op()),
            _ => {}
        }
    }

    fn add_component_operation(&mut self, op: &ComponentOp) {
        self.add(op);
        match op {
            ComponentOp::IssuedLeases(op) => self.add(op),
            ComponentOp::Schedules(op) => self.add(op),
            ComponentOp::Acl(op) => self.add(op),
            ComponentOp::Replication(op) => self.add_replication_operation(op),
            ComponentOp::Claims(op) => self.add(op),
            ComponentOp::History(_) => {}
            ComponentOp::Gates(op) => self.add(op),
            ComponentOp::Catalog(op) => {
                self.add(op);
                let CatalogOp::Commit { steps, .. } = op else { return };
                for step in steps {
                    self.add(step);
                    if let CatalogStep::Alter { edit, .. } = step {
                        self.add(edit);
                    }
                }
            }
            ComponentOp::Gossip(op) => {
                self.add(op);
                if let GossipOp::Keys(op) = op {
                    self.add(op);
                }
            }
        }
    }

    fn add_replication_operation(&mut self, op: &ReplicationOp) {
        self.add(op);
        match op {
            ReplicationOp::Command { command, .. } | ReplicationOp::Rebalance { command, .. } => {
                self.add(command);
                if let ReplicationCommand::ChangeReplica { change, .. } = command {
                    self.add(change);
                }
            }
            ReplicationOp::Primary { step, .. } => {
                self.add(step);
                if let PrimaryOp::Migrate { step, .. } = step {
                    self.add(step);
                }
            }
            _ => {}
        }
    }

    /// Returns whether the snapshot has a kind that had not been seen.
    pub fn add_snapshot(&mut self, snapshot: &[u8]) -> bool {
        let before = self.0.len();
        for part in parts(snapshot) {
            self.add(&part);
            if let SnapshotPart::Component(image) = part {
                self.add_image(&image);
            }
        }
        self.0.len() > before
    }

    fn add_image(&mut self, image: &ComponentImage) {
        match image {
            ComponentImage::IssuedLeases(image) => self.add(image),
            ComponentImage::Schedules(image) => {
                self.add(&**image);
                if let OrchImage::Items(items) = &**image {
                    items.iter().for_each(|item| self.add(item));
                }
            }
            ComponentImage::Acl(image) => {
                self.add(image);
                if let AclImage::Charges(charges) = image {
                    charges.iter().for_each(|(item, _)| self.add(item));
                }
            }
            ComponentImage::Replication(image) => self.add_replication_image(image),
            ComponentImage::Claims(image) => self.add(image),
            ComponentImage::History(image) => self.add(image),
            ComponentImage::Gates(image) => self.add(image),
            ComponentImage::Catalog(image) => self.add(image),
            ComponentImage::Gossip(image) => self.add(image),
        }
    }

    fn add_replication_image(&mut self, image: &ReplicationImage) {
        self.add(image);
        match image {
            ReplicationImage::Rows(rows) => {
                for row in rows {
                    self.add(row);
                    if let TableRow::Group(group) = row {
                        self.add(&group.phase);
                    }
                }
            }
            ReplicationImage::Tasks(tasks) => tasks.iter().for_each(|(_, task)| self.add(task)),
            ReplicationImage::Sweep(sweep) => self.add(sweep),
            ReplicationImage::Progress(_)
            | ReplicationImage::Unsettled(_)
            | ReplicationImage::ClockPause(_) => {}
        }
    }
}
