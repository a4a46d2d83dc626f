"""The ways in which a conformance check can fail."""

from __future__ import annotations

import enum

from tenure.conformance import Failure


class Mistake(enum.Enum):
    """The likely cause of a :class:`HostFailure`, with its ``summary`` and its ``remedy``."""

    NO_REPLICA_WAIT = (
        "the primary acknowledges writes without waiting for its replicas",
        "finish each permit with finish_at(offset) and acknowledge only after it has succeeded; "
        "call confirmed() only with a position that the replica has persisted",
    )
    UNCONFIRMED_RETRY = (
        "the primary acknowledges a request that changes nothing without waiting for its replicas",
        "take the permit before the request reads, and end it with finish_observed() at the end "
        "of the log; a retry can see a first attempt that no replica has",
    )
    UNREPORTED_LINK = (
        "a replica does not report its broken link, so each failover waits for the whole lease",
        "call report_link(false) when the connection to the primary breaks or cannot be made, "
        "after applying what was received, and report_link(true) when it works again",
    )
    LATE_LINK = (
        "a replica reports its broken link late, so an unreachable primary may keep its role",
        "call report_link(false) from the code that sees the connection break, not from "
        "position() or a slow timer",
    )
    UNANNOUNCED_RESYNC = (
        "a replica loads an older copy of its data without returning resyncing, and is elected",
        "after a full resynchronization, return resyncing from position() at least once, even "
        "if the resynchronization has finished by then",
    )
    DROPPED_PERMIT = (
        "the primary drops the permit of an invalid request, which looks like hung storage",
        "if the request is at fault, end its permit with finish_observed(), or reject it before "
        "taking the permit",
    )
    HIDDEN_HANG = (
        "a primary whose storage hangs looks healthy, and is never replaced",
        "take the permit before a request is queued, and drop it without a verdict if storage "
        "has kept the request from running",
    )
    UNGATED_WRITE = (
        "a deposed primary acknowledges writes without checking its lease",
        "get a permit from the group's gate for every write, and acknowledge the write only if "
        "its verdict is held; the role from the last promote() call may be out of date",
    )
    WRONG_POSITION = (
        "position() does not describe the data that the replica has",
        "return the epoch and offset of the end of the log; this position must include every "
        "write that the server has acknowledged or confirmed and, if persistence is fsync, only "
        "records that are on disk; apply all received records in promote()",
    )
    DIVERGED_LOG = (
        "replication does not detect a diverged log, and keeps records that the primary lacks",
        "compare the epoch or a replication ID as well as the offset when a replica connects, and "
        "truncate its log or resynchronize it if its log has diverged from the primary's",
    )
    NOT_DETACHED = (
        "a restarted server resumes its old role instead of starting detached",
        "do not persist the role; accept no writes, and neither serve nor accept records, until "
        "follow() or promote() is called",
    )
    SERVES_WHILE_DETACHED = (
        "a detached server serves its log or a snapshot to replicas",
        "start detached, and refuse every replication request while detached, including a full "
        "resynchronization; close the connection if an error makes the replica request one",
    )
    RECEIVES_WHILE_DETACHED = (
        "a detached server keeps accepting records",
        "return from follow() only after the last record has been applied; under the log's lock, "
        "accept records only from the primary and epoch of the latest follow() call",
    )
    LOCAL_WRITE = (
        "a server that is not the primary writes to its log, at startup or in follow()",
        "write nothing at startup or in follow(), because a stale replica whose position advances "
        "can win an election; write records such as a replication ID in promote()",
    )
    WRONG_EMPTY = (
        "position() does not return empty exactly if the server has no data",
        "return empty, not offset 0, for a new database; never return it for one that has data, "
        "even if the group name is empty",
    )
    EARLY_POSITION = (
        "position() reports a resynchronization's result before the data has arrived",
        "return resyncing from when a full resynchronization starts to replace the data until it "
        "has finished",
    )
    NO_EPOCH_RECORD = (
        "promote() does not write a record in the new epoch",
        "append a record in promote(), and return its epoch from position() from then on",
    )
    DELETABLE_EPOCH = (
        "a client can delete the epoch",
        "store the epoch outside the keys that clients can delete",
    )
    SPLIT_PROMOTION = (
        "promote() does not start the epoch atomically, so a short divergence goes undetected",
        "write the epoch and whatever identifies the new history, such as a replication ID, in "
        "one batch; the first record of an epoch must already differ from the old primary's",
    )
    REJECTED_SNAPSHOT = (
        "a replica does not accept a full resynchronization from its current primary",
        "accept any snapshot from the primary of the latest follow() call; do not check the "
        "snapshot's epoch, because a primary may reuse a snapshot from an earlier epoch",
    )
    NOT_FOLLOWING = (
        "follow() does not bring the replica up to the primary's position",
        "keep reconnecting to the primary of the latest follow() call, replicate the epoch with "
        "the log, and resynchronize in full if the log cannot be continued",
    )
    KEPT_ROLE = (
        "follow() or promote() does not end the previous role",
        "end the previous role in every call; a switchover changes roles without a detach",
    )
    BLOCKING_CALLBACK = (
        "a callback blocks instead of returning",
        "never wait for another server in follow(), promote() or position(); shut down a "
        "replication socket before joining its thread, which may be waiting for a paused server",
    )
    FAILING_CALLBACK = (
        "a callback fails every time that it is retried",
        "make every callback idempotent, so that it succeeds after an attempt that failed halfway",
    )
    LATE_WRITE = (
        "a write that was admitted before a failover is applied after the role has changed",
        "under the log's lock, reject a write unless the server is still the primary of the "
        "permit's epoch",
    )
    NO_CONFIRMATIONS = (
        "the primary does not report its replicas' confirmations",
        "call confirmed() with the replica's replica_id when it connects, and for each of its "
        "confirmations; release the locks that replication needs before calling finish_at()",
    )
    IGNORED_STORAGE_FAILURE = (
        "the primary acknowledges writes that have failed in storage",
        "if the append or the fsync fails, end the permit with storage_failed() and return an "
        "error to the client",
    )
    UNREPORTED_STORAGE_FAILURE = (
        "a primary whose disk has failed does not tell Tenure, and is never replaced",
        "end the permit of each failed write with storage_failed(), or call report_unhealthy(); "
        "end a request that has written nothing with finish_observed(), not with finish_at()",
    )
    NO_HANDOVER = (
        "a primary that shuts down does not hand its last writes to a successor",
        "close the replica first, and keep serving replicas and callbacks until close() returns",
    )
    NEEDS_CLUSTER = (
        "the primary does not keep serving while the Tenure cluster is down",
        "set failsafe_listen on every server, and make no request to the cluster in the write path",
    )
    SELF_DEMOTION = (
        "the primary gives up its role when its gate closes",
        "change the role only in follow() and promote(); a gate can reopen without either call",
    )
    EARLY_COPY_FINISH = (
        "copy_finish() returns before the target has the final writes",
        "return AGAIN until the target has confirmed every write to the shards up to the given "
        "offset; on the target, confirm a batch only after finish_at() has succeeded",
    )
    INCOMPLETE_COPY = (
        "the copy omits existing data",
        "send all data of every shard after each copy_begin() call, even a repeated call, and "
        "write the data through the target group's log",
    )
    EXCESSIVE_DROP = (
        "drop_shards() deletes shards that the group still owns",
        "delete only the given ranges, and check their bounds: in C and C++ a range includes its "
        "last shard. A target that clears old data before a copy must clear only the copied ranges",
    )
    STALLED_COPY = (
        "copy_poll() does not report that the copy has caught up",
        "once the target has the existing data, report an offset, and advance it also past the "
        "records of shards that are not migrating",
    )
    MERGED_COPY = (
        "a copy does not replace the data that the target already has",
        "clear the copied shards on the target whenever a copy starts from the beginning",
    )
    EARLY_COPY_CONFIRMATION = (
        "the target confirms a batch that would not survive its failover",
        "call finish_at() on the permit from enter_copy(), and confirm the batch only if the "
        "verdict is held",
    )
    UNFENCED_COPY = (
        "the target accepts a batch of a migration that has ended",
        "call enter_copy() for every batch, and reject the batch if the call fails",
    )
    DESTRUCTIVE_COPY_END = (
        "copy_end() deletes data",
        "delete shards only in drop_shards(); the source still owns them after an abort",
    )
    INCOMPLETE_DROP = (
        "drop_group() leaves data behind",
        "delete all data of the group, including its epoch, so that position() returns empty",
    )

    def __init__(self, summary: str, remedy: str) -> None:
        self.summary = summary
        self.remedy = remedy


class HeartbeatMistake(enum.Enum):
    """Like :class:`Mistake`, for the checks of a heartbeat lease."""

    UNGATED_WRITE = (
        "the server accepts a write without a lease",
        "take a permit before each write command, and open the gate in the mode block-write",
    )
    GATED_STORAGE_ONLY = (
        "the server acknowledges a write that changes nothing without a lease",
        "guard the reply as well as the storage: take the permit before the command reads, and "
        "finish it before replying, even if nothing was written",
    )
    NO_REDIRECT = (
        "the server rejects a write with an error after which clients do not look for the primary",
        "if the gate rejects the permit, reply CLUSTERDOWN, or your protocol's equivalent",
    )
    TORN_REQUEST = (
        "the server applies only a part of a request",
        "let one permit span a whole transaction or script, and commit a transaction as one batch",
    )
    IGNORED_VERDICT = (
        "the server acknowledges a request that has outlasted its lease",
        "hold back all replies to a request until its permit has finished with the verdict held",
    )
    RETRIED_WRITE = (
        "the server makes clients retry a request that has written something",
        "reply CLUSTERDOWN only if nothing was written; an unknown outcome needs an error that "
        "clients do not retry",
    )
    CLOSED_CONNECTION = (
        "the server closes the connection if an outcome is unknown, so clients retry the request",
        "replace the request's replies with one error that clients do not retry",
    )
    BLOCKED_PERMIT = (
        "a blocked command does not run under the lease that is valid when it resumes",
        "hold no permit while a command is blocked; take one when it resumes, and finish that "
        "permit before replying",
    )
    TTL_FROM_ARRIVAL = (
        "a heartbeat that has waited in a socket reopens the gate",
        "give each connection its own heartbeat receiver, or use the nonce that the controller "
        "has echoed; never take a nonce when the heartbeat arrives",
    )
    STALE_HEARTBEAT = (
        "the server accepts a lease in a lower version than that of an earlier heartbeat",
        "pass each heartbeat's version to the gate, and keep one gate for all connections",
    )
    STALE_TOPOLOGY = (
        "the server accepts a lease in a lower version than that of its topology",
        "compare each heartbeat's version with the topology's, and store the topology on disk",
    )
    IGNORED_NAME = (
        "the server has a lease after a heartbeat that names another server",
        "pass the heartbeat's name to the receiver, and reset the gate before replying NOTPRIMARY",
    )
    KEPT_LEASE = (
        "the server keeps or accepts a lease as a replica",
        "reset the gate when the server becomes a replica, and deny heartbeats while it is one",
    )
    OPEN_AT_START = (
        "the server accepts writes after a restart, before it has a lease",
        "open the gate before serving clients, without the option gate.start_open",
    )
    WRONG_REPLY = (
        "the reply to a heartbeat misleads the controller",
        'follow "Replies" in docs/reference/heartbeats.md',
    )
    INTERRUPTED_LEASE = (
        "the server rejects writes or heartbeats although its heartbeats arrive in time",
        "let a heartbeat wait for a running command, pass its TTL to the gate unchanged, and keep "
        "the connection's receiver",
    )

    def __init__(self, summary: str, remedy: str) -> None:
        self.summary = summary
        self.remedy = remedy


class HostFailure(Failure):
    """Raised if the host has broken a guarantee. ``mistake`` is the likely cause."""

    def __init__(self, mistake: Mistake | HeartbeatMistake, evidence: str) -> None:
        super().__init__(mistake, evidence)
        self.mistake = mistake
        self.evidence = evidence

    def __str__(self) -> str:
        mistake = self.mistake
        return f"likely mistake: {mistake.summary}\nremedy: {mistake.remedy}\n{self.evidence}"


class Inconclusive(Exception):
    """Raised if a check could not be completed, for example because a server did not start.

    No guarantee was found to be broken. The cause may be the host, the adapter or a slow machine.
    """
