//! The scenes of replica groups; see `ledger::tests::scenes`.
#![allow(clippy::unwrap_used)]

use std::time::Duration;

use super::fixture::{TableFixture, exit_lock};
use crate::base::SessionId;
use crate::ledger::replication::*;
use crate::ledger::{AclOp, Op};

impl TableFixture {
    fn finish_backlog(&mut self) {
        assert!(self.has_backlog(), "the work must take several entries");
        while self.has_backlog() {
            self.apply(SessionId(0), Op::Tick);
        }
    }
}

/// The servers of many groups restart, stop and get new permissions.
pub(in crate::ledger) fn unsettled_groups() {
    let mut c = TableFixture::fleet();
    (10..30).for_each(|number| c.start(&format!("n{number}")));
    let acl = format!("ops * admin\nn* tenure/group/* serve\n{}", "#".repeat(30_000));
    c.apply(SessionId(0), AclOp::Set(acl).into());
    c.finish_backlog();

    let exited = Some(exit_lock(c.sessions["n1"].0));
    c.open("n1");
    c.submit("n1", ReplicationOp::Join { spec: c.large_spec("n1").into(), exited }).unwrap();
    c.finish_backlog();
    c.apply(c.sessions["n2"], Op::CloseSession);
    c.finish_backlog();
    c.advance(70_000);
}

/// An ACL deposes more primaries than one entry does.
pub(in crate::ledger) fn forbidden_primaries() {
    let mut c = TableFixture::fleet();
    c.apply(SessionId(0), AclOp::Set("ops * admin\nn2 * serve\nn3 * serve".into()).into());
    c.finish_backlog();
}

/// A primary restarts after a pause of the ledger clock.
pub(in crate::ledger) fn paused_clock() {
    let mut c = TableFixture::new(3);
    c.group(1, &["n1", "n2", "n3"]);
    c.pause_leader();
    c.restart("n1");
}

/// Of two replicas with equal logs, the one that is ready wins an election. An operator then asks
/// for a switchover to the other, and forces it while it is pending.
pub(in crate::ledger) fn unready_replica() {
    let mut c = TableFixture::new(3);
    c.group(1, &["n1", "n2", "n3"]);
    c.stop("n1");
    c.open_election(1).unwrap();
    let row = c.row(1);
    let end = ReplicaPosition::At(LogPosition { epoch: row.epoch().unwrap().0, offset: 100 });
    let report = |applied, lag, is_ready| PositionReport {
        detached_in: Some(row.round),
        apply: Some(ApplyProgress { applied, lag, is_ready }),
        ..PositionReport::new(row.id, end)
    };
    let unready = report(40, Duration::from_secs(60), false);
    c.send("n2", PositionReport { refuses_clients: Some(true), ..unready });
    c.send("n3", report(100, Duration::ZERO, true));
    assert_eq!(c.elected(1), "n3");
    c.promote(1);

    c.admit(1, "n2").unwrap();
    let switchover = ReplicationCommand::Switchover { group: "g1".into(), node: "n2".into() };
    c.execute(switchover.clone()).unwrap();
    c.force(switchover).unwrap();
    assert_eq!(c.row(1).is_switchover_forced, Some(true));
}

/// The commands and steps that the simulators rarely send. A rejection is a decision too.
pub(in crate::ledger) fn group_commands() {
    let mut c = TableFixture::new(6);
    c.group(1, &["n1", "n2"]);
    c.define(16, "").unwrap();
    c.group(2, &["n3"]);
    let (group, node) = (|| "g1".to_owned(), |number: u32| format!("n{number}"));
    let ranges = vec![ShardRange { first: 0, last: 3 }];
    let migrate =
        ReplicationCommand::Migrate { ranges: ranges.clone(), to: "g2".into(), max_pause: None };
    let change = |change| ReplicationCommand::ChangeReplica { group: group(), change };

    c.execute(migrate.clone()).unwrap();
    let id = *c.table().migrations.keys().next().unwrap();
    let lapse = LeaseLapse { number: 1, duration: Duration::from_secs(3), ..LeaseLapse::default() };
    for step in [
        PrimaryOp::Migrate { id, step: MigrationOp::Progress { copied: 1, total: 2 } },
        PrimaryOp::Migrate { id, step: MigrationOp::Fence { attempt: 1 } },
        PrimaryOp::Migrate { id, step: MigrationOp::Unfence { attempt: 1, note: "slow".into() } },
        PrimaryOp::Abort { id, reason: AbortReason::Stalled, note: "no progress".into() },
        PrimaryOp::SetFault(Some("disk full".into())),
        PrimaryOp::SetFault(None),
        PrimaryOp::RequestSwitchover(node(2)),
        PrimaryOp::CancelSwitchover("too slow".into()),
        PrimaryOp::ReportLapse(lapse),
        PrimaryOp::Resume,
    ] {
        _ = c.propose(1, step);
    }
    _ = c.execute(migrate);
    for command in [
        ReplicationCommand::Abort(id + 1),
        ReplicationCommand::AlterGroup { group: group(), config: GroupConfig::default() },
        ReplicationCommand::Pause(group()),
        ReplicationCommand::Resume(group()),
        change(ReplicaChange::Replace { old: node(2), new: node(4) }),
        change(ReplicaChange::Add(node(5))),
        change(ReplicaChange::Remove(node(2))),
        ReplicationCommand::Evacuate(node(1)),
        ReplicationCommand::Restore(node(1)),
        ReplicationCommand::Decommission(vec![node(6)]),
        ReplicationCommand::Assign { ranges, to: group() },
        ReplicationCommand::DropGroup("g2".into()),
        ReplicationCommand::Failover { group: group(), to: None, epoch: c.row(1).epoch().unwrap() },
        ReplicationCommand::AcceptLoss { group: group(), node: Some(node(2)) },
    ] {
        _ = c.execute(command);
    }
    c.advance(20_000);
}
