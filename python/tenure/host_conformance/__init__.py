"""Conformance kit for replica hosts, shard hosts and heartbeat leases, in any language.

For a ``ReplicaHost`` or a ``ShardHost``, the kit starts a Tenure cluster and the database's real
server processes. It injects crashes, pauses, replication lag, disk faults and outages of Tenure,
and then checks that the servers recover and that no write was lost beyond what the group's mode
(``sync`` or ``async``) allows. An :class:`Adapter` tells the kit how to start a server and how to
write and read a key. Run the kit with ``python -m tenure.host_conformance adapter.py``, or from
pytest::

    @pytest.mark.parametrize("check", checks(adapter), ids=str)
    def test_conformance(check, tmp_path):
        run(adapter, check, tmp_path)

"Test your host" in ``docs/guides/replica-groups.md`` is the guide.

With a :class:`HeartbeatAdapter`, the same functions check a server that gets its lease from a
controller's heartbeats. The kit then plays the controller, and starts no Tenure cluster. For a
server that speaks the Redis protocol, :class:`RedisHeartbeatAdapter` needs only ``start``.
"Test a heartbeat lease" in ``docs/guides/pytest.md`` is the guide.
"""

from tenure.host_conformance._adapter import Adapter, BaseAdapter, Server
from tenure.host_conformance._checks import Check, checks, run
from tenure.host_conformance._failures import HeartbeatMistake, HostFailure, Inconclusive, Mistake
from tenure.host_conformance._heartbeat_adapter import HeartbeatAdapter, Reply, ReplyKind
from tenure.host_conformance._redis_adapter import RedisHeartbeatAdapter

__all__ = [
    "Adapter",
    "BaseAdapter",
    "Check",
    "HeartbeatAdapter",
    "HeartbeatMistake",
    "HostFailure",
    "Inconclusive",
    "Mistake",
    "RedisHeartbeatAdapter",
    "Reply",
    "ReplyKind",
    "Server",
    "checks",
    "run",
]
