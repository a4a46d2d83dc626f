#!/bin/bash
# Runs the Rust tests of one tier, or those that use an external program.
# Usage: rust-tests.sh check|test|slow|etcd|postgresql|promtool
set -euo pipefail
cd "$(dirname "$0")/.."

# `make check` leaves these to `make test`. Each entry is a substring of test names.
real_time=(
  client::link_test crash_recovery:: engine::client_test engine::conversation engine::raft_test
  engine::remote:: gate::inline_header gate::writers locks::in_doubt node::catalog::
  node::peers::service_test node::shards::hints_test observability:: shards::rebalancing
  shards::single_node
)
sweeps=(
  consensus::tests::installing fuzz:: ledger::cost_test
  ledger::model_check orchestrator::fault_injection sim::envelope sim::runs sim::shards
  # The slowest tests of modules that are otherwise fast.
  a_follower_that_is_far_behind_gets_a_snapshot
  a_million_missed_ticks_are_one_line_and_the_next_ones_run
  a_month_of_minutes_has_the_same_journal_everywhere
  a_tick_of_each_node_halts_after_so_many_failures_and_the_next_one_begins_anew
  an_old_copy_is_refused_by_a_leader_that_has_just_started
  members_with_slow_disks_elect_a_leader_that_stays
)
# `make test` leaves these to `make test-slow`.
slow=(
  sim::runs::three_members
  a_million_missed_ticks_are_one_line_and_the_next_ones_run
  a_month_of_minutes_has_the_same_journal_everywhere
  consensus::tests::installing
)

skip() {
  echo "SKIPPED $1"
  exit 0
}

filters=()
case $1 in
  check) for name in "${real_time[@]}" "${sweeps[@]}"; do filters+=(--skip "$name"); done ;;
  test) for name in "${slow[@]}"; do filters+=(--skip "$name"); done ;;
  slow) filters=("${slow[@]}") ;;
  etcd)
    command -v etcd >/dev/null || skip "the Rust tests of the etcd backend: etcd is not installed"
    filters=(--ignored etcd::)
    ;;
  postgresql)
    # `make test` runs the same test against recorded results.
    [ -e /usr/lib/postgresql/15/bin/initdb ] ||
      skip "the comparison of tenure-sql with a live server: PostgreSQL 15 is not installed"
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

scripts/progress.sh cargo test --no-run --tests
if ! command -v cargo-nextest >/dev/null; then
  echo "SKIPPED per-test timeouts and the report of slow tests: cargo-nextest is not installed"
  exec cargo test -q --tests -- "${filters[@]}"
fi
# Many tests wait more than they compute, so two of them share each core.
cargo nextest run --cargo-quiet --tests -j "$((2 * $(nproc)))" -- "${filters[@]}"
# nextest writes this report below the workspace, regardless of CARGO_TARGET_DIR.
echo "slowest Rust tests:"
sed -n 's/.*<testcase name="\([^"]*\)".* time="\([0-9.]*\)".*/\2 s  \1/p' \
  target/nextest/default/junit.xml | sort -rn | sed -n '1,10s/^/  /p'
