"""Cluster administration: ``node.admin``."""

from __future__ import annotations

import json

from tenure._base.noncopyable import NonCopyable
from tenure._locks.grant import BaseNode
from tenure.errors import MisuseError
from tenure.statements import StatementResult, Statements
from tenure.types import ClientUsage, Duration, GateLease, GossipKeyAction, Member

__all__ = ["Admin"]


class Admin(NonCopyable):
    """Administrative operations of a node: membership, ACL, switchover and SQL statements.

    They work on any member, and on any client that has the required permission.

    Experimental: except for :meth:`finish_upgrade`, this API may change in any release.
    """

    def __init__(self, node: BaseNode) -> None:
        self._node = node

    def members(self) -> list[Member]:
        """Returns the cluster's members, as seen by this node.

        Raises ``MisuseError`` if the node does not belong to a cluster.
        """
        return [Member(**row) for row in json.loads(self._node._open.members())]

    def transfer_leader(self, to: str | None = None) -> None:
        """Transfers Raft leadership to the member ``to``, and waits for completion.

        By default the new leader is the member with the most up-to-date log. Raises
        ``NotFoundError`` if there is no such member, ``InvalidArgumentError`` if it is not a voter,
        and ``UnavailableError`` if no leader
        could be reached in time.
        """
        self._node._open.transfer_leader(to)

    def finish_upgrade(self) -> None:
        """Finishes a rolling upgrade, so that the rules of the members' release apply.

        No member can be downgraded afterwards. Also works on a durable node. Raises
        ``UnsupportedError`` if a member runs an older release than another, and
        ``UnavailableError`` if a member is offline.
        """
        self._node._open.finish_upgrade()

    def raise_limit(self, setting: str, value: int) -> None:
        """Raises ``max_locks``, ``max_sessions`` or ``max_waiters_per_key``, on all members.

        Also works on a durable node. Raises ``InvalidArgumentError`` if ``value`` is below the
        current limit.
        """
        self._node._open.raise_limit(setting, value)

    def gate_leases(self) -> list[GateLease]:
        """Returns the leases that gates on any node hold or campaign for, sorted by name.

        Raises ``UnsupportedError`` if the node uses a lock service.
        """
        rows = json.loads(self._node._open.gate_leases())
        return [
            GateLease(
                key=row.pop("lease_key"),
                remaining=row.pop("remaining_ms") / 1000,
                candidates=tuple(row.pop("candidates")),
                **row,
            )
            for row in rows
        ]

    def remove_member(self, name: str, *, force: bool = False) -> None:
        """Removes a member from the cluster permanently. Its data directory can never rejoin.

        To replace a member, remove it and add a node with an empty data directory. Raises the same
        exceptions as :meth:`transfer_leader`.

        Removing a healthy voter while another voter is unhealthy raises ``UnsafeError``. ``force``
        skips that check. The cluster may then be unavailable until the unhealthy voter recovers.
        """
        self._node._open.remove_member(name, force)

    def join_token_create(self, node_id: str, *, ttl: Duration = 3600.0) -> str:
        """Creates a single-use token that lets the node ``node_id`` join within ``ttl``.

        Pass the token to the new node in its ``join_token`` setting. ``ttl`` is 1 s to 7 days.
        """
        return self._node._open.join_token_create(node_id, ttl)

    def acl(self) -> str:
        """Returns the ACL (client permissions and quotas), or an empty string if none is set.

        Raises ``ForbiddenError`` unless the client has the ``admin`` permission, or ``read`` on all
        keys.
        """
        return self._node._open.acl()

    def set_acl(self, text: str) -> None:
        """Replaces the ACL, which defines client permissions and quotas.

        Each line is ``CLIENT PREFIX PERMISSION...`` or ``CLIENT quota PERCENT%``; see
        ``docs/operations/security.md``. Only an empty string removes the ACL, and the members'
        ``acl_file`` then applies.

        Raises ``InvalidArgumentError`` if a line is invalid, if any other text would leave no
        permission rule, or if the client would remove its own ``admin`` permission. Raises
        ``ForbiddenError`` if the client lacks that permission.
        """
        self._node._open.set_acl(text)

    def client_usage(self) -> list[ClientUsage]:
        """Returns the number of sessions and locks per client, sorted by name.

        A member's own sessions are listed under its name. Raises the same exceptions as
        :meth:`acl`.
        """
        return [ClientUsage(**row) for row in json.loads(self._node._open.client_usage())]

    def gossip_key(self, action: GossipKeyAction, key: int = 0) -> int:
        """Manages the keys that protect gossip datagrams. Returns the key ID.

        The cluster generates and rotates keys automatically; call this method if a key may be
        compromised.

        ``install`` adds a new key, ``use`` makes ``key`` the active key, and ``remove`` deletes
        ``key``. ``rotate`` creates a new key, which becomes the active key after one minute. The
        old keys are removed after one day.

        Raises ``NotFoundError`` if the key does not exist, ``UnsafeError`` if the key to
        remove is in use, ``LimitError`` if there are already 4 keys, and ``ForbiddenError`` if the
        client lacks the ``admin`` permission.
        """
        return self._node._open.gossip_key(action, key)

    def execute(self, statement: str) -> StatementResult:
        """Executes an administrative statement, such as ``SHOW LOCKS``.

        Calls share no state, so ``BEGIN`` raises :class:`~tenure.MisuseError`; use
        :meth:`statements` for transaction blocks. See ``docs/reference/statements.md`` for the
        statements, and :meth:`tenure.statements.Statements.execute` for the exceptions.
        """
        result = self.statements().execute(statement)
        if result.tag == "BEGIN":
            raise MisuseError(
                "cannot execute BEGIN here: execute() keeps no transaction between calls; "
                "use node.admin.statements()"
            )
        return result

    def statements(self) -> Statements:
        """Returns a statement session, which keeps ``SET`` parameters and transaction blocks."""
        return Statements(self._node, self._node._open.statements())
