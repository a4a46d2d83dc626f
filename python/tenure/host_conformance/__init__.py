"""Conformance kit for databases that implement ``ReplicaHost`` or ``ShardHost``, in any language.

The kit starts a Tenure cluster and the database's real server processes. It injects crashes,
pauses, replication lag, disk faults and outages of Tenure, and then checks that the servers recover
and that no write was lost beyond what the group's mode (``sync`` or ``async``) allows. An
:class:`Adapter` tells the kit how to start a server and how to write and read a key. Run the kit
with ``python -m tenure.host_conformance adapter.py``, or from pytest::

    @pytest.mark.parametrize("check", checks(adapter), ids=str)
    def test_conformance(check, tmp_path):
        run(adapter, check, tmp_path)

"Test your host" in ``docs/guides/replica-groups.md`` is the guide.
"""

from tenure.host_conformance._adapter import Adapter, Server
from tenure.host_conformance._checks import Check, checks, run
from tenure.host_conformance._failures import HostFailure, Inconclusive, Mistake

__all__ = [
    "Adapter",
    "Check",
    "HostFailure",
    "Inconclusive",
    "Mistake",
    "Server",
    "checks",
    "run",
]
