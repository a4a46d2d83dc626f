"""Shows split brain, a failover and an outage of Tenure, on real RocksDB servers."""

from __future__ import annotations

import sys
import tempfile
import time
from pathlib import Path

import history
from kvgate import wait_until
from output import Checks, conclude, echo
from partition import partition
from replica_group import GROUP, LEASE_TTL_S, ReplicaGroup, write

WRITES = 1_000
OUTAGE_S = 2 * LEASE_TTL_S


def split_brain(directory: Path, checks: Checks) -> None:
    echo("1. A partition, without Tenure")
    echo("    A controller loses contact with the primary, a, and promotes b. Clients reach both.")
    run = partition(directory / "ungated", "disabled")
    late = history.split_brain(run.old + run.new)
    conflicts = {write.key for write in late} & {write.key for write in run.new}
    echo(f"    a acknowledged {len(late):,} writes after b took over.")
    checks.expect(
        bool(late), f"split brain reproduced: a and b disagree on {len(conflicts):,} keys"
    )

    echo()
    echo("2. The same partition, with Tenure's write gate")
    run = partition(directory / "gated", "block-write")
    late = history.split_brain(run.old + run.new)
    echo(f"    a stopped by itself when its lease ran out, and rejected {run.rejected:,} writes.")
    checks.expect(not late, f"a acknowledged {len(late):,} writes after b took over")


def failover(group: ReplicaGroup, checks: Checks) -> None:
    echo("3. A failover, without a controller")
    old = group.primary()
    echo(f"    Three servers form a synchronous replica group. Tenure has elected {old.name}.")
    with old.client() as client:
        keys = [f"order:{n}" for n in range(WRITES) if write(client, f"order:{n}")]
    killed = time.monotonic()
    old.kill()
    echo(f"    {old.name} acknowledges {len(keys):,} writes, and is killed (SIGKILL).")
    new = group.primary()
    pause = time.monotonic() - killed
    echo(f"    {new.name} takes writes {pause:.1f} s later. The lease TTL is {LEASE_TTL_S} s, but")
    echo(
        f"    a Tenure member on the same machine has proven that {old.name}'s process has exited."
    )
    with new.client() as client:
        survived = sum(client.exists(key) for key in keys)
    checks.expect(survived == len(keys) > 0, f"{new.name} has {survived:,} of those writes")

    old.start()
    wait_until(lambda: old.position() == new.position(), 60, f"{old.name} to catch up")
    group.wait_until_healthy()
    echo(f"    {old.name} restarts, and rejoins as a replica:")
    echo()
    echo(f"    $ tenure group status {GROUP}")
    for line in group.tenure("group", "status", GROUP).splitlines():
        echo(f"    {line}")


def outage(group: ReplicaGroup, checks: Checks) -> None:
    echo("4. An outage of Tenure itself")
    primary = group.primary()
    for name in list(group.ledger.processes):
        group.ledger.kill(name)
    echo("    All three Tenure members are killed. The replicas now extend their primary's lease.")
    results = []
    end = time.monotonic() + OUTAGE_S
    with primary.client() as client:
        while time.monotonic() < end:
            results.append(write(client))
    checks.expect(
        all(results),
        f"in the next {OUTAGE_S} s, {primary.name} acknowledged {results.count(True):,} writes and "
        f"rejected {results.count(False):,}",
    )


def main() -> int:
    checks = Checks()
    with tempfile.TemporaryDirectory(prefix="tenure-demo-") as directory:
        echo()
        split_brain(Path(directory), checks)
        group = ReplicaGroup(Path(directory), "sync")
        with group.running():
            for scene in (failover, outage):
                echo()
                scene(group, checks)
    echo()
    return conclude(checks.failed == 0)


if __name__ == "__main__":
    sys.exit(main())
