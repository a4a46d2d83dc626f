#!/bin/bash
# Runs the Rust tests of one tier, or those that use an external program.
# Usage: rust-tests.sh check|test|slow|etcd|postgresql|promtool
set -euo pipefail
cd "$(dirname "$0")/.."

# `make check` leaves these to `make test`. Each entry is a substring of test names.
real_time=(
  client::tests::link crash_recovery:: engine::conversation engine::remote:: engine::tests::client
  engine::tests::raft gate::inline_header gate::writers locks::in_doubt node::peers::tests::service
  observability:: replication::runtime::tests::hints shards::rebalancing shards::single_node
)
sweeps=(
  fuzz:: ledger::tests::cost ledger::model_check orchestrator::fault_injection sim::liveness
  sim::runs sim::deployment sim::shards
)
# `make check` and `make test` leave these to `make test-slow`.
slow=(
  consensus::tests::installing
  ledger::tests::cost::every_operation_and_query_costs
  ledger::model_check::ledger_matches_the_model
  ledger::model_check::memory_engine_matches_the_model
  ledger::model_check::replicas_agree_with_small_slices
  orchestrator::fault_injection::guarantees_hold_under_faults
  sim::deployment::tests::close_does_not_wait_for_a_stuck_job
  sim::deployment::tests::deployment_is_live_after_a_quiet_hour
  sim::deployment::tests::fleet::
  sim::deployment::tests::leadership_reaches_the_only_member_with_space
  sim::deployment::tests::outages::outages_
  sim::deployment::tests::random_faults_leave_the_core_live
  sim::deployment::tests::replicas_return_while_the_disks_are_full
  sim::liveness::cluster_tolerates_1200_ms_syncs
  sim::liveness::follower_partitioned_from_leader_keeps_lease_and_watches
  sim::liveness::lease_of_60_s_survives_an_outage_of_32_s
  sim::liveness::round_trips_of_400_ms_cause_no_election
  sim::runs::single_member_restarts_faster_than_leases_expire
  sim::runs::three_members
  sim::runs::unbounded_clock_drift
  sim::shards::failsafe::outage_of_a_day
  sim::shards::migrations_complete_or_roll_back_at_every_crash_point
  sim::shards::stalled_migration_aborts_after_an_hour
  sim::shards::three_hour_copy_is_not_aborted
  blocked_snapshot_does_not_delay_heartbeats
  halt_after_failures_applies_per_tick
  lagging_follower_receives_a_snapshot
  mass_expiry_is_processed_in_slices
  members_with_slow_disks_elect_a_stable_leader
  million_missed_ticks_produce_one_history_entry
  minutely_schedule_matches_the_golden_journal
  next_member_may_move_before_the_previous_address_is_recorded
  restored_disk_is_rejected_after_a_full_cluster_restart
  rolling_restart_changes_every_address
  shard_migrations_cannot_block_a_repair
)

skip() {
  echo "SKIPPED $1"
  exit 0
}

filters=()
filterset='all()'
build=(--tests)
profile=test
case $1 in
  check)
    for name in "${real_time[@]}" "${sweeps[@]}" "${slow[@]}"; do filters+=(--skip "$name"); done
    # These also run in real time. As a substring, the name would match `ledger::catalog` too.
    filterset='not test(/^catalog::/)'
    ;;
  test) for name in "${slow[@]}"; do filters+=(--skip "$name"); done ;;
  slow)
    # These tests are CPU-bound, so they use the optimized build of `make sim`.
    filters=("${slow[@]}")
    build+=(--features mutants)
    profile=sim
    ;;
  etcd)
    command -v etcd >/dev/null || skip "the Rust tests of the etcd backend: etcd is not installed"
    filters=(--ignored etcd::)
    ;;
  postgresql)
    # `make test` runs the same test against recorded results.
    [ -e /usr/lib/postgresql/15/bin/initdb ] ||
      skip "the comparison of the SQL server with a live one: PostgreSQL 15 is not installed"
    filters=(engine::tests::postgresql)
    ;;
  promtool)
    command -v promtool >/dev/null || skip "the alert rule tests: promtool is not installed"
    filters=(observability::)
    ;;
  *)
    echo "rust-tests.sh: unknown selection '$1'" >&2
    exit 64
    ;;
esac

scripts/progress.sh cargo test --no-run --profile $profile "${build[@]}"
if ! command -v cargo-nextest >/dev/null; then
  echo "SKIPPED per-test timeouts and the report of slow tests: cargo-nextest is not installed"
  exec cargo test -q --profile $profile "${build[@]}" -- "${filters[@]}"
fi
# Many tests wait more than they compute, so two of them share each core.
cargo nextest run --cargo-quiet --cargo-profile $profile "${build[@]}" -j "$((2 * $(nproc)))" \
  -E "$filterset" -- "${filters[@]}"
# nextest writes this report below the workspace, regardless of CARGO_TARGET_DIR.
echo "slowest Rust tests:"
sed -n 's/.*<testcase name="\([^"]*\)".* time="\([0-9.]*\)".*/\2 s  \1/p' \
  target/nextest/default/junit.xml | sort -rn | sed -n '1,10s/^/  /p'
