"""Cluster administration: ``node.admin``."""

from __future__ import annotations

import json

from tenure._bound import Bound
from tenure._grant import BaseNode
from tenure.errors import MisuseError
from tenure.statements import StatementResult, Statements
from tenure.types import ClientUsage, Duration, GateLease, GossipKeyAction, Key, Member, Switchover

__all__ = ["Admin"]


class Admin(Bound):
    """Administrative operations of a node: membership, ACL, switchover and SQL statements.

    They work on any member, and on any client that has the required permission.
    """

    def __init__(self, node: BaseNode) -> None:
        self._node = node

    def members(self) -> list[Member]:
        """Returns the members of the cluster as this node knows them.

        Raises ``MisuseError`` if the node does not belong to a cluster.
        """
        return [Member(**row) for row in json.loads(self._node._open.members())]

    def transfer_leader(self, to: str | None = None) -> None:
        """Hands the cluster's leadership to the member ``to`` and waits until that is done.

        Without ``to`` the new leader is the member whose log is most complete. Raises
        ``InvalidArgumentError`` if there is no such voter, ``UnavailableError`` if no leader
        could be asked in time.
        """
        self._node._open.transfer_leader(to)

    def gate_leases(self) -> list[GateLease]:
        """Returns the offices for which gates of any node campaign, sorted by name.

        Raises ``MisuseError`` over a lock service.
        """
        rows = json.loads(self._node._open.gate_leases())
        return [
            GateLease(
                key=row.pop("office"),
                remaining=row.pop("remaining_ms") / 1000,
                candidates=tuple(row.pop("candidates")),
                **row,
            )
            for row in rows
        ]

    def switchover(
        self, gate: Key, to: str | None = None, *, timeout: Duration = 30.0
    ) -> Switchover:
        """Has the holder of a gate's office hand it over, and waits until that is done.

        ``gate`` is the name of the office, or of its gate. The office goes to the node ``to``, or
        to the next candidate. The holder drains its gate first, so that nobody waits for the end
        of a lease, and is a candidate again afterwards. It has ``timeout`` for all of it; an order
        that it has not begun by then is void.

        Nothing was done after ``InvalidArgumentError`` (no gate holds such an office, or ``to``
        does not wait for it), ``UnsafeError`` (nobody waits for it), ``BusyError`` (another order
        is under way), ``MisuseError`` (the office of a group of shards) and ``ForbiddenError`` (a
        client that may not ``admin``). ``CancelledError`` has the reason for which the holder
        kept the office, and ``OperationTimeout`` means that the holder has not answered.
        """
        key, holder, epoch, downtime = self._node._open.switchover(gate, to, timeout)
        return Switchover(key.decode(errors="replace"), holder, epoch, downtime)

    def remove_member(self, name: str) -> None:
        """Removes a member from the cluster for good. Its data directory is refused from then on.

        To replace a member, remove it and let a node with an empty data directory join. Raises
        the exceptions of ``transfer_leader``.
        """
        self._node._open.remove_member(name)

    def join_token_create(self, node_id: str, *, ttl: Duration = 3600.0) -> str:
        """Creates a token that lets the node ``node_id`` join the cluster once, within ``ttl``.

        The new node gets the token as its setting ``join_token``. ``ttl`` is 1 s to 7 days.
        """
        return self._node._open.join_token_create(node_id, ttl)

    def acl(self) -> str:
        """Returns the rights and shares of the cluster's clients as ``set_acl`` has set them.

        The text is empty while none are set. Raises ``ForbiddenError`` for a client that may
        neither ``read`` all names nor ``admin``.
        """
        return self._node._open.acl()

    def set_acl(self, text: str) -> None:
        """Replaces the rights of the cluster's clients and their shares of its limits.

        Each line is ``CLIENT PREFIX PERMISSION...`` or ``CLIENT quota PERCENT%``, see
        ``docs/security.md``. An empty text removes all rights and shares. Raises
        ``InvalidArgumentError`` naming the line at fault, or if a client would take ``admin``
        from itself, and ``ForbiddenError`` for a client that may not ``admin``.
        """
        self._node._open.set_acl(text)

    def client_usage(self) -> list[ClientUsage]:
        """Returns the numbers of sessions and locks of each client, sorted by name.

        Members' own sessions are listed under the members' names. Raises the exceptions of
        ``acl``.
        """
        return [ClientUsage(**row) for row in json.loads(self._node._open.client_usage())]

    def gossip_key(self, action: GossipKeyAction, key: int = 0) -> int:
        """Changes the keys that seal the datagrams of gossip. Returns the number of the key.

        The cluster makes and rotates its keys by itself: this is for a key that may have become
        known. ``install`` adds a new key, ``use`` seals with ``key`` from now on, ``remove``
        removes it, and ``rotate`` does all of this for a new one, within a day.

        Raises ``InvalidArgumentError`` if there is no such key, ``UnsafeError`` if the key to
        remove is in use, ``LimitError`` if there are 4 already, and ``ForbiddenError`` for a
        client that may not ``admin``.
        """
        return self._node._open.gossip_key(action, key)

    def execute(self, statement: str) -> StatementResult:
        """Executes a statement for operators, such as ``SHOW LOCKS``. See ``docs/statements.md``.

        Each call stands for itself: a block needs :meth:`statements`, and ``BEGIN`` raises
        :class:`~tenure.MisuseError` here. Raises as :meth:`tenure.statements.Statements.execute`.
        """
        result = self.statements().execute(statement)
        if result.tag == "BEGIN":
            raise MisuseError("a block needs node.admin.statements(), which keeps it until COMMIT")
        return result

    def statements(self) -> Statements:
        """Returns an object that executes statements and keeps what ``SET`` has changed."""
        return Statements(self._node, self._node._open.statements())
