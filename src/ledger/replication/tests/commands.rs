//! Tests of registration, commands and migrations, run through the ledger.
#![allow(clippy::unwrap_used, clippy::panic)]

use std::time::Duration;

use super::fixture::{TTL_MS, TableFixture};
use crate::base::{Rng, SeededRng};
use crate::ledger::replication::*;
use crate::ledger::{Op, Outcome, RequiredLock, Spec};

fn range(first: u32, last: u32) -> Vec<ShardRange> {
    vec![ShardRange { first, last }]
}

fn migrate(to: &str, first: u32, last: u32) -> ReplicationCommand {
    ReplicationCommand::Migrate {
        ranges: range(first, last),
        to: to.into(),
        max_pause: Some(Duration::from_millis(200)),
    }
}

/// Creates two groups of two replicas each, with primaries n1 and n3.
fn two_groups() -> TableFixture {
    let mut c = TableFixture::new(5);
    c.group(1, &["n1", "n2"]);
    c.group(2, &["n3", "n4"]);
    c.define(16, "g1=0-7 g2=8-15").unwrap();
    assert_eq!((c.primary(1), c.primary(2)), ("n1", "n3"));
    c
}

fn change_replica(node: &str, replaces: &str) -> ReplicationCommand {
    let change = match (node, replaces) {
        (new, "") => ReplicaChange::Add(new.into()),
        ("", old) => ReplicaChange::Remove(old.into()),
        (new, old) => ReplicaChange::Replace { old: old.into(), new: new.into() },
    };
    ReplicationCommand::ChangeReplica { group: "g1".into(), change }
}

/// Returns the operation with which a node reports that it has deleted a group's data.
fn dropped(c: &TableFixture, node: &str, group: &str) -> ReplicationOp {
    ReplicationOp::Dropped { group: group.into(), rev: c.table().nodes[node].drops[group] }
}

#[test]
fn admission_is_rejected_if_the_group_has_changed() {
    let mut c = two_groups();
    c.execute(change_replica("n5", "")).unwrap();
    let late = PrimaryOp::Admit { node: "n5".into(), rev: c.row(1).rev };
    c.restart("n5");
    assert_eq!(c.propose(1, late), Err(ReplicationRejection::Changed { rev: c.row(1).rev }));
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
        assert_eq!(c.join_with("n2", spec.clone()), Err(ReplicationRejection::NameInUse));
        c.submit("n2", ReplicationOp::Leave(spec.process.id)).unwrap();
        let report =
            |process| ReplicationOp::Report { process, seq: 1, seen_rev: 0, reports: vec![] };
        assert_eq!(c.submit("n2", report(first)), Err(ReplicationRejection::NoNode));
        assert_eq!(
            c.row(1).replicas[1].session,
            Some(first_session),
            "the registration must not change"
        );
        match end {
            "session" => _ = c.apply(first_session, Op::CloseSession),
            "leave" => c.submit("n2", ReplicationOp::Leave(first)).unwrap(),
            _ => {}
        }
        let exited = super::fixture::exit_lock(if end == "exit" { first } else { 0 });
        c.submit("n2", ReplicationOp::Join { spec: Box::new(spec), exited: Some(exited) }).unwrap();
        let replica = &c.row(1).replicas[1];
        assert!(
            replica.session == Some(c.sessions["n2"]) && !replica.is_proven(),
            "{end}: {replica:?}"
        );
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
    assert!(replica.session == Some(c.sessions["n2"]) && replica.is_proven(), "{replica:?}");
}

#[test]
fn callback_errors_do_not_invalidate_conditional_commands() {
    let mut c = two_groups();
    let (expected, errors) = (Some(c.table().rev), vec![CallbackError::default()]);
    c.join_with("n5", NodeSpec { errors: errors.clone(), ..c.spec("n5") }).unwrap();
    assert_eq!(c.table().nodes["n5"].spec.errors, errors);
    let command = ReplicationCommand::Evacuate("n5".into());
    c.submit("", ReplicationOp::Command { command, expected, force: false }).unwrap();
}

#[test]
fn removed_replica_occupies_its_node_until_the_data_is_dropped() {
    let mut c = two_groups();
    let id = c.execute(change_replica("", "n2")).unwrap();
    c.propose(1, PrimaryOp::RemoveReplica(id)).unwrap();
    c.restart("n2");
    assert!(c.table().nodes["n2"].is_dropping("g1"), "a pending drop survives a restart");
    assert_eq!(c.execute(change_replica("n2", "")), Err(ReplicationRejection::StillDropping));
    assert_eq!(
        c.create(3, &["n2"], GroupSpec::default()),
        Err(ReplicationRejection::StillDropping)
    );
    c.submit("n2", dropped(&c, "n2", "g1")).unwrap();
    c.execute(change_replica("n2", "")).unwrap();
}

#[test]
fn delayed_report_of_a_deletion_does_not_cancel_the_next_one() {
    let mut c = two_groups();
    let id = c.execute(change_replica("", "n2")).unwrap();
    c.propose(1, PrimaryOp::RemoveReplica(id)).unwrap();
    let first = dropped(&c, "n2", "g1");
    c.submit("n2", first.clone()).unwrap();
    let id = c.execute(change_replica("n2", "")).unwrap();
    c.execute(ReplicationCommand::Abort(id)).unwrap();
    c.submit("n2", first).unwrap();
    assert_eq!(c.execute(change_replica("n2", "")), Err(ReplicationRejection::StillDropping));
    c.submit("n2", dropped(&c, "n2", "g1")).unwrap();
    c.execute(change_replica("n2", "")).unwrap();
}

#[test]
fn dropping_a_group_that_never_had_a_primary_deletes_no_data() {
    let mut c = TableFixture::new(2);
    c.create(1, &["n1"], GroupSpec::default()).unwrap();
    c.bootstrap(2, &["n2"], GroupSpec::default());
    for group in ["g1", "g2"] {
        c.force(ReplicationCommand::DropGroup(group.into())).unwrap();
    }
    assert_eq!(["n1", "n2"].map(|node| c.table().nodes[node].drops.len()), [0, 1]);
}

#[test]
fn replica_host_joins_only_its_own_group_and_owns_no_shards() {
    let mut c = TableFixture::new(1);
    c.join_with("n1", c.spec_with("n1", |host| host.group = Some("g1".into()))).unwrap();
    assert_eq!(c.create(2, &["n1"], GroupSpec::default()), Err(ReplicationRejection::WrongHost));
    c.define(16, "").unwrap();
    c.bootstrap(1, &["n1"], GroupSpec::default());
    assert_eq!(c.table().owner(0), None);
    assert_eq!(c.execute(migrate("g1", 0, 3)), Err(ReplicationRejection::WrongHost));
}

#[test]
fn first_group_owns_all_shards_and_gives_them_up_only_in_a_migration() {
    for is_defined_first in [true, false] {
        let mut c = TableFixture::new(2);
        if is_defined_first {
            c.define(16, "").unwrap();
        }
        c.group(1, &["n1"]);
        c.group(2, &["n2"]);
        c.define(16, "").unwrap();
        assert_eq!(c.define(16, "g1=0-7 g2=8-15"), Err(ReplicationRejection::AlreadyDefined));
        c.execute(migrate("g2", 8, 15)).unwrap();
        assert_eq!((c.table().owned(GroupId(1)), c.table().migrations.len()), (16, 1));
    }
}

#[test]
fn second_group_with_data_must_be_declared_as_an_owner() {
    let mut c = TableFixture::new(3);
    let mut adopt = |number, node: &str| {
        c.join_with(node, c.spec_with(node, |host| host.has_data = true)).unwrap();
        c.create(
            number,
            &[node],
            GroupSpec { primary: Some(node.into()), ..GroupSpec::default() },
        )?;
        if number == 2 {
            assert_eq!(c.define(16, ""), Err(ReplicationRejection::UndeclaredData));
            c.define(16, "g1=0-7 g2=8-15")?;
        }
        Ok(())
    };
    let results = [adopt(1, "n1"), adopt(2, "n2"), adopt(3, "n3")];
    assert_eq!(results, [Ok(()), Ok(()), Err(ReplicationRejection::UndeclaredData)]);
}

#[test]
fn empty_group_gets_shards_beside_an_adopted_one_only_by_force() {
    let data = ReplicaPosition::At(LogPosition { epoch: 0, offset: 9 });
    let refusal = Err(ReplicationRejection::EmptyOwner);
    for (position, expected) in [(data, refusal), (ReplicaPosition::Empty, Ok(0))] {
        let mut c = TableFixture::new(2);
        c.create(1, &["n1"], GroupSpec::default()).unwrap();
        c.report(1, "n1", position);
        c.execute(ReplicationCommand::Switchover { group: "g1".into(), node: "n1".into() })
            .unwrap();
        c.group(2, &["n2"]);
        assert_eq!(c.define(16, "g1=0-7 g2=8-15"), expected);
        let owners = ["g1=0-7", "g2=8-15"].map(|owner| owner.parse().unwrap()).to_vec();
        c.force(ReplicationCommand::DefineShards { number: 16, owners }).unwrap();
    }
}

#[test]
fn migration_is_limited_to_the_ranges_that_every_node_supports() {
    for node in ["n2", "n4"] {
        let mut c = two_groups();
        c.join_with(node, NodeSpec { max_ranges: Some(1), ..c.spec(node) }).unwrap();
        let ranges = [range(0, 1), range(4, 5)].concat();
        let command = ReplicationCommand::Migrate { ranges, to: "g2".into(), max_pause: None };
        assert_eq!(c.execute(command), Err(ReplicationRejection::TooManyRanges { max: 1 }));
        c.execute(migrate("g2", 0, 5)).unwrap();
    }
}

#[test]
fn altered_settings_are_consistent_and_keep_the_group_writable() {
    let mut c = two_groups();
    let mut alter = |config| {
        c.execute(ReplicationCommand::AlterGroup { group: "g1".into(), config })?;
        Ok((c.row(1).settings.size, c.row(1).settings.min_in_sync))
    };
    let above_size = ReplicationRejection::InvalidSettings(SettingsConflict::MinInSyncAboveSize);
    assert_eq!(alter(GroupConfig::new().min_in_sync(3)), Err(above_size));
    assert_eq!(
        alter(GroupConfig::new().size(3).min_in_sync(3)),
        Err(ReplicationRejection::TooFewInSync)
    );
    assert_eq!(alter(GroupConfig::new().size(3)), Ok((3, 1)));
    assert_eq!(alter(GroupConfig::new().min_in_sync(2)), Ok((3, 2)));
    let exclude = PrimaryOp::Exclude { node: "n2".into() };
    assert_eq!(c.propose(1, exclude), Err(ReplicationRejection::TooFewInSync));
}

#[test]
fn cutover_requires_both_current_primaries() {
    let mut c = two_groups();
    let id = c.execute(migrate("g2", 0, 3)).unwrap();
    assert_eq!(c.execute(migrate("g2", 0, 3)), Ok(id), "a retry must return the same migration");
    assert_eq!(c.execute(migrate("g2", 3, 4)), Err(ReplicationRejection::Busy { id }));
    assert_eq!(c.execute(migrate("g2", 7, 8)), Err(ReplicationRejection::SeveralGroups));
    let epoch = c.primaries["g2"].1;
    let cutover = |attempt, target_epoch| PrimaryOp::Migrate {
        id,
        step: MigrationOp::Cutover {
            attempt,
            target_epoch,
            position: 9,
            pause: Duration::from_micros(5),
        },
    };
    assert_eq!(c.propose(1, cutover(0, epoch)), Err(ReplicationRejection::Stale), "not fenced");
    c.propose(1, PrimaryOp::Migrate { id, step: MigrationOp::Fence { attempt: 0 } }).unwrap();
    c.propose(
        1,
        PrimaryOp::Migrate { id, step: MigrationOp::Unfence { attempt: 0, note: String::new() } },
    )
    .unwrap();
    assert_eq!(c.propose(1, cutover(0, epoch)), Err(ReplicationRejection::Stale), "reopened");
    c.propose(1, PrimaryOp::Migrate { id, step: MigrationOp::Fence { attempt: 1 } }).unwrap();
    let old_epoch = c.primaries["g1"].1;
    c.propose(2, PrimaryOp::Migrate { id, step: MigrationOp::AcknowledgeFence { attempt: 1 } })
        .unwrap();
    c.stop("n1");
    c.fail_over(1);
    assert_eq!(c.primary(1), "n2");
    assert_eq!(
        c.propose_as("n2", 1, old_epoch, cutover(1, epoch)),
        Err(ReplicationRejection::NotPrimary { current: Some(c.primaries["g1"].1) }),
        "a cutover with the epoch of a former primary must be rejected"
    );
    assert_eq!(
        c.table().migrations[&id].step,
        MigrationStep::Fence,
        "the shards must stay fenced after the failover"
    );
    c.stop("n3");
    c.fail_over(2);
    for (group, node) in [(1, "n1"), (2, "n3")] {
        c.start(node);
        c.admit(group, node).unwrap();
    }
    assert_eq!(
        c.propose(1, cutover(1, epoch)),
        Err(ReplicationRejection::NotPrimary { current: Some(c.primaries["g2"].1) }),
        "a copy that only the former target primary confirmed must be rejected"
    );
    let epoch = c.primaries["g2"].1;
    assert_eq!(
        c.propose(1, cutover(1, epoch)),
        Err(ReplicationRejection::Stale),
        "not acknowledged"
    );
    c.propose(2, PrimaryOp::Migrate { id, step: MigrationOp::AcknowledgeFence { attempt: 1 } })
        .unwrap();
    c.propose(1, cutover(1, epoch)).unwrap();
    c.propose(1, cutover(1, epoch)).unwrap();
    assert_eq!(
        c.table().ranges_of(GroupId(2)),
        [ShardRange { first: 0, last: 3 }, ShardRange { first: 8, last: 15 }]
    );
    assert_eq!(c.execute(ReplicationCommand::Abort(id)), Err(ReplicationRejection::PastCutover));
    // The shards can migrate back before the source has deleted its copy.
    let back = c.execute(migrate("g1", 0, 3)).unwrap();
    c.propose(1, PrimaryOp::Migrate { id, step: MigrationOp::CleanupDone }).unwrap();
    c.propose(1, cutover(1, epoch)).unwrap();
    c.execute(ReplicationCommand::Abort(back)).unwrap();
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
        ReplicationOp::Rebalance { lock, command, expected: u64::MAX }
    };
    let rejected =
        ReplicationOutcome::Rejected(ReplicationRejection::NotPrimary { current: Some(token) });
    assert_eq!(c.replication("n2", rebalance(migrate("g2", 0, 3))), rejected);
    assert!(matches!(
        c.replication("n1", rebalance(migrate("g2", 0, 3))),
        ReplicationOutcome::Migrating { .. }
    ));
    let check = <ReplicationState as crate::ledger::component::Component>::check;
    assert!(check(&rebalance(migrate("g2", 0, 3))).is_ok());
    assert!(check(&rebalance(ReplicationCommand::Decommission(vec!["n1".into()]))).is_err());
}

#[test]
fn aborted_replica_change_is_rolled_back() {
    let mut c = two_groups();
    let before = c.table().groups[&GroupId(1)].clone();
    let replace = || change_replica("n5", "n1");
    let id = c.execute(replace()).unwrap();
    assert_eq!(c.table().groups[&GroupId(1)].replicas.len(), 3);
    c.execute(ReplicationCommand::Abort(id)).unwrap();
    assert_eq!(c.table().groups[&GroupId(1)].replicas, before.replicas);
    // Once the new replica is in sync, an abort completes only when the primary removes that
    // replica.
    c.submit("n5", dropped(&c, "n5", "g1")).unwrap();
    let id = c.execute(replace()).unwrap();
    c.admit(1, "n5").unwrap();
    assert_eq!(
        c.propose(1, PrimaryOp::RemoveReplica(id)),
        Err(ReplicationRejection::IsPrimary),
        "n1 is primary"
    );
    c.execute(ReplicationCommand::Abort(id)).unwrap();
    c.propose(1, PrimaryOp::RemoveReplica(id)).unwrap();
    assert_eq!(c.table().groups[&GroupId(1)].replicas, before.replicas);
    assert!(c.table().migrations.is_empty());
}

#[test]
fn decommission_is_rejected_if_too_few_nodes_remain() {
    let mut c = two_groups();
    let decommission = |names: &[&str]| {
        ReplicationCommand::Decommission(names.iter().map(|n| (*n).to_owned()).collect())
    };
    assert_eq!(
        c.table().check_decommission(&["n2".into(), "n4".into()]),
        Err(ReplicationRejection::TooFewNodes),
        "n5 can take only one group"
    );
    c.execute(decommission(&["n2"])).unwrap();
    assert_eq!(c.execute(decommission(&["n4"])), Err(ReplicationRejection::DecommissionInProgress));
    let id = c.execute(change_replica("n5", "n2")).unwrap();
    c.admit(1, "n5").unwrap();
    c.propose(1, PrimaryOp::RemoveReplica(id)).unwrap();
    assert_eq!(c.table().nodes["n2"].state, NodeState::Decommissioned);
    assert_eq!(c.join_with("n2", c.spec("n2")), Err(ReplicationRejection::Decommissioned));
    c.execute(ReplicationCommand::Restore("n2".into())).unwrap();
}

#[test]
fn expired_node_is_removed_unless_it_has_replicas() {
    let mut c = two_groups();
    c.advance(2 * u64::from(TTL_MS));
    let nodes = c.table().nodes;
    assert_eq!(nodes["n1"].session, None);
    assert!(!nodes.contains_key("n5"));
}

#[test]
fn largest_page_cursor_does_not_overflow() {
    let c = two_groups();
    for cursor in [
        PageCursor::Group(GroupId(u32::MAX)),
        PageCursor::Migration(u64::MAX),
        PageCursor::Shard(u32::MAX),
    ] {
        let ReplicationQueryResult::Rows(page) = c.query(ReplicationQuery::Page(Some(cursor)))
        else {
            panic!()
        };
        assert!(!page.rows.iter().any(|row| matches!(row, TableRow::Group(_))));
    }
}

/// Applies random operations, and checks that an incrementally updated copy always equals a full
/// read of the table.
#[test]
fn incremental_copy_matches_the_table() {
    let mut rng = SeededRng::new(5);
    let mut c = two_groups();
    let mut copy = c.table();
    for _ in 0..3_000 {
        let mut pick = |n: u64| rng.next_u64() % n;
        let (node, group) = (format!("n{}", pick(5) + 1), format!("g{}", pick(2) + 1));
        let (first, id) = (pick(16) as u32, pick(c.ledger.last_token().0 + 1));
        let last = (first + pick(3) as u32).min(15);
        let number = pick(2) as u32 + 1;
        let attempt = pick(3) as u32;
        match pick(12) {
            0 => _ = c.execute(migrate(&group, first, last)),
            1 => {
                _ = c.execute(ReplicationCommand::ChangeReplica {
                    group,
                    change: ReplicaChange::Replace { old: format!("n{}", pick(5)), new: node },
                })
            }
            2 => _ = c.execute(ReplicationCommand::Abort(id)),
            3 => _ = c.execute(ReplicationCommand::Evacuate(node)),
            4 => _ = c.execute(ReplicationCommand::Restore(node)),
            5 => _ = c.execute(ReplicationCommand::Switchover { group, node }),
            6 => {
                c.restart(&node);
                for (group, rev) in c.table().nodes[&node].drops.clone() {
                    c.submit(&node, ReplicationOp::Dropped { group, rev }).unwrap();
                }
            }
            _ if c.primary(number).is_empty() => c.fail_over(number),
            7 => c.row(number).replica_names().iter().for_each(|node| _ = c.admit(number, node)),
            8 => _ = c.propose(number, PrimaryOp::Exclude { node }),
            9 | 10 => {
                let migrations: Vec<Migration> = c.table().migrations.into_values().collect();
                for row in migrations.iter().filter(|row| row.group() == GroupId(number)) {
                    let target_epoch = c.primaries[&format!("g{}", 3 - number)].1;
                    let (id, position, pause) = (row.id, 0, Duration::ZERO);
                    if !c.primary(3 - number).is_empty() {
                        let step = PrimaryOp::Migrate {
                            id,
                            step: MigrationOp::AcknowledgeFence { attempt: row.attempt },
                        };
                        _ = c.propose(3 - number, step);
                    }
                    let step = match row.step {
                        MigrationStep::Copy => PrimaryOp::Migrate {
                            id,
                            step: MigrationOp::Fence { attempt: row.attempt },
                        },
                        MigrationStep::Fence if attempt == 0 => PrimaryOp::Migrate {
                            id,
                            step: MigrationOp::Unfence {
                                attempt: row.attempt,
                                note: String::new(),
                            },
                        },
                        MigrationStep::Fence => PrimaryOp::Migrate {
                            id,
                            step: MigrationOp::Cutover {
                                attempt: row.attempt,
                                target_epoch,
                                position,
                                pause,
                            },
                        },
                        MigrationStep::Cleanup => {
                            PrimaryOp::Migrate { id, step: MigrationOp::CleanupDone }
                        }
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
        match c.query(ReplicationQuery::Changes(copy.rev)) {
            ReplicationQueryResult::Rows(page) => {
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
            assert!(group.in_sync() >= group.settings.min_in_sync as usize, "{group:?}");
        }
    }
    assert!(
        c.table().history.len() > 20,
        "too few migrations finished: {}",
        c.table().history.len()
    );
}

#[test]
fn recovered_table_is_frozen_until_confirmed() {
    let mut c = TableFixture::new(2);
    c.group(1, &["n1"]);
    c.group(2, &["n2"]);
    c.define(16, "g1=0-7 g2=8-15").unwrap();
    assert_eq!(c.execute(ReplicationCommand::Confirm), Err(ReplicationRejection::NotFrozen));
    // Set up a migration that has cut over, but whose source has not deleted its copy yet.
    let id = c.execute(migrate("g2", 4, 5)).unwrap();
    let (target_epoch, attempt) = (c.primaries["g2"].1, 0);
    c.propose(1, PrimaryOp::Migrate { id, step: MigrationOp::Fence { attempt } }).unwrap();
    c.propose(2, PrimaryOp::Migrate { id, step: MigrationOp::AcknowledgeFence { attempt } })
        .unwrap();
    c.propose(
        1,
        PrimaryOp::Migrate {
            id,
            step: MigrationOp::Cutover {
                attempt,
                target_epoch,
                position: 0,
                pause: Duration::from_micros(0),
            },
        },
    )
    .unwrap();
    ["n1", "n2"].iter().for_each(|node| c.stop(node));
    let before = c.table();
    c.ledger.recover(0, 1, 0);
    assert!(c.table().rev > before.rev + (1 << 31), "the revision must jump past cached copies");
    assert_eq!(c.query(ReplicationQuery::Changes(before.rev)), ReplicationQueryResult::Compacted);

    c.start("n1");
    let ranges = vec![ShardRange { first: 0, last: 3 }];
    let command =
        ReplicationCommand::Migrate { ranges: ranges.clone(), to: "g2".into(), max_pause: None };
    assert_eq!(c.execute(command), Err(ReplicationRejection::Frozen));
    assert!(matches!(c.campaign(1, "n1"), Outcome::Queued { .. }), "no primary is elected");

    // Correct the table, as an operator would if the lost log entries had migrated these shards.
    c.execute(ReplicationCommand::Assign { ranges, to: "g2".into() }).unwrap();
    let ranges = vec![ShardRange { first: 4, last: 5 }];
    c.execute(ReplicationCommand::Assign { ranges, to: "g1".into() }).unwrap();
    assert!(c.table().migrations.is_empty(), "cleanup must be cancelled: it deletes the only copy");
    c.execute(ReplicationCommand::Confirm).unwrap();
    assert_eq!(
        [0, 3, 4, 8].map(|shard| c.table().owner(shard)),
        [2, 2, 1, 2].map(|id| Some(GroupId(id)))
    );
    c.fail_over(1);
    assert_eq!(c.primary(1), "n1");
    let assign = ReplicationCommand::Assign { ranges: Vec::new(), to: "g2".into() };
    assert_eq!(c.execute(assign), Err(ReplicationRejection::NotFrozen));
}

#[test]
fn only_an_identical_creation_is_a_retry() {
    let original = GroupSpec {
        primary: Some("n1".into()),
        config: GroupConfig::new().mode(ReplicationMode::Sync),
        ..GroupSpec::new("g1", ["n1", "n2"])
    };
    let mut c = TableFixture::new(3);
    let create = |spec: &GroupSpec| ReplicationCommand::create_group(spec.clone());
    c.execute(create(&original)).unwrap();
    let mut variants = vec![
        GroupSpec { replicas: vec!["n2".into(), "n1".into()], ..original.clone() },
        GroupSpec { primary: Some("n2".into()), ..original.clone() },
        GroupSpec { primary: None, ..original.clone() },
        GroupSpec { config: GroupConfig::new(), ..original.clone() },
    ];
    for (row, value) in c.row(1).settings.values() {
        let other = match value {
            serde_json::Value::Bool(flag) => (!flag).to_string(),
            serde_json::Value::Number(number) => (number.as_u64().unwrap() + 1).to_string(),
            _ if row.setting.name == "mode" => "async".to_owned(),
            _ => "none".to_owned(),
        };
        let mut variant = original.clone();
        variant.config.0.insert(row.setting.name.into(), other);
        variants.push(variant);
    }
    let before = c.table();
    for variant in variants {
        assert_eq!(c.execute(create(&variant)), Err(ReplicationRejection::Exists), "{variant:?}");
    }
    c.execute(create(&original)).unwrap();
    assert_eq!(c.table(), before);

    c.execute(ReplicationCommand::Switchover { group: "g1".into(), node: "n2".into() }).unwrap();
    assert_eq!(
        c.execute(create(&original)),
        Err(ReplicationRejection::Exists),
        "n1 is no longer first"
    );
}

#[test]
fn command_with_a_changed_field_takes_effect_or_is_rejected() {
    use ReplicationCommand::*;
    let switchover =
        |group: &str, node: &str| Switchover { group: group.into(), node: node.into() };
    let accept =
        |group: &str, node: &str| AcceptLoss { group: group.into(), node: Some(node.into()) };
    let resize = |group: &str, size| AlterGroup {
        group: group.into(),
        config: GroupConfig::new().size(size),
    };
    let change = ReplicaChange::Replace { old: "n2".into(), new: "n5".into() };
    let cases = [
        (
            DefineShards { number: 16, owners: Vec::new() },
            vec![DefineShards { number: 17, owners: Vec::new() }],
        ),
        (resize("g1", 3), vec![resize("g1", 4), resize("g2", 3)]),
        (
            migrate("g2", 0, 1),
            vec![
                migrate("g2", 0, 2),
                migrate("g1", 0, 1),
                Migrate { ranges: range(0, 1), to: "g2".into(), max_pause: None },
            ],
        ),
        (
            change_replica("n5", "n2"),
            vec![
                change_replica("n5", "n1"),
                change_replica("n5", ""),
                change_replica("", "n2"),
                change_replica("n4", "n2"),
                ChangeReplica { group: "g2".into(), change },
            ],
        ),
        (switchover("g1", "n2"), vec![switchover("g1", "n1"), switchover("g2", "n2")]),
        (accept("g1", "n1"), vec![accept("g1", "n2"), accept("g2", "n1")]),
        (Evacuate("n1".into()), vec![Evacuate("n2".into()), Restore("n1".into())]),
        (Decommission(vec!["n2".into()]), vec![Decommission(vec!["n4".into()])]),
        (Pause("g1".into()), vec![Pause("g2".into()), Resume("g1".into())]),
        (Balance(true), vec![Balance(false)]),
    ];
    for (original, variants) in cases {
        for variant in variants {
            let mut c = two_groups();
            let result = c.execute(original.clone()).unwrap();
            let before = c.table();
            assert_eq!(c.execute(original.clone()), Ok(result));
            assert_eq!(c.table(), before, "a retry of {original:?}");
            let is_rejected = c.execute(variant.clone()).is_err();
            assert!(is_rejected || c.table() != before, "{variant:?} was taken for a retry");
        }
    }
}

#[test]
fn finished_replacement_can_be_repeated_but_not_varied_or_aborted() {
    let mut c = two_groups();
    let id = c.execute(change_replica("n5", "n2")).unwrap();
    c.admit(1, "n5").unwrap();
    c.propose(1, PrimaryOp::RemoveReplica(id)).unwrap();
    c.execute(change_replica("n5", "n2")).unwrap();
    for variant in [change_replica("n5", "n9"), change_replica("n1", "n2")] {
        assert_eq!(c.execute(variant), Err(ReplicationRejection::NoReplica));
    }
    assert_eq!(c.execute(ReplicationCommand::Abort(id)), Err(ReplicationRejection::PastCutover));
}

#[test]
fn host_never_joins_a_group_that_it_cannot_serve() {
    use ReplicationMode::{Async, Sync};
    let mut c = two_groups();
    let only_async = |c: &TableFixture, node| c.spec_with(node, |host| host.modes = vec![Async]);
    let mismatch = ReplicationRejection::UnsupportedMode(Sync);
    assert_eq!(c.join_with("n2", only_async(&c, "n2")), Err(mismatch));
    c.join_with("n5", only_async(&c, "n5")).unwrap();
    assert_eq!(c.execute(change_replica("n5", "")), Err(mismatch));
    assert_eq!(Placement::new(&c.table(), []).choose(&c.row(1), &[]), None);

    let spec = |config| GroupSpec { config, ..GroupSpec::default() };
    assert_eq!(c.create(3, &["n5"], spec(GroupConfig::new().mode(Sync))), Err(mismatch));
    let ttl = Duration::from_millis(u64::from(TTL_MS) + 1);
    let config = GroupConfig::new().lease_ttl(ttl);
    let too_long = Err(ReplicationRejection::LeaseOutlastsSession(ttl));
    assert_eq!(c.create(3, &["n5"], spec(config.clone())), too_long);
    assert_eq!(c.execute(ReplicationCommand::AlterGroup { group: "g1".into(), config }), too_long);
    c.create(3, &["n5"], GroupSpec::default()).unwrap();
    assert_eq!((c.row(1).settings.mode, c.row(3).settings.mode), (Sync, Async));
}
