//! Tests of primary elections and of the floor (the highest position that all in-sync replicas have
//! reported), run through the ledger. Each test has one group, `g1`.
#![allow(clippy::unwrap_used, clippy::panic)]

use std::time::Duration;

use super::fixture::{MAX_LOSS_MS, PROMOTION_TIMEOUT_MS, TTL_MS, TableFixture};
use crate::base::time::millis;
use crate::ledger::replication::ReplicaPosition::{At, Empty, Resyncing, Unknown};
use crate::ledger::replication::ReplicationMode::{Async, Sync};
use crate::ledger::replication::*;
use crate::ledger::{
    ComponentQuery, ComponentResult, HistoryKind, Op, Outcome, Query, QueryResult, RenewalMode,
    Spec,
};
use crate::ledger::{HistoryQuery, HistoryRange};

const UNKNOWN: ReplicaPosition = Unknown { epoch: None };
const NODES: [&str; 5] = ["n1", "n2", "n3", "n4", "n5"];

/// Bootstraps a group on the first `size` nodes. Its primary is `n1`.
fn serving(mode: ReplicationMode, size: usize) -> TableFixture {
    let mut c = TableFixture::new(NODES.len());
    c.bootstrap(
        1,
        &NODES[..size],
        GroupSpec { config: GroupConfig::new().mode(mode), ..GroupSpec::default() },
    );
    c
}

impl TableFixture {
    /// Returns a position in the epoch of the last promoted primary.
    fn at(&self, offset: u64) -> LogPosition {
        LogPosition { epoch: self.row(1).epoch().unwrap_or_default().0, offset }
    }

    fn report_offsets(&mut self, offsets: &[(&str, u64)]) {
        offsets.iter().for_each(|(node, offset)| self.report(1, node, At(self.at(*offset))));
    }

    /// Stops the primary `n1`, and opens an election.
    fn lose_primary(&mut self) {
        self.stop("n1");
        self.open_election(1).unwrap();
    }

    /// Advances the clock past all election timers, and returns why there is still no winner.
    fn blocker(&mut self) -> ElectionBlocker {
        self.advance(millis(UNSAFE_WAIT) + millis(REPORT_WAIT));
        assert_eq!(self.row(1).phase, GroupPhase::Electing);
        self.table().election_blocker(&self.row(1), &self.progress(1)).unwrap()
    }

    fn alter(&mut self, config: GroupConfig) -> Result<u64, ReplicationRejection> {
        self.execute(ReplicationCommand::AlterGroup { group: "g1".into(), config })
    }

    /// Promotes the election's winner, which records a failover event. Returns that event's upper
    /// bound on the time span of the lost writes, in ms.
    fn reported_loss_ms(&mut self) -> Option<u64> {
        self.promote(1);
        let result = self.ledger.query(&Query::Component(ComponentQuery::History(
            HistoryQuery::Range(HistoryRange::latest(100)),
        )));
        let QueryResult::Component(ComponentResult::History(page)) = result else { panic!() };
        let bounds = page.entries.iter().filter_map(|entry| match entry.event.kind {
            HistoryKind::Failover { max_loss_ms } => Some((entry.event.token, max_loss_ms)),
            _ => None,
        });
        let (epoch, bound) = bounds.max().unwrap();
        assert_eq!(epoch, page.entries.last().unwrap().event.token);
        bound
    }
}

fn missing(nodes: &[&str]) -> ElectionBlocker {
    ElectionBlocker::MissingReports(nodes.iter().map(|node| (*node).to_owned()).collect())
}

#[test]
fn only_the_winner_acquires_the_lease() {
    let mut c = TableFixture::new(3);
    c.create(1, &["n1", "n2"], GroupSpec::default()).unwrap();
    for node in ["n3", "n2", "n1"] {
        assert!(matches!(c.campaign(1, node), Outcome::Queued { .. }), "{node}");
    }
    c.report(1, "n2", Empty);
    assert_eq!(c.blocker(), missing(&["n1"]));
    c.report(1, "n1", Empty);
    assert_eq!(c.primary(1), "n1");
    c.promote(1);
    assert_eq!(c.row(1).in_sync(), 2);
    assert_eq!(c.open_election(1), Err(ReplicationRejection::HasPrimary));
    c.stop("n1");
    assert_eq!(c.primary(1), "", "nobody may acquire a free lease before an election");
}

#[test]
fn new_group_with_data_needs_a_first_primary_that_has_it() {
    let mut c = TableFixture::new(3);
    c.create(1, &["n1", "n2"], GroupSpec::default()).unwrap();
    c.report(1, "n1", Empty);
    c.report(1, "n2", At(LogPosition::default()));
    assert_eq!(c.blocker(), ElectionBlocker::NeedsFirstPrimary(vec!["n2".into()]));
    let (group, node) = (String::from("g1"), String::from("n3"));
    let add = ReplicationCommand::ChangeReplica { group, change: ReplicaChange::Add(node) };
    assert_eq!(c.execute(add), Err(ReplicationRejection::NoPrimary));
    let name =
        |node: &str| ReplicationCommand::Switchover { group: "g1".into(), node: node.into() };
    assert_eq!(c.execute(name("n1")), Err(ReplicationRejection::BetterCopy));
    c.execute(name("n2")).unwrap();
    c.promote(1);
    assert_eq!((c.primary(1), c.row(1).in_sync()), ("n2", 1));
}

#[test]
fn furthest_replica_wins_by_epoch_and_then_by_offset() {
    let mut c = serving(Sync, 4);
    c.lose_primary();
    c.report(1, "n2", At(LogPosition { epoch: 0, offset: 99 }));
    c.report_offsets(&[("n3", 5), ("n4", 6)]);
    assert_eq!(c.elected(1), "n4");
}

#[test]
fn election_waits_briefly_for_further_reports() {
    let mut c = serving(Sync, 3);
    c.lose_primary();
    c.report_offsets(&[("n3", 5)]);
    c.advance(millis(REPORT_WAIT) - 1);
    assert_eq!(c.elected(1), "");
    assert_eq!(c.ledger.next_deadline(), Some(c.ledger.clock_ms() + 1));
    c.advance(1);
    assert_eq!(c.elected(1), "n3");
    c.promote(1);
    let in_sync: Vec<bool> = c.row(1).replicas.iter().map(|replica| replica.in_sync).collect();
    assert_eq!(in_sync, [false, true, true], "min_in_sync keeps the replica that is running");
}

#[test]
fn report_counts_only_if_the_replica_has_detached_in_this_election() {
    let mut c = serving(Sync, 2);
    let (position, old_round) = (At(c.at(5)), c.row(1).round);
    c.lose_primary();
    for detached_in in [None, Some(old_round)] {
        c.send("n2", PositionReport { detached_in, ..PositionReport::new(GroupId(1), position) });
        assert_eq!(c.blocker(), missing(&["n1", "n2"]));
    }
}

#[test]
fn restart_voids_a_report_and_a_victory() {
    let mut c = serving(Sync, 3);
    c.lose_primary();
    c.report_offsets(&[("n2", 5)]);
    c.restart("n2");
    assert_eq!(c.blocker(), missing(&["n1", "n2", "n3"]));
    c.report_offsets(&[("n2", 4), ("n3", 5)]);
    assert_eq!(c.elected(1), "n3");
    c.restart("n3");
    assert!(matches!(c.campaign(1, "n3"), Outcome::Queued { .. }));
}

#[test]
fn unproven_replica_is_elected_only_after_all_in_sync_replicas_have_reported() {
    for has_regressed in [false, true] {
        let mut c = serving(Sync, 2);
        let position = At(c.at(3));
        match has_regressed {
            true => c.send(
                "n2",
                PositionReport { has_regressed, ..PositionReport::new(GroupId(1), position) },
            ),
            false => c.restart("n2"),
        }
        c.lose_primary();
        c.report(1, "n2", position);
        assert_eq!(c.blocker(), missing(&["n1"]));
        c.start("n1");
        c.report(1, "n1", UNKNOWN);
        assert_eq!(c.blocker(), missing(&["n1"]), "n1 may have the latest writes");
        c.report(1, "n1", Resyncing);
        assert_eq!(c.elected(1), "n2");
    }
}

#[test]
fn floor_follows_the_slowest_in_sync_replica_in_the_current_epoch() {
    let mut c = serving(Sync, 3);
    let rev = c.table().rev;
    c.report_offsets(&[("n1", 9), ("n2", 7)]);
    c.report(1, "n3", At(LogPosition { epoch: 0, offset: 99 }));
    assert_eq!(c.progress(1).floor, None);
    c.report_offsets(&[("n3", 4)]);
    assert_eq!((c.progress(1).floor, c.table().rev), (Some(c.at(4)), rev));
    c.propose(1, PrimaryOp::Exclude { node: "n3".into() }).unwrap();
    assert_eq!(c.progress(1).floor, Some(c.at(7)));
    c.report_offsets(&[("n2", 1)]);
    assert_eq!(c.progress(1).floor, Some(c.at(7)), "the floor must never fall");
}

#[test]
fn replicas_behind_the_floor_are_elected_only_if_the_loss_is_accepted() {
    let mut c = serving(Sync, 2);
    let accept = ReplicationCommand::AcceptLoss { group: "g1".into(), node: Some("n2".into()) };
    assert_eq!(c.execute(accept.clone()), Err(ReplicationRejection::HasPrimary));
    c.report_offsets(&[("n1", 9), ("n2", 9)]);
    ["n1", "n2"].iter().for_each(|node| c.restart(node));
    c.open_election(1).unwrap();
    c.report_offsets(&[("n1", 8), ("n2", 3)]);
    assert_eq!(c.blocker(), ElectionBlocker::BehindFloor(c.at(9)));
    assert_eq!(c.execute(accept.clone()), Err(ReplicationRejection::BetterCopy));
    let start = c.at(3);
    c.force(accept).unwrap();
    assert_eq!(c.reported_loss_ms(), None);
    assert_eq!((c.primary(1), c.row(1).in_sync(), c.progress(1).floor), ("n2", 1, Some(start)));
}

#[test]
fn accepted_loss_is_cancelled_once_a_regular_election_is_possible() {
    let mut c = serving(Async, 3);
    c.report_offsets(&[("n1", 9), ("n2", 3), ("n3", 3)]);
    c.lose_primary();
    c.execute(ReplicationCommand::AcceptLoss { group: "g1".into(), node: Some("n2".into()) })
        .unwrap();
    assert_eq!(c.blocker(), missing(&["n2"]));
    c.start("n1");
    c.report_offsets(&[("n1", 9), ("n3", 3), ("n2", 3)]);
    assert_eq!((c.reported_loss_ms(), c.primary(1)), (Some(MAX_LOSS_MS), "n1"));
}

#[test]
fn closing_primary_protects_its_last_writes() {
    let mut c = serving(Async, 2);
    c.propose(1, PrimaryOp::RaiseFloor { position: c.at(9), is_final: true, has_writes: true })
        .unwrap();
    c.lose_primary();
    c.report_offsets(&[("n2", 8)]);
    assert_eq!(c.blocker(), ElectionBlocker::BehindFloor(c.at(9)));
    c.start("n1");
    c.report_offsets(&[("n1", 9)]);
    assert_eq!((c.reported_loss_ms(), c.primary(1)), (Some(0), "n1"));
}

#[test]
fn unclean_election_takes_effect_only_after_a_wait() {
    let mut c = serving(Sync, 2);
    c.alter(GroupConfig::new().unclean_election(true)).unwrap();
    c.report_offsets(&[("n1", 5), ("n2", 7)]);
    c.restart("n2");
    c.lose_primary();
    c.report_offsets(&[("n2", 6)]);
    c.advance(millis(UNSAFE_WAIT) - 1);
    assert_eq!(c.elected(1), "");
    c.advance(1);
    assert_eq!((c.reported_loss_ms(), c.primary(1)), (None, "n2"));
}

#[test]
fn require_majority_needs_half_of_the_replicas() {
    let config = || GroupConfig::new().require_majority(true);
    assert_eq!(
        serving(Sync, 2).alter(config()),
        Err(ReplicationRejection::InvalidSettings(SettingsConflict::MajorityInSyncMode))
    );
    let mut c = serving(Async, 4);
    c.alter(config()).unwrap();
    c.lose_primary();
    c.report_offsets(&[("n2", 5)]);
    assert_eq!(c.blocker(), missing(&["n1", "n3", "n4"]));
    c.report_offsets(&[("n3", 6)]);
    c.advance(millis(REPORT_WAIT));
    let position = c.at(6);
    assert_eq!((c.reported_loss_ms(), c.primary(1)), (Some(MAX_LOSS_MS), "n3"));
    assert_eq!((c.row(1).in_sync(), c.progress(1).floor), (2, Some(position)));
}

#[test]
fn async_election_needs_the_old_members_until_a_change_is_confirmed() {
    for (is_confirmed, winner) in [(false, ""), (true, "n2")] {
        let mut c = serving(Async, 3);
        let (group, replaces) = (String::from("g1"), String::from("n3"));
        let id = c.execute(ReplicationCommand::ChangeReplica {
            group,
            change: ReplicaChange::Remove(replaces),
        });
        c.propose(1, PrimaryOp::RemoveReplica(id.unwrap())).unwrap();
        if is_confirmed {
            let (holders, rev) = (c.row(1).replica_names(), c.row(1).rev);
            c.propose(1, PrimaryOp::ConfirmMembership { holders, rev }).unwrap();
        }
        c.lose_primary();
        c.report_offsets(&[("n2", 5)]);
        assert_eq!(c.elected(1), winner);
    }
}

#[test]
fn handover_is_rejected_after_the_switchover_was_cancelled() {
    let mut c = serving(Sync, 2);
    let request = || PrimaryOp::RequestSwitchover("n2".into());
    let hand_over = |c: &TableFixture| PrimaryOp::HandOver {
        position: c.at(5),
        last_write: Some(c.at(5)),
        pause: Duration::from_micros(0),
        rev: c.row(1).rev,
    };
    c.propose(1, request()).unwrap();
    let late = hand_over(&c);
    c.propose(1, PrimaryOp::CancelSwitchover("too slow".into())).unwrap();
    assert_eq!(c.row(1).switchover_error.unwrap(), "too slow");
    c.propose(1, request()).unwrap();
    assert_eq!(c.propose(1, late), Err(ReplicationRejection::Changed { rev: c.row(1).rev }));
    c.propose(1, hand_over(&c)).unwrap();
    assert_eq!(c.elected(1), "n2");
    assert_eq!(c.propose(1, request()), Err(ReplicationRejection::Stale), "n1 has handed over");
}

#[test]
fn ledger_restored_at_any_step_of_an_election_behaves_identically() {
    let steps: [fn(&mut TableFixture); 10] = [
        |c| _ = c.alter(GroupConfig::new().unclean_election(true)),
        |c| c.report_offsets(&[("n1", 9), ("n2", 7), ("n3", 8)]),
        |c| ["n2", "n3"].iter().for_each(|node| c.restart(node)),
        |c| _ = c.campaign(1, "n2"),
        TableFixture::lose_primary,
        |c| c.report_offsets(&[("n2", 7)]),
        |c| c.advance(millis(UNSAFE_WAIT)),
        |c| c.advance(millis(REPORT_WAIT) - 1),
        |c| c.advance(1),
        |c| c.promote(1),
    ];
    let state = |c: &TableFixture| {
        (c.table(), c.progress(1), c.ledger.next_deadline(), c.ledger.state_hash().unwrap())
    };
    let (mut original, mut copies) = (serving(Sync, 3), Vec::new());
    // Until it has passed, the first winner's deadline stays the lower bound in `next_deadline`.
    original.advance(PROMOTION_TIMEOUT_MS);
    for (index, step) in steps.into_iter().enumerate() {
        copies.push(original.restored());
        step(&mut original);
        for copy in &mut copies {
            step(copy);
            assert_eq!(state(copy), state(&original), "after step {index}");
        }
    }
    assert!(original.row(1).is_served_by("n2"));
}

#[test]
fn election_after_a_forced_recovery_needs_every_replica_and_keeps_the_floor() {
    let mut c = serving(Sync, 3);
    c.propose(1, PrimaryOp::Exclude { node: "n3".into() }).unwrap();
    c.report_offsets(&[("n1", 5), ("n2", 5)]);
    c.ledger.recover(0, 1, 0);
    c.execute(ReplicationCommand::Confirm).unwrap();
    ["n1", "n2"].iter().for_each(|node| c.start(node));
    c.report_offsets(&[("n1", 5), ("n2", 5)]);
    assert_eq!(c.blocker(), missing(&["n3"]), "n3 may have been primary in the lost entries");
    assert_eq!(c.progress(1).floor, Some(c.at(5)));
    c.start("n3");
    c.report_offsets(&[("n3", 6)]);
    let GroupPhase::Elected(elect) = c.row(1).phase else { panic!("no winner") };
    assert_eq!(elect.node, "n3");
    assert!(matches!(elect.cause, PromotionCause::Election(ElectionResult { max_loss: None, .. })));
}

#[test]
fn winner_that_is_not_promoted_in_time_loses_the_lease() {
    let mut c = serving(Sync, 3);
    c.lose_primary();
    c.report_offsets(&[("n2", 5), ("n3", 5)]);
    c.campaign(1, "n2");
    // Neither other changes to the group nor a snapshot may clear the timer.
    c.start("n1");
    c.report_offsets(&[("n3", 5)]);
    let mut c = c.restored();
    c.advance(PROMOTION_TIMEOUT_MS - 1);
    assert_eq!(c.open_election(1), Err(ReplicationRejection::HasPrimary));
    c.advance(1);
    assert_eq!(c.primary(1), "");
    let (_, token) = c.primaries["g1"];
    assert!(
        c.propose_as("n2", 1, token, PrimaryOp::Promoted { lease_ttl: Duration::ZERO }).is_err()
    );
    assert!(matches!(c.campaign(1, "n2"), Outcome::Queued { .. }));

    c.open_election(1).unwrap();
    c.report_offsets(&[("n3", 5)]);
    c.advance(millis(REPORT_WAIT));
    c.promote(1);
    c.advance(2 * PROMOTION_TIMEOUT_MS);
    assert_eq!(c.primary(1), "n3");
}

#[test]
fn winner_that_keeps_renewing_and_ignores_the_revocation_is_replaced() {
    let mut c = serving(Sync, 3);
    c.lose_primary();
    c.report_offsets(&[("n2", 5), ("n3", 5)]);
    let spec = Spec { ttl_ms: 2_000, renew: RenewalMode::Gate, ..Spec::default() };
    let key = group_lock_key("g1").unwrap();
    c.apply(c.sessions["n2"], Op::Acquire { key, spec, wait_ms: None, req: 1 });
    assert_eq!(c.primary(1), "n2");
    // The ledger waits one session TTL and two lease TTLs for the holder to confirm.
    for _ in 0..(PROMOTION_TIMEOUT_MS + u64::from(TTL_MS) + 6_000) / 1_000 {
        c.advance(1_000);
        for node in ["n2", "n3"] {
            c.apply(c.sessions[node], Op::RenewSession);
        }
    }
    c.open_election(1).unwrap();
    c.report_offsets(&[("n3", 5)]);
    c.promote(1);
    assert_eq!(c.primary(1), "n3");
}

#[test]
fn loss_bound_covers_every_lag_limit_and_the_ttl_of_the_epoch() {
    let mut c = serving(Async, 3);
    c.alter(GroupConfig::new().lag_limit(Duration::from_secs(20))).unwrap();
    let shorter = GroupConfig::new().lag_limit(Duration::from_secs(1));
    c.alter(shorter.lease_ttl(Duration::from_secs(1))).unwrap();
    c.stop("n1");
    c.open_election(1).unwrap();
    for node in ["n2", "n3"] {
        c.report(1, node, ReplicaPosition::At(c.at(9)));
    }
    assert_eq!(c.reported_loss_ms(), Some(22_000));
    assert_eq!(c.row(1).last_promotion.unwrap().max_loss, Duration::from_secs(2));
}

#[test]
fn frozen_table_collects_reports_but_elects_only_once_confirmed() {
    let mut c = serving(Sync, 2);
    c.ledger.recover(0, 1, 0);
    ["n1", "n2"].iter().for_each(|node| c.start(node));
    c.report_offsets(&[("n1", 5), ("n2", 6)]);
    c.advance(1_000);
    assert_eq!((c.elected(1).as_str(), c.progress(1).position("n2")), ("", Some(At(c.at(6)))));
    c.execute(ReplicationCommand::Confirm).unwrap();
    c.advance(1);
    assert_eq!(c.elected(1), "n2");
}

impl TableFixture {
    /// Registers a host with a single log for `g1`.
    fn offer(&mut self, node: &str, position: ReplicaPosition) {
        let spec = self.spec_with(node, |host| {
            host.group = Some("g1".into());
            host.position = Some(position);
        });
        self.join_with(node, spec).unwrap();
    }
}

#[test]
fn command_that_would_discard_a_better_copy_needs_force() {
    const FURTHER: ReplicaPosition = At(LogPosition { epoch: 900, offset: 9 });
    fn create_with_first_primary(position: ReplicaPosition) -> (TableFixture, ReplicationCommand) {
        let mut c = TableFixture::new(2);
        c.offer("n1", position);
        c.offer("n2", FURTHER);
        let spec = GroupSpec { primary: Some("n1".into()), ..GroupSpec::new("g1", ["n1", "n2"]) };
        (c, ReplicationCommand::create_group(spec))
    }
    let mut cases = Vec::from(
        [Empty, Resyncing, UNKNOWN, At(LogPosition::default())].map(create_with_first_primary),
    );

    let (mut c, create) = create_with_first_primary(FURTHER);
    c.offer("n2", UNKNOWN);
    cases.push((c, create));

    for start in [Empty, At(LogPosition { epoch: 900, offset: 1 })] {
        let mut c = TableFixture::new(2);
        c.create(1, &["n1"], GroupSpec { primary: Some("n1".into()), ..GroupSpec::default() })
            .unwrap();
        c.report(1, "n1", start);
        c.promote(1);
        c.offer("n2", FURTHER);
        let change = ReplicaChange::Add("n2".into());
        cases.push((c, ReplicationCommand::ChangeReplica { group: "g1".into(), change }));
    }

    let mut c = serving(Async, 3);
    c.send(
        "n1",
        PositionReport { written: Some(c.at(9)), ..PositionReport::new(GroupId(1), At(c.at(9))) },
    );
    c.report_offsets(&[("n2", 5), ("n3", 9)]);
    // The next routine report of n2 is overdue.
    c.advance(1_500);
    let epoch = c.row(1).epoch().unwrap();
    cases.push((
        c,
        ReplicationCommand::Failover { group: "g1".into(), to: Some("n2".into()), epoch },
    ));

    for (mut c, command) in cases {
        assert_eq!(
            c.execute(command.clone()),
            Err(ReplicationRejection::BetterCopy),
            "{command:?}"
        );
        c.force(command).unwrap();
    }

    let mut c = serving(Sync, 2);
    assert_eq!(
        c.execute(ReplicationCommand::DropGroup("g1".into())),
        Err(ReplicationRejection::HasPrimary)
    );
    c.force(ReplicationCommand::DropGroup("g1".into())).unwrap();
}

#[test]
fn election_checks_the_first_primary_again() {
    let mut c = TableFixture::new(2);
    let spec = GroupSpec { primary: Some("n1".into()), ..GroupSpec::new("g1", ["n1", "n2"]) };
    c.execute(ReplicationCommand::create_group(spec.clone())).unwrap();
    c.report_offsets(&[("n1", 5)]);
    assert_eq!(c.blocker(), missing(&["n2"]));
    c.report_offsets(&[("n2", 6)]);
    assert_eq!(
        c.blocker(),
        ElectionBlocker::BetterCopy { chosen: "n1".into(), better: "n2".into() }
    );
    c.force(ReplicationCommand::create_group(spec)).unwrap();
    assert_eq!(c.elected(1), "n1");
}

#[test]
fn abort_does_not_remove_the_best_copy_of_a_blocked_group() {
    let mut c = serving(Sync, 1);
    let change = ReplicaChange::Add("n2".into());
    let id = c.execute(ReplicationCommand::ChangeReplica { group: "g1".into(), change }).unwrap();
    c.lose_primary();
    c.report_offsets(&[("n2", 5)]);
    assert_eq!(c.execute(ReplicationCommand::Abort(id)), Err(ReplicationRejection::BetterCopy));
    c.report(1, "n2", Resyncing);
    c.execute(ReplicationCommand::Abort(id)).unwrap();
}

#[test]
fn accepted_loss_waits_for_a_running_replica_that_has_never_reported() {
    let mut c = serving(Sync, 2);
    c.ledger.recover(0, 1, 0);
    c.execute(ReplicationCommand::Confirm).unwrap();
    ["n1", "n2"].iter().for_each(|node| c.start(node));
    c.report(1, "n2", Empty);
    c.execute(ReplicationCommand::AcceptLoss { group: "g1".into(), node: None }).unwrap();
    assert_eq!(c.blocker(), missing(&["n1"]));
    c.stop("n1");
    assert_eq!(c.elected(1), "n2");
}

#[test]
fn bound_of_a_buffered_primary_that_was_alone_covers_a_floor_that_stopped_rising() {
    assert_eq!(serving(Async, 2).row(1).max_loss_in_crash(), Some(Duration::from_secs(7)));
    let mut c = serving(Async, 1);
    assert_eq!(c.row(1).max_loss_in_crash(), Some(Duration::from_secs(12)));
    c.restart("n1");
    c.open_election(1).unwrap();
    c.report_offsets(&[("n1", 5)]);
    assert_eq!(c.reported_loss_ms(), Some(12_000));
}

#[test]
fn foreign_log_stays_foreign_when_its_server_forgets_its_position() {
    let mut c = serving(Async, 2);
    c.alter(GroupConfig::new().unclean_election(true)).unwrap();
    c.lose_primary();
    c.report(1, "n2", At(LogPosition { epoch: 1_000, offset: 9 }));
    c.restart("n2");
    c.report(1, "n2", UNKNOWN);
    assert_eq!(c.blocker(), missing(&["n1"]));
}

#[test]
fn log_from_the_time_before_the_first_election_is_foreign() {
    const BOOTED_MS: u64 = 1_800_000_000_000;
    let mut c = TableFixture::new(2);
    c.booted_ms = Some(BOOTED_MS);
    c.ledger.skip_lost_tokens((BOOTED_MS - 3_600_000) * 1_000);
    let config = GroupConfig::new().mode(Async).unclean_election(true);
    c.bootstrap(1, &NODES[..2], GroupSpec { config, ..GroupSpec::default() });
    assert!(c.at(0).epoch > BOOTED_MS * 1_000, "the election has raised the counter");
    c.lose_primary();
    c.report(1, "n2", At(LogPosition { epoch: BOOTED_MS * 1_000, offset: 9 }));
    assert_eq!(c.blocker(), missing(&["n1"]));
}

#[test]
fn epoch_of_an_unknown_position_counts_only_against_it() {
    for (shift, winner) in [(None, "n1"), (Some(0), "n1"), (Some(-1), "n2"), (Some(1_000), "n2")] {
        let mut c = serving(Async, 3);
        c.report_offsets(&[("n1", 9), ("n2", 9), ("n3", 9)]);
        let epoch = c.at(0).epoch;
        NODES[..3].iter().for_each(|node| c.restart(node));
        c.open_election(1).unwrap();
        c.report(1, "n1", Unknown { epoch: shift.map(|by| epoch.saturating_add_signed(by)) });
        c.report(1, "n2", UNKNOWN);
        assert_eq!(c.blocker(), missing(&["n3"]));
        c.report(1, "n3", Unknown { epoch: Some(epoch) });
        assert_eq!((c.reported_loss_ms(), c.primary(1)), (None, winner), "{shift:?}");
    }
}

#[test]
fn only_in_sync_replica_on_the_wrong_volume_gives_way_to_the_others() {
    for shift in [-1, 1_000] {
        let mut c = serving(Async, 2);
        c.propose(1, PrimaryOp::Exclude { node: "n2".into() }).unwrap();
        c.report_offsets(&[("n1", 9)]);
        let epoch = c.at(0).epoch;
        NODES[..2].iter().for_each(|node| c.restart(node));
        c.open_election(1).unwrap();
        c.report(1, "n1", Unknown { epoch: Some(epoch.saturating_add_signed(shift)) });
        assert_eq!(c.blocker(), ElectionBlocker::BehindFloor(c.at(9)));
        c.report(1, "n2", Unknown { epoch: Some(epoch) });
        assert_eq!((c.reported_loss_ms(), c.primary(1)), (None, "n2"), "{shift}");
    }
}

#[test]
fn unknown_position_in_the_epoch_of_an_abandoned_promotion_is_not_foreign() {
    let mut c = serving(Async, 1);
    let epoch = c.at(0).epoch;
    c.restart("n1");
    c.open_election(1).unwrap();
    c.report(1, "n1", Unknown { epoch: Some(epoch) });
    c.campaign(1, "n1");
    let abandoned = c.row(1).lease.unwrap().0;
    c.restart("n1");
    c.open_election(1).unwrap();
    c.report(1, "n1", Unknown { epoch: Some(abandoned) });
    c.advance(2_000);
    assert_eq!(c.elected(1), "n1");
}
