//! Tests of registration, commands and migrations, run through the ledger.
#![allow(clippy::unwrap_used, clippy::panic)]

use super::fixture::{RoutesFixture, TTL_MS};
use crate::base::{Rng, SeededRng, SessionId};
use crate::ledger::replication::*;
use crate::ledger::{Op, Outcome, RequiredLock, Spec};

fn range(first: u32, last: u32) -> Vec<ShardRange> {
    vec![ShardRange { first, last }]
}

fn migrate(to: &str, first: u32, last: u32) -> RouteCommand {
    RouteCommand::Migrate { ranges: range(first, last), to: to.into(), budget_ms: 200 }
}

/// Creates two groups of two replicas each, with primaries n1 and n3.
fn two_groups() -> RoutesFixture {
    let mut c = RoutesFixture::new(5);
    c.group(1, &["n1", "n2"], 0, 7);
    c.group(2, &["n3", "n4"], 8, 15);
    assert_eq!((c.primary(1), c.primary(2)), ("n1", "n3"));
    c
}

fn change_replica(node: &str, replaces: &str) -> RouteCommand {
    RouteCommand::ChangeReplica { group: "g1".into(), node: node.into(), replaces: replaces.into() }
}

#[test]
fn admission_is_rejected_if_the_group_has_changed() {
    let mut c = two_groups();
    c.execute(change_replica("n5", "")).unwrap();
    let late = PrimaryOp::Admit { node: "n5".into(), rev: c.row(1).rev };
    c.restart("n5");
    assert_eq!(c.propose(1, late), Err(RouteRejection::Changed { rev: c.row(1).rev }));
    assert_eq!(c.row(1).in_sync(), 2);
    c.admit(1, "n5").unwrap();
    assert_eq!(c.row(1).in_sync(), 3);
}

#[test]
fn second_process_registers_only_after_the_first_has_ended() {
    for end in ["session", "leave", "exit"] {
        let mut c = two_groups();
        let (first_session, first) = (c.sessions["n2"], c.spec("n2").process.id);
        c.open("n2");
        let spec = c.spec("n2");
        assert_eq!(c.join_with("n2", spec.clone()), Err(RouteRejection::NameInUse));
        c.submit("n2", RouteOp::Leave(spec.process.id)).unwrap();
        let report = |process| RouteOp::Report { process, seq: 1, seen_rev: 0, reports: vec![] };
        assert_eq!(c.submit("n2", report(first)), Err(RouteRejection::NoNode));
        assert_eq!(c.row(1).replicas[1].session, first_session, "the registration must not change");
        match end {
            "session" => _ = c.apply(first_session, Op::CloseSession),
            "leave" => c.submit("n2", RouteOp::Leave(first)).unwrap(),
            _ => {}
        }
        let exited = if end == "exit" { first } else { 0 };
        c.submit("n2", RouteOp::Join { spec, exited }).unwrap();
        let replica = &c.row(1).replicas[1];
        assert!(replica.session == c.sessions["n2"] && !replica.is_proven(), "{end}: {replica:?}");
    }
}

#[test]
fn replica_stays_proven_when_its_process_opens_a_new_session() {
    let mut c = two_groups();
    let spec = c.spec("n2");
    c.stop("n2");
    c.open("n2");
    c.join_with("n2", spec).unwrap();
    let replica = &c.row(1).replicas[1];
    assert!(replica.session == c.sessions["n2"] && replica.is_proven(), "{replica:?}");
}

#[test]
fn callback_errors_do_not_invalidate_conditional_commands() {
    let mut c = two_groups();
    let (expected, errors) = (Some(c.table().rev), vec![CallbackError::default()]);
    c.join_with("n5", NodeSpec { errors: errors.clone(), ..c.spec("n5") }).unwrap();
    assert_eq!(c.table().nodes["n5"].spec.errors, errors);
    let command = RouteCommand::Evacuate("n5".into());
    c.submit("", RouteOp::Command { command, expected }).unwrap();
}

#[test]
fn removed_replica_occupies_its_node_until_the_data_is_dropped() {
    let mut c = two_groups();
    let id = c.execute(change_replica("", "n2")).unwrap();
    c.propose(1, PrimaryOp::RemoveReplica(id)).unwrap();
    c.restart("n2");
    assert_eq!(c.table().nodes["n2"].drops, ["g1"], "a pending drop survives a restart");
    assert_eq!(c.execute(change_replica("n2", "")), Err(RouteRejection::StillDropping));
    assert_eq!(c.create(3, &["n2"], GroupSpec::default()), Err(RouteRejection::StillDropping));
    c.submit("n2", RouteOp::Dropped("g1".into())).unwrap();
    c.execute(change_replica("n2", "")).unwrap();
}

#[test]
fn dropping_a_group_that_never_had_a_primary_deletes_no_data() {
    let mut c = RoutesFixture::new(2);
    c.create(1, &["n1"], GroupSpec::default()).unwrap();
    c.bootstrap(2, &["n2"], GroupSpec::default());
    for group in ["g1", "g2"] {
        c.execute(RouteCommand::DropGroup(group.into())).unwrap();
    }
    assert_eq!(["n1", "n2"].map(|node| c.table().nodes[node].drops.len()), [0, 1]);
}

#[test]
fn replica_host_joins_only_its_own_group_and_owns_no_shards() {
    let mut c = RoutesFixture::new(1);
    c.join_with("n1", NodeSpec { only_group: "g1".into(), ..c.spec("n1") }).unwrap();
    assert_eq!(c.create(2, &["n1"], GroupSpec::default()), Err(RouteRejection::WrongHost));
    let with_shards = GroupSpec { ranges: range(0, 3), ..GroupSpec::default() };
    assert_eq!(c.create(1, &["n1"], with_shards), Err(RouteRejection::WrongHost));
    c.bootstrap(1, &["n1"], GroupSpec::default());
    assert_eq!(c.execute(migrate("g1", 0, 3)), Err(RouteRejection::WrongHost));
}

#[test]
fn migration_is_limited_to_the_ranges_that_every_node_supports() {
    for node in ["n2", "n4"] {
        let mut c = two_groups();
        c.join_with(node, NodeSpec { max_ranges: 1, ..c.spec(node) }).unwrap();
        let ranges = [range(0, 1), range(4, 5)].concat();
        let command = RouteCommand::Migrate { ranges, to: "g2".into(), budget_ms: 0 };
        assert_eq!(c.execute(command), Err(RouteRejection::TooManyRanges { max: 1 }));
        c.execute(migrate("g2", 0, 5)).unwrap();
    }
}

#[test]
fn altered_settings_are_consistent_and_keep_the_group_writable() {
    let mut c = two_groups();
    let mut alter = |size, min_in_sync| {
        let change =
            GroupChange { group: "g1".into(), size, min_in_sync, ..GroupChange::default() };
        c.execute(RouteCommand::AlterGroup(change)).map(|_| (c.row(1).size, c.row(1).min_in_sync))
    };
    assert_eq!(alter(None, Some(3)), Err(RouteRejection::InvalidSettings));
    assert_eq!(alter(Some(0), None), Err(RouteRejection::InvalidSettings));
    assert_eq!(alter(Some(3), Some(3)), Err(RouteRejection::TooFewInSync));
    assert_eq!(alter(Some(3), None), Ok((3, 1)));
    assert_eq!(alter(None, Some(2)), Ok((3, 2)));
    let exclude = PrimaryOp::Exclude { node: "n2".into() };
    assert_eq!(c.propose(1, exclude), Err(RouteRejection::TooFewInSync));
}

#[test]
fn cutover_requires_both_current_primaries() {
    let mut c = two_groups();
    let id = c.execute(migrate("g2", 0, 3)).unwrap();
    assert_eq!(c.execute(migrate("g2", 0, 3)), Ok(id), "a retry must return the same migration");
    assert_eq!(c.execute(migrate("g2", 3, 4)), Err(RouteRejection::Busy { id }));
    assert_eq!(c.execute(migrate("g2", 7, 8)), Err(RouteRejection::SeveralGroups));
    let epoch = c.primaries["g2"].1;
    let cutover = |attempt, target_epoch| PrimaryOp::Cutover {
        id,
        attempt,
        target_epoch,
        position: 9,
        pause_us: 5,
    };
    assert_eq!(c.propose(1, cutover(0, epoch)), Err(RouteRejection::Stale), "not fenced");
    c.propose(1, PrimaryOp::Fence { id, attempt: 0 }).unwrap();
    c.propose(1, PrimaryOp::Unfence { id, attempt: 0, note: String::new() }).unwrap();
    assert_eq!(c.propose(1, cutover(0, epoch)), Err(RouteRejection::Stale), "reopened");
    c.propose(1, PrimaryOp::Fence { id, attempt: 1 }).unwrap();
    let old_epoch = c.primaries["g1"].1;
    c.propose(2, PrimaryOp::AcknowledgeFence { id, attempt: 1 }).unwrap();
    c.stop("n1");
    c.fail_over(1);
    assert_eq!(c.primary(1), "n2");
    assert_eq!(
        c.propose_as("n2", 1, old_epoch, cutover(1, epoch)),
        Err(RouteRejection::NotPrimary { current: c.primaries["g1"].1 }),
        "a cutover with the epoch of a former primary must be rejected"
    );
    assert_eq!(
        c.table().migrations[&id].step,
        MigrationStep::Fence,
        "the shards must stay fenced after the failover"
    );
    c.stop("n3");
    c.fail_over(2);
    assert_eq!(
        c.propose(1, cutover(1, epoch)),
        Err(RouteRejection::NotPrimary { current: c.primaries["g2"].1 }),
        "a copy that only the former target primary confirmed must be rejected"
    );
    let epoch = c.primaries["g2"].1;
    assert_eq!(c.propose(1, cutover(1, epoch)), Err(RouteRejection::Stale), "not acknowledged");
    c.propose(2, PrimaryOp::AcknowledgeFence { id, attempt: 1 }).unwrap();
    c.propose(1, cutover(1, epoch)).unwrap();
    c.propose(1, cutover(1, epoch)).unwrap();
    assert_eq!(
        c.table().ranges_of(2),
        [ShardRange { first: 0, last: 3 }, ShardRange { first: 8, last: 15 }]
    );
    assert_eq!(c.execute(RouteCommand::Abort(id)), Err(RouteRejection::PastCutover));
    // The shards can migrate back before the source has deleted its copy.
    let back = c.execute(migrate("g1", 0, 3)).unwrap();
    c.propose(1, PrimaryOp::CleanupDone(id)).unwrap();
    c.propose(1, cutover(1, epoch)).unwrap();
    c.execute(RouteCommand::Abort(back)).unwrap();
    let table = c.table();
    assert!(table.migrations.is_empty());
    assert_eq!(table.history.iter().map(|ended| ended.row.id).collect::<Vec<_>>(), [id, back]);
}

#[test]
fn rebalance_requires_the_balancer_lock() {
    let mut c = two_groups();
    let (key, spec) = (Key::new(BALANCER_KEY).unwrap(), Spec { ttl_ms: 2_000, ..Spec::default() });
    let session = c.sessions["n1"];
    let acquire = Op::Acquire { key: key.clone(), spec, wait_ms: None, req: 9 };
    let Outcome::Granted { token, .. } = c.apply(session, acquire) else { panic!("held") };
    let rebalance = |command| {
        let lock = RequiredLock { key: key.clone(), token };
        RouteOp::Rebalance { lock, command, expected: u64::MAX }
    };
    let rejected = RouteOutcome::Rejected(RouteRejection::NotPrimary { current: token });
    assert_eq!(c.routes("n2", rebalance(migrate("g2", 0, 3))), rejected);
    assert!(matches!(
        c.routes("n1", rebalance(migrate("g2", 0, 3))),
        RouteOutcome::Migrating { .. }
    ));
    let check = <Routes as crate::ledger::component::Component>::check;
    assert!(check(&rebalance(migrate("g2", 0, 3))).is_ok());
    assert!(check(&rebalance(RouteCommand::Decommission(vec!["n1".into()]))).is_err());
}

#[test]
fn aborted_replica_change_is_rolled_back() {
    let mut c = two_groups();
    let before = c.table().groups[&1].clone();
    let replace = || change_replica("n5", "n1");
    let id = c.execute(replace()).unwrap();
    assert_eq!(c.table().groups[&1].replicas.len(), 3);
    c.execute(RouteCommand::Abort(id)).unwrap();
    assert_eq!(c.table().groups[&1].replicas, before.replicas);
    // Once the new replica is in sync, an abort completes only when the primary removes that
    // replica.
    c.submit("n5", RouteOp::Dropped("g1".into())).unwrap();
    let id = c.execute(replace()).unwrap();
    c.admit(1, "n5").unwrap();
    assert_eq!(
        c.propose(1, PrimaryOp::RemoveReplica(id)),
        Err(RouteRejection::IsPrimary),
        "n1 is primary"
    );
    c.execute(RouteCommand::Abort(id)).unwrap();
    c.propose(1, PrimaryOp::RemoveReplica(id)).unwrap();
    assert_eq!(c.table().groups[&1].replicas, before.replicas);
    assert!(c.table().migrations.is_empty());
}

// Scenario F61 of docs/internals/evidence.md.
#[test]
fn decommission_is_rejected_if_too_few_nodes_remain() {
    let mut c = two_groups();
    let decommission = |names: &[&str]| {
        RouteCommand::Decommission(names.iter().map(|n| (*n).to_owned()).collect())
    };
    assert_eq!(
        c.execute(decommission(&["n2", "n4"])),
        Err(RouteRejection::TooFewNodes { group: 2, count: 1 }),
        "n5 can take only one group"
    );
    assert_eq!(c.table().nodes["n2"].state, NodeState::Active, "a rejection must change nothing");
    c.execute(decommission(&["n2"])).unwrap();
    assert_eq!(c.execute(decommission(&["n4"])), Err(RouteRejection::DecommissionInProgress));
    let id = c.execute(change_replica("n5", "n2")).unwrap();
    c.admit(1, "n5").unwrap();
    c.propose(1, PrimaryOp::RemoveReplica(id)).unwrap();
    assert_eq!(c.table().nodes["n2"].state, NodeState::Decommissioned);
    assert_eq!(c.join_with("n2", c.spec("n2")), Err(RouteRejection::Decommissioned));
    c.execute(RouteCommand::Restore("n2".into())).unwrap();
}

#[test]
fn expired_node_is_removed_unless_it_has_replicas() {
    let mut c = two_groups();
    c.advance(2 * u64::from(TTL_MS));
    let nodes = c.table().nodes;
    assert_eq!(nodes["n1"].session, SessionId(0));
    assert!(!nodes.contains_key("n5"));
}

#[test]
fn largest_page_cursor_does_not_overflow() {
    let c = two_groups();
    for cursor in
        [PageCursor::Group(u32::MAX), PageCursor::Migration(u64::MAX), PageCursor::Shard(u32::MAX)]
    {
        let RouteQueryResult::Rows(page) = c.query(RouteQuery::Page(Some(cursor))) else {
            panic!()
        };
        assert!(!page.rows.iter().any(|row| matches!(row, RouteRow::Group(_))));
    }
}

/// Applies random operations, and checks that an incrementally updated copy always equals a full
/// read of the table.
#[test]
fn incremental_copy_matches_the_table() {
    let mut rng = SeededRng::new(5);
    let mut c = two_groups();
    let mut copy = c.table();
    for _ in 0..2_000 {
        let mut pick = |n: u64| rng.next_u64() % n;
        let (node, group) = (format!("n{}", pick(5) + 1), format!("g{}", pick(2) + 1));
        let (first, id) = (pick(16) as u32, pick(c.ledger.last_token().0 + 1));
        let last = (first + pick(3) as u32).min(15);
        let number = pick(2) as u32 + 1;
        let attempt = pick(3) as u32;
        match pick(12) {
            0 => _ = c.execute(migrate(&group, first, last)),
            1 => {
                _ = c.execute(RouteCommand::ChangeReplica {
                    group,
                    node,
                    replaces: format!("n{}", pick(5)),
                })
            }
            2 => _ = c.execute(RouteCommand::Abort(id)),
            3 => _ = c.execute(RouteCommand::Evacuate(node)),
            4 => _ = c.execute(RouteCommand::Restore(node)),
            5 => _ = c.execute(RouteCommand::Switchover { group, node }),
            6 => {
                c.restart(&node);
                for group in c.table().nodes[&node].drops.clone() {
                    c.submit(&node, RouteOp::Dropped(group)).unwrap();
                }
            }
            _ if c.primary(number).is_empty() => c.fail_over(number),
            7 => _ = c.admit(number, &node),
            8 => _ = c.propose(number, PrimaryOp::Exclude { node }),
            9 | 10 => {
                let migrations: Vec<Migration> = c.table().migrations.into_values().collect();
                for row in migrations.iter().filter(|row| row.group() == number) {
                    let target_epoch = c.primaries[&format!("g{}", 3 - number)].1;
                    let (id, position, pause_us) = (row.id, 0, 0);
                    if !c.primary(3 - number).is_empty() {
                        let step = PrimaryOp::AcknowledgeFence { id, attempt: row.attempt };
                        _ = c.propose(3 - number, step);
                    }
                    let step = match row.step {
                        MigrationStep::Copy => PrimaryOp::Fence { id, attempt: row.attempt },
                        MigrationStep::Fence if attempt == 0 => {
                            PrimaryOp::Unfence { id, attempt: row.attempt, note: String::new() }
                        }
                        MigrationStep::Fence => PrimaryOp::Cutover {
                            id,
                            attempt: row.attempt,
                            target_epoch,
                            position,
                            pause_us,
                        },
                        MigrationStep::Cleanup => PrimaryOp::CleanupDone(id),
                        MigrationStep::CatchUp
                        | MigrationStep::Replace
                        | MigrationStep::Rollback => PrimaryOp::RemoveReplica(id),
                    };
                    _ = c.propose(number, step);
                }
            }
            _ => _ = c.propose(number, PrimaryOp::CancelSwitchover(String::new())),
        }
        let table = c.table();
        match c.query(RouteQuery::Changes(copy.rev)) {
            RouteQueryResult::Rows(page) => {
                page.rows.into_iter().for_each(|row| copy.put(row));
                copy.rev = page.rev;
            }
            other => panic!("{other:?}"),
        }
        assert_eq!(copy, table);
        for row in table.migrations.values() {
            assert_eq!(table.inconsistency(row), None);
        }
        for group in table.groups.values() {
            assert!(group.in_sync() >= group.min_in_sync as usize, "{group:?}");
        }
    }
    assert!(
        c.table().history.len() > 20,
        "too few migrations finished: {}",
        c.table().history.len()
    );
}

// I-24.
#[test]
fn recovered_table_is_frozen_until_confirmed() {
    let mut c = RoutesFixture::new(2);
    c.group(1, &["n1"], 0, 7);
    c.group(2, &["n2"], 8, 15);
    assert_eq!(c.execute(RouteCommand::Confirm), Err(RouteRejection::NotFrozen));
    // Set up a migration that has cut over, but whose source has not deleted its copy yet.
    let id = c.execute(migrate("g2", 4, 5)).unwrap();
    let (target_epoch, attempt) = (c.primaries["g2"].1, 0);
    c.propose(1, PrimaryOp::Fence { id, attempt }).unwrap();
    c.propose(2, PrimaryOp::AcknowledgeFence { id, attempt }).unwrap();
    c.propose(1, PrimaryOp::Cutover { id, attempt, target_epoch, position: 0, pause_us: 0 })
        .unwrap();
    ["n1", "n2"].iter().for_each(|node| c.stop(node));
    let before = c.table();
    c.ledger.recover(0, 1);
    assert!(c.table().rev > before.rev + (1 << 31), "the revision must jump past cached copies");
    assert_eq!(c.query(RouteQuery::Changes(before.rev)), RouteQueryResult::Compacted);

    c.open("n1");
    assert_eq!(c.join_with("n1", c.spec("n1")), Err(RouteRejection::Frozen));
    let ranges = vec![ShardRange { first: 0, last: 3 }];
    let command = RouteCommand::Migrate { ranges: ranges.clone(), to: "g2".into(), budget_ms: 0 };
    assert_eq!(c.execute(command), Err(RouteRejection::Frozen));
    assert!(matches!(c.campaign(1, "n1"), Outcome::Queued { .. }), "no primary is elected");

    // Correct the table, as an operator would if the lost log entries had migrated these shards.
    c.execute(RouteCommand::Assign { ranges, to: "g2".into() }).unwrap();
    let ranges = vec![ShardRange { first: 4, last: 5 }];
    c.execute(RouteCommand::Assign { ranges, to: "g1".into() }).unwrap();
    assert!(c.table().migrations.is_empty(), "cleanup must be cancelled: it deletes the only copy");
    c.execute(RouteCommand::Confirm).unwrap();
    assert_eq!([0, 3, 4, 8].map(|shard| c.table().owner(shard)), [2, 2, 1, 2].map(Some));
    c.join("n1");
    c.fail_over(1);
    assert_eq!(c.primary(1), "n1");
    let assign = RouteCommand::Assign { ranges: Vec::new(), to: "g2".into() };
    assert_eq!(c.execute(assign), Err(RouteRejection::NotFrozen));
}
