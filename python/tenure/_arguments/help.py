"""Descriptions of keyword options, shared by the docstrings of all methods that accept them."""

from __future__ import annotations

import inspect
from collections.abc import Callable, Iterable
from typing import TypeVar

from tenure import _core
from tenure._arguments.options import AlterableGroupOptions

T = TypeVar("T")

LOCK_OPTIONS = """\
- ``ttl``: time to live after the last renewal, 0.1 s to 48 h. Default 10 s.
- ``mode``: a :class:`tenure.LockMode`: ``exclusive`` (default), ``shared`` or
  ``semaphore``.
- ``limit``: total units of a semaphore. All users of a key must pass the same value.
- ``units``: units of a semaphore that this grant takes. Default 1.
- ``renew``: ``auto`` (default) renews the grant in the background while the process lives.
  With ``manual``, only ``Grant.renew()`` renews it.
- ``lock_delay``: time for which the lock stays unavailable after this grant is lost, at
  most 1 h. A release causes no delay. Default 0.
- ``reentrant``: lets the same thread (in asyncio, the same task) acquire the lock again,
  like ``threading.RLock``. Nested grants share one token, and each must be released. Pass
  the option on every acquisition. Default ``False``.
- ``metadata``: up to 1024 bytes that ``holder()`` and watches report.
"""

REPLICA_OPTIONS = """\
- ``address``: address at which the host serves clients and replication.
- ``labels``: node labels. A group's replicas are spread across distinct values of ``zone``.
- ``priority``: decides an election among equally good replicas; the highest wins. A server with 0
  is never elected, and is never the target of a switchover. Default 100.
- ``callback_timeout``: time limit of a callback, including the repeated calls after it raises
  ``AgainError``. Default 10 s.
- ``unreachable``: time after which a migration to an unreachable node is aborted. Default 30 s.
"""

SHARD_OPTIONS = f"""\
{REPLICA_OPTIONS}\
- ``weight``: relative capacity. An ordinary node has 1000.
- ``max_groups``: maximum number of groups on this node. ``None`` means 1,024. Default 1, which
  suits a host with a single log.
- ``max_ranges``: maximum number of shard ranges in a migration from or to this node.
  Default 64.
- ``copies``: maximum concurrent shard copies out of a group. The same limit applies to copies
  into a group.
- ``pause``: maximum write pause of the first cutover attempt. The cutover is the step of a
  migration that changes the shards' owner.
- ``pause_max``: maximum write pause of later cutover attempts.
- ``abort_after``: time without progress after which a migration is rolled back.
- ``balance``: interval of load measurement and rebalancing. Default 30 s.
- ``balance_weights``: weights of the components of a shard's load: ``bytes``, ``requests``,
  ``cpu`` and ``count``.
- ``balance_start``: load spread (highest minus lowest, as a fraction of the mean) above
  which rebalancing starts. Default 0.2.
- ``balance_stop``: load spread at which rebalancing stops. Default 0.1.
- ``balance_max_migrations``: maximum concurrent migrations from a node. The same limit applies to
  migrations to a node.
- ``balance_cooldown``: cooldown after a shard, replica or primary has moved, as a number of
  ``balance`` intervals.
- ``balance_cpu``: CPU utilization, 0 to 1, above which a node receives no more load.
  Default 0.8.
"""

SCHEDULE_FIELDS = """\
- ``scope``: ``"singleton"`` (the default), ``"each_node"`` or ``"each_target"``, or a
  mapping such as ``{"each_node": {"max_parallel": 1}}``.
- ``cron``: cron expression. Without ``cron`` or ``every``, the schedule runs only on
  request.
- ``every``, ``anchor``: fixed interval, and the ``datetime`` from which it counts.
- ``zone``: time zone of ``cron``, ``windows`` and ``blackouts``. Default UTC.
- ``gap``, ``fold``: handling of local times that a daylight saving change skips or repeats.
  Default ``auto``.
- ``windows``, ``blackouts``: lists of times in which runs may, or may not, start:
  ``("22:00", "04:00")`` or ``("22:00", "04:00", ["sat"])``.
- ``on_window_close``: what happens to an active run when its window closes: ``cancel``
  (default), ``finish`` or ``checkpoint``.
- ``misfire``: policy for missed ticks (scheduled fire times): ``run_once`` (default),
  ``skip`` or ``{"run_all": n}``.
- ``start_deadline``: delay after which a tick counts as missed. Default: until the next
  tick.
- ``overlap``: policy for a tick that is due while a run is active: ``skip`` (default),
  ``cancel_other``, ``{"buffer": n}`` or ``{"allow": n}``.
- ``jitter``: maximum deterministic delay of a start. Default 0.
- ``budgets``: units that a run takes from each named budget. A budget is a cluster-wide
  concurrency limit that schedules share.
- ``priority``: 0 to 255. A run with a higher priority starts first.
- ``max_parallel_tasks``: maximum concurrent tasks of a run. Default 1.
- ``halt_on_failure``: stops the run when a task fails. Default ``False``.
- ``on_failure``: the task that runs when a run ends without success, or a tick is missed: a
  kind, or a dict as in ``tasks``. Its handler reads ``task.failure``.
- ``lease``: TTL of a run's lease. Default 15 s.
- ``grace``: time that a handler has to stop, unless its lease has ended. Default 30 s.
- ``max_runtime``: time limit of a run. Default: none.
- ``lock_ttl``: TTL of a distributed lock that cannot be renewed. Default: derived from the time
  limit or the windows.
- ``lost_retries``: number of retries after a run loses its worker, the node that executes it.
- ``requires``, ``min_version``: labels and version that a worker must have.
- ``placement``: ``rendezvous`` (default) or ``least_loaded``.
- ``throttle``, ``throttle_windows``: limits that ``Task.pace()`` applies (``intensity`` in
  thousandths, ``bytes_per_s``), and overrides by time of day.
- ``enabled``: whether ticks start runs.
- ``params``: JSON value passed to the tasks.
- ``attributes``: free-form strings stored with the schedule.
"""


def _rarity(row: tuple[str, str, str]) -> tuple[bool, bool]:
    """Sorts the stable settings first, then the experimental ones, then those for tests."""
    return row[2].startswith("Only for tests"), row[2].startswith("Experimental")


def _settings(rows: Iterable[tuple[str, str, str]], prefix: str = "") -> str:
    lines = []
    for name, default, text in sorted(rows, key=_rarity):
        if name.startswith(prefix):
            keyword = name.removeprefix(prefix).replace(".", "_")
            names = f"``{keyword}``"
            if keyword.endswith("_ms"):
                names = f"``{keyword.removesuffix('_ms')}``, {names}"
                default_text = f" Default: {default} ms." if default else ""
            else:
                default_text = f" Default: {default}." if default else ""
            lines.append(f"- {names}: {text}{default_text}\n")
    return "".join(lines)


NODE_SETTINGS = _settings(_core.settings())
GATE_SETTINGS = _settings(_core.settings(), "gate.")
GROUP_SETTINGS = _settings(_core.group_settings())
ALTERABLE_GROUP_SETTINGS = _settings(
    row for row in _core.group_settings() if row[0] in AlterableGroupOptions.__annotations__
)


def with_options(options: str) -> Callable[[T], T]:
    """Appends a list of options to the docstring of a function or class, for ``help()``."""

    def append(documented: T) -> T:
        # Docstrings are absent under `python -OO`.
        if documented.__doc__:
            documented.__doc__ = f"{inspect.cleandoc(documented.__doc__)}\n\nOptions:\n\n{options}"
        return documented

    return append
