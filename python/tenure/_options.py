"""Settings as keyword arguments, from ``src/base/config.rs``; ``make fix`` rewrites it."""

from __future__ import annotations

import os
from collections.abc import Iterable, Mapping
from typing import Literal, TypedDict, Union

from tenure.types import Duration

Path = Union[str, os.PathLike[str]]
Addresses = Union[str, Iterable[str], Mapping[str, str]]
"""``"host:port,..."``, several of them, or, for ``peers``, those of named members."""


class NodeOptions(TypedDict, total=False):
    """Settings of a node: ``tenure.Node(data_dir="/var/lib/db")``."""

    advertise: str | None
    """Address at which the other members reach this one. Without it: its own in `peers`, or
    where it listens.
    """
    advertise_clients: str | None
    """Address at which clients reach this member, with `listen_clients`. Without it: where it
    listens for them.
    """
    boot_id_path: Path | None
    """File that names this boot of the machine. When it changes under a running node, the node
    was moved to another machine: its gates close.
    """
    breaker_cooldown: Duration | None
    """How long nothing is sent to a member that does not answer, a quarter more or less. Then
    one request tries it; each failure doubles the time, up to ten times.
    """
    breaker_cooldown_ms: int | None
    breaker_failures: int | None
    """After so many requests or connections in a row that end without any answer, a connected
    member gets no more requests until it answers. Elections and the log go on. The status
    lists such members under `net`, as `silent`.
    """
    cluster_id: str | None
    """Name of the cluster. A data directory of another cluster is refused."""
    connect: Addresses | None
    """Addresses of members of a cluster that this process uses without being one of them. It
    keeps nothing on disk.
    """
    data_dir: Path | None
    """Directory for durable state. Without it the node lives in memory and forgets everything
    when it closes.
    """
    data_dir_create: bool | None
    """Whether a data directory that does not exist, or is empty and unmarked, may be
    initialised. A directory that has lost its files is refused either way.
    """
    delivery: Literal["thread", "fd"] | None
    """Where completions and events are called: on the library's own thread, or by the host's
    call of dispatch when the event file descriptor is readable.
    """
    election_max: Duration | None
    """A member that has not heard of its leader for this long, and then for a random time
    between `election_min_ms` and this, stands for election. Measured round-trip times are
    added. On a LAN, a silent leader is replaced after 1.5 to 2 times this. At least three
    times `heartbeat_ms`.
    """
    election_max_ms: int | None
    election_min: Duration | None
    """See `election_max_ms`. Longer than `heartbeat_ms`."""
    election_min_ms: int | None
    etcd: Addresses | None
    """Addresses of an etcd cluster, in which the node then keeps its locks; with https:// the
    files are tls_ca, tls_cert and tls_key. Unsupported in a build without the cargo feature
    `etcd`.
    """
    etcd_prefix: str | None
    """How the names of the keys in etcd begin."""
    first_token: int | None
    """The last known fencing token of a cluster whose data directories are all lost. The cluster
    that this node founds begins 4294967296 above it, so that resources which remember tokens
    go on. 0: there was none. The same on all founders.
    """
    gate_beat_timeout: Duration | None
    """How long the host may go without a call of beat: then the gate closes and its lease is not
    renewed. 0: the host need not call it.
    """
    gate_beat_timeout_ms: int | None
    gate_clock: Literal["boottime", "tsc"] | None
    """Clock of the hot path. tsc is the named weaker mode: it needs an invariant TSC, does not
    count a suspend by itself, and falls back to boottime when it disagrees.
    """
    gate_drain_budget: Duration | None
    """How long before the hard deadline new writes are refused, so that those in flight can
    finish. 0: a tenth of the lease.
    """
    gate_drain_budget_ms: int | None
    gate_epoch_jump_max: int | None
    """The largest step by which a heartbeat may raise the epoch. A larger one is refused with an
    error. `tenure recover` raises epochs by up to 549755813888.
    """
    gate_leash: Duration | None
    """The longest time for which a published deadline may be used without being looked at again
    by the library's thread.
    """
    gate_leash_ms: int | None
    gate_mode: Literal["disabled", "log-only", "block-write"] | None
    """What a closed gate does. disabled and log-only are the named weaker modes: they let every
    write pass.
    """
    gate_on_expiry: Literal["none", "abort", "abort-always"] | None
    """What happens when a lease ends without a hand-over: abort ends the process by SIGABRT if
    writes are in flight, abort-always in any case.
    """
    gate_start_open: bool | None
    """Named weaker mode: the gate is open from its creation until the first grant."""
    gate_trust_receipt: bool | None
    """Named weaker mode: a heartbeat without a nonce is counted from its receipt, so one that
    waited in a socket renews too much.
    """
    gate_ttl_max: Duration | None
    """Longest lease that a heartbeat may give; a longer one is rejected."""
    gate_ttl_max_ms: int | None
    gate_ttl_min: Duration | None
    """Shortest lease that a heartbeat may give; a shorter one is refused."""
    gate_ttl_min_ms: int | None
    gate_watchdog: Path | None
    """Watchdog device, such as /dev/watchdog, fed by the library's thread while the gate is
    open, and disarmed when no write is in flight after that. Empty: none.
    """
    gossip_advertise: str | None
    """Address at which the datagrams of other processes reach this one. Without it: where it
    listens.
    """
    gossip_direct: Duration | None
    """How long a process has to answer a probe before others are asked to probe it. With
    `gossip_indirect_ms` less than `gossip_interval_ms`.
    """
    gossip_direct_ms: int | None
    gossip_helpers: int | None
    """How many others are asked to probe a process that has not answered."""
    gossip_indirect: Duration | None
    """How long these others have, before the process is suspected."""
    gossip_indirect_ms: int | None
    gossip_interval: Duration | None
    """How often a process probes one of the others."""
    gossip_interval_ms: int | None
    gossip_listen: str | None
    """Where this process takes part in gossip, by UDP: the processes of a cluster probe each
    other, and tell who answers. Only a hint, see `docs/membership.md`. It needs `listen` or
    `connect`. Without it gossip is off.
    """
    gossip_suspicion: int | None
    """How many intervals a suspected process has to contradict before it counts as dead; more in
    a cluster of more than 10 processes.
    """
    gossip_suspicion_min: Duration | None
    """The shortest such time. At least `gossip_direct_ms` and `gossip_indirect_ms` together."""
    gossip_suspicion_min_ms: int | None
    granter_trust_receipt: bool | None
    """Named weaker mode: a granter may send leases without a nonce, whose holders count from
    receipt. Such a lease can outlive what was promised by as long as it was under way.
    """
    heartbeat: Duration | None
    """How often a leader that has nothing to say says so."""
    heartbeat_ms: int | None
    insecure: bool | None
    """Named weaker mode: members talk in plain text, to other machines too. Whoever reaches the
    port can do everything.
    """
    join_token: str | None
    """What a node that joins by `seeds` shows, once, to be let in. It never appears in a log or
    a status.
    """
    join_tokens: Literal["auto", "off", "required"] | None
    """Whether the cluster that this node founds lets a new node in only by a one-time token;
    kept by the cluster from then on. auto: required unless its members talk in plain text on
    loopback. off is the named weaker mode elsewhere.
    """
    listen: str | None
    """Where this node listens for other members and clients. Without it there is no network. It
    needs `peers` or `seeds`, which make the node a member of a cluster.
    """
    listen_clients: str | None
    """Address at which a member serves clients. `listen` then takes members only. Without it
    clients come in by `listen` too.
    """
    max_connections: int | None
    """Maximum number of connections to one member. Set the file descriptor limit (`ulimit -n`)
    to at least this value plus 192.
    """
    max_locks: int | None
    """Most lock names in use at once."""
    max_sessions: int | None
    """Most sessions at once."""
    max_waiters_per_key: int | None
    """Most waiters in the queue of one lock."""
    memory_shards: int | None
    """Parts into which an in-memory node divides its lock table, rounded up to a power of two;
    more let more threads work at once and take more of the cache. 0: 512 for each processor.
    """
    net_bytes: int | None
    """Bytes that a member holds for all clients together: requests, answers and events that were
    not taken yet. Beyond it the client that holds most loses its connection.
    """
    node_id: str | None
    """This node's name, unique in the cluster. Without it: a random one, kept in the data
    directory where there is one.
    """
    ops_listen: str | None
    """Where this process answers HTTP requests of probes, load balancers and monitoring, see
    `docs/probes.md`. If the address is taken, the node runs without, logs a warning and tries
    again every second. `tenure node` listens at 127.0.0.1:7080 unless told otherwise.
    """
    ops_token_file: Path | None
    """File with a token of 16 bytes or more, mode 0600: what such a request has to show to drain
    the node, and from other machines to see more than its health and metrics. Read at each
    such request.
    """
    peers: Addresses | None
    """The members that found the cluster together, this node included; the same list on all of
    them.
    """
    reach_interval: Duration | None
    """How often members that do not answer are pinged, so that they get requests again soon
    after they answer.
    """
    reach_interval_ms: int | None
    reach_peers: int | None
    """Most members that are pinged in one `reach_interval_ms`, in turn."""
    request_timeout: Duration | None
    """Within this a member answers an operation, with Unavailable when no majority could be
    asked. Waiting for a lock is not counted. Over a lock service of the host's: a call that
    takes longer is given up.
    """
    request_timeout_ms: int | None
    rights: Path | None
    """File that says what each client may do, for a member: it counts while the cluster has no
    rights of its own (`tenure rights`).
    """
    secret_file: Path | None
    """File with a secret of 16 bytes or more, mode 0600, the same for all members and clients.
    Without TLS it keeps the machine's other users out.
    """
    seeds: Addresses | None
    """Members to ask to be let in; nodes that start at once with the same seeds, their own
    addresses among them, form one cluster.
    """
    service_poll: Duration | None
    """For a node over a lock service of the host's: how long a waiter leaves between two
    attempts, a quarter more or less, where the service cannot wait by itself.
    """
    service_poll_ms: int | None
    service_unfenced_gates: bool | None
    """Named weaker mode: gates may hold office over a lock service that gives no fencing tokens.
    Their epochs are then this process's own count, and fence nobody.
    """
    session_ttl: Duration | None
    """How long the node's own session lives without a renewal. It is renewed every third of it."""
    session_ttl_ms: int | None
    snapshot_bytes: int | None
    """Log size after which a durable node writes a snapshot and recycles the log."""
    take_over: Literal["off", "release", "keep"] | None
    """What a node with a data directory does with the session that its process before has left
    by a crash, given that it ran with this setting too. `off`: it runs out. `release`: its
    locks are lost at once, and free when their lock-delays are over. `keep`: its locks become
    this process's, each under a new fencing token, once they are asked for. After a reboot,
    or in a copy of the directory, the old process cannot be proven dead, so its gate leases
    stay unavailable for one TTL.
    """
    tls_ca: Path | None
    """PEM file: who may sign certificates of this cluster. With `tls_cert` and `tls_key` members
    talk TLS 1.3 and check each other.
    """
    tls_cert: Path | None
    """PEM file: this node's certificate, whose only URI name is `tenure://cluster_id/node_id`.
    Replaced files are taken over while running.
    """
    tls_key: Path | None
    """PEM file: its private key, readable by owner and group at most."""
    tls_revoked: Path | None
    """File with the SHA-256 fingerprints of certificates that count no more, one a line. Read
    again when it changes.
    """
    vmgenid_path: Path | None
    """File with the virtual machine's generation id, where the hypervisor gives one. When it
    changes the machine was restored or cloned: gates close, and only a higher epoch opens
    them.
    """
    wal_segment_bytes: int | None
    """Size of one preallocated segment of the log."""


class GateOptions(TypedDict, total=False):
    """Settings of a gate: ``node.gate("writes", leash=0.5)``."""

    beat_timeout: Duration | None
    """How long the host may go without a call of beat: then the gate closes and its lease is not
    renewed. 0: the host need not call it.
    """
    beat_timeout_ms: int | None
    clock: Literal["boottime", "tsc"] | None
    """Clock of the hot path. tsc is the named weaker mode: it needs an invariant TSC, does not
    count a suspend by itself, and falls back to boottime when it disagrees.
    """
    drain_budget: Duration | None
    """How long before the hard deadline new writes are refused, so that those in flight can
    finish. 0: a tenth of the lease.
    """
    drain_budget_ms: int | None
    epoch_jump_max: int | None
    """The largest step by which a heartbeat may raise the epoch. A larger one is refused with an
    error. `tenure recover` raises epochs by up to 549755813888.
    """
    leash: Duration | None
    """The longest time for which a published deadline may be used without being looked at again
    by the library's thread.
    """
    leash_ms: int | None
    on_expiry: Literal["none", "abort", "abort-always"] | None
    """What happens when a lease ends without a hand-over: abort ends the process by SIGABRT if
    writes are in flight, abort-always in any case.
    """
    start_open: bool | None
    """Named weaker mode: the gate is open from its creation until the first grant."""
    trust_receipt: bool | None
    """Named weaker mode: a heartbeat without a nonce is counted from its receipt, so one that
    waited in a socket renews too much.
    """
    ttl_max: Duration | None
    """Longest lease that a heartbeat may give; a longer one is rejected."""
    ttl_max_ms: int | None
    ttl_min: Duration | None
    """Shortest lease that a heartbeat may give; a shorter one is refused."""
    ttl_min_ms: int | None
    watchdog: Path | None
    """Watchdog device, such as /dev/watchdog, fed by the library's thread while the gate is
    open, and disarmed when no write is in flight after that. Empty: none.
    """
