"""Settings as keyword arguments. Generated from the core's tables by ``make fix``."""

from __future__ import annotations

import os
from collections.abc import Iterable, Mapping
from typing import Literal, TypedDict, Union

from tenure.types import Duration

Path = Union[str, os.PathLike[str]]
Addresses = Union[str, Iterable[str], Mapping[str, str]]
"""``"host:port,..."``, an iterable of addresses, or for ``peers`` a name-to-address mapping."""


class NodeOptions(TypedDict, total=False):
    """Settings of a node: ``tenure.Node(data_dir="/var/lib/db")``."""

    acl_file: Path | None
    """File that contains this member's ACL for clients. It applies only while the cluster has no
    ACL of its own (`tenure acl set`). A member without it uses the file that the cluster has
    recorded.
    """
    advertise: str | None
    """Address that other members use to reach this member. Defaults to this node's entry in
    `peers`, or to the `listen` address.
    """
    advertise_clients: str | None
    """Address that clients use to reach this member when `listen_clients` is set. Defaults to
    the `listen_clients` address.
    """
    boot_id_path: Path | None
    """Only for tests. File that contains the kernel's boot ID. If the ID changes while the node
    is running, the process has been moved to another machine, and its gates close.
    """
    bootstrap_expect: int | None
    """Number of initial members to wait for before bootstrapping a cluster from `seeds`, which
    may then be one DNS name for all nodes. Use the same value on all nodes. The setting has
    no effect on a node that already belongs to a cluster, or that finds an existing cluster.
    """
    breaker_cooldown: Duration | None
    """Experimental. How long an open circuit breaker blocks requests to a member before it
    allows one trial request, with 25% jitter. Each failed trial doubles the cooldown, up to
    ten times this value.
    """
    breaker_cooldown_ms: int | None
    breaker_failures: int | None
    """Experimental. A member's circuit breaker opens after this many consecutive requests or
    connection attempts get no response. The member then receives no requests until it
    responds again. Raft elections and replication bypass the breaker. The status lists the
    members with an open breaker in `net.unreachable`.
    """
    breaker_probe_interval: Duration | None
    """Experimental. Interval between pings to members whose circuit breaker is open, so that
    requests resume soon after they recover.
    """
    breaker_probe_interval_ms: int | None
    breaker_probe_peers: int | None
    """Experimental. Maximum number of members pinged per `breaker_probe_interval_ms`, in
    round-robin order.
    """
    cluster_id: str | None
    """Name of the cluster. A data directory that belongs to another cluster is rejected."""
    connect: Addresses | None
    """Member addresses of the cluster to connect to as a client. A client is not a Raft member
    and stores nothing on disk.
    """
    data_dir: Path | None
    """Directory for durable state. If unset, the node runs in memory and loses all state when it
    closes.
    """
    data_dir_create: bool | None
    """Whether the node may initialize a data directory that is missing or empty. Turn it off
    after the first start to guard against a volume that is lost or not mounted. A directory
    that has lost only some files is always rejected.
    """
    delivery: Literal["thread", "fd"] | None
    """Experimental. Where completion and event callbacks run: on the library's thread
    (`thread`), or inside the host's dispatch call once the event file descriptor is readable
    (`fd`). With `fd`, verdict callbacks too run only inside the host's own calls.
    """
    election_max: Duration | None
    """Upper bound of the random part of the election timeout. The whole timeout is the sum of
    this value, a random time between `election_min_ms` and this value, and the measured
    round-trip times. On a LAN, an unreachable leader is therefore replaced after 1.5 to 2
    times this value. Must be at least three times `heartbeat_ms`.
    """
    election_max_ms: int | None
    election_min: Duration | None
    """Lower bound of the random part of the election timeout; see `election_max_ms`. Must be
    greater than `heartbeat_ms`.
    """
    election_min_ms: int | None
    etcd: Addresses | None
    """Endpoints of an etcd cluster that stores this node's locks. https:// endpoints use
    `tls_ca`, `tls_cert` and `tls_key`.
    """
    etcd_password_file: Path | None
    """File with the password of `etcd_user`. It must be inaccessible to other users."""
    etcd_prefix: str | None
    """Prefix of the lock keys in etcd."""
    etcd_user: str | None
    """User for etcd's password authentication. Requires `etcd_password_file`."""
    exit_dir: Path | None
    """Local directory in which a server of a replica group locks a file until its process exits,
    or `off`. A member with the same directory, or the server's next process, then proves the
    exit, and the group fails over without waiting for the lease. In a container, use a volume
    that survives restarts.
    """
    failsafe_listen: str | None
    """TCP address on which the other servers of this node's replica groups reach it. If all
    servers of a group have one, the primary keeps serving without a quorum for as long as it
    reaches every replica. Port 0 picks a free port. With a wildcard host, the others connect
    to the host in the replica's address. Secured like the connections to the cluster.
    Requires `listen` or `connect`.
    """
    first_token: int | None
    """For disaster recovery: the last known fencing token of a cluster that has lost all its
    data directories. The newly bootstrapped cluster issues tokens from this value plus
    4294967296 (2^32), or from the Unix time in microseconds if that is higher. Must be the
    same on all initial members.
    """
    gate_drain_budget: Duration | None
    """How long before lease expiry the gate starts to reject new writes, so that in-flight
    writes can finish. 0 means a tenth of the lease TTL.
    """
    gate_drain_budget_ms: int | None
    gate_epoch_jump_max: int | None
    """Maximum epoch increase in one heartbeat from a controller (your own service that sends
    leases to gates). A larger increase is rejected with an error. Keep this setting above
    549755813888 (2^39), because `tenure recover` can raise epochs by that much. The limit
    does not apply to epochs from 2^50 to 2^53, which a cluster derives from the clock.
    """
    gate_mode: Literal["disabled", "log-only", "block-write"] | None
    """How a closed gate treats writes. `block-write` rejects them. `disabled` and `log-only` are
    unsafe options that admit every write. Replica groups ignore this setting and the other
    unsafe gate options.
    """
    gate_on_expiry: Literal["none", "abort", "abort-always"] | None
    """Action when a lease expires without a switchover. `abort` terminates the process with
    SIGABRT if writes are in flight; `abort-always` terminates the process even if no write is
    in flight.
    """
    gate_refresh_window: Duration | None
    """The gate closes if the library's background thread does not refresh the gate's deadline
    within this time.
    """
    gate_refresh_window_ms: int | None
    gate_start_open: bool | None
    """Unsafe option: the gate admits writes from its creation until its first lease grant."""
    gate_ttl_max: Duration | None
    """Maximum lease TTL in a controller's heartbeat. A heartbeat with a longer TTL is rejected."""
    gate_ttl_max_ms: int | None
    gate_ttl_min: Duration | None
    """Minimum lease TTL in a controller's heartbeat. A heartbeat with a shorter TTL is rejected."""
    gate_ttl_min_ms: int | None
    gate_watchdog_device: Path | None
    """Hardware watchdog device, such as /dev/watchdog. The background thread feeds it while the
    gate is open, and disarms it once the gate is closed and no write is in flight. If unset,
    no hardware watchdog is used.
    """
    gate_watchdog_timeout: Duration | None
    """Maximum interval between the host's watchdog pings (`ping_watchdog`). If it is exceeded,
    the gate closes and its lease is not renewed. 0 disables the check.
    """
    gate_watchdog_timeout_ms: int | None
    gossip_advertise: str | None
    """Experimental. UDP address that other processes use to reach this process. Defaults to the
    `gossip_listen` address.
    """
    gossip_direct: Duration | None
    """Experimental. Timeout of a direct probe, after which indirect probes start. The sum of
    this and `gossip_indirect_ms` must be less than `gossip_interval_ms`.
    """
    gossip_direct_ms: int | None
    gossip_indirect: Duration | None
    """Experimental. Timeout of the indirect probes, after which the process is suspected."""
    gossip_indirect_ms: int | None
    gossip_indirect_probes: int | None
    """Experimental. Number of peers that probe a process indirectly after a direct probe times
    out.
    """
    gossip_interval: Duration | None
    """Experimental. Interval between probes. Each process probes one peer per interval."""
    gossip_interval_ms: int | None
    gossip_listen: str | None
    """Experimental. UDP address for gossip failure detection. Gossip results are only hints; see
    `docs/operations/membership.md`. Requires `listen` or `connect`. If unset, gossip is
    disabled.
    """
    gossip_suspicion: int | None
    """Experimental. Suspicion timeout, in probe intervals. A suspected process that does not
    refute the suspicion in time is declared dead. The timeout is scaled up in clusters of
    more than 10 processes.
    """
    gossip_suspicion_min: Duration | None
    """Experimental. Minimum suspicion timeout. Must be at least the sum of `gossip_direct_ms`
    and `gossip_indirect_ms`.
    """
    gossip_suspicion_min_ms: int | None
    heartbeat: Duration | None
    """Raft heartbeat interval."""
    heartbeat_ms: int | None
    insecure: bool | None
    """Unsafe option: allow unencrypted connections, including to other machines. Anyone who can
    reach the port has full access.
    """
    join_token: str | None
    """One-time token that a node presents when it joins through `seeds`. It never appears in
    logs or status output.
    """
    join_tokens: Literal["auto", "off", "required"] | None
    """Whether new members need a one-time join token. Takes effect at bootstrap and is then
    stored in the cluster. `auto` requires a token unless the members communicate unencrypted
    over loopback. `off` is an unsafe option wherever `auto` would require a token.
    """
    listen: str | None
    """Address on which this node accepts connections from members and clients. Requires `peers`
    or `seeds`, which make the node a cluster member. If unset, the node does not listen.
    """
    listen_clients: str | None
    """Separate address for client connections. If set, `listen` accepts only members; otherwise
    it accepts clients too.
    """
    max_connections: int | None
    """Maximum number of connections to one member. Set the file descriptor limit (`ulimit -n`)
    to at least this value plus 192.
    """
    max_locks: int | None
    """Maximum number of lock keys in use at one time. In an existing cluster, only `tenure
    member raise-limit` changes it.
    """
    max_sessions: int | None
    """Maximum number of concurrent sessions. In an existing cluster, only `tenure member
    raise-limit` changes it.
    """
    max_waiters_per_key: int | None
    """Maximum length of one lock's wait queue. In an existing cluster, only `tenure member
    raise-limit` changes it.
    """
    net_bytes: int | None
    """Maximum number of bytes that a member buffers for all clients together: requests,
    responses and undelivered events. Above the limit, the client with the most buffered data
    is disconnected.
    """
    node_id: str | None
    """Name of this node, unique in the cluster: 1 to 64 printable ASCII characters, except space
    and backslash. Defaults to a random name, which is stored in the data directory if there
    is one. A client's default name is that in its certificate, or else starts with its host
    name and PID. Give a worker only a name that its successor will have too, because it
    remains a target of `each_node` schedules.
    """
    ops_listen: str | None
    """HTTP address for health probes, load balancers and monitoring; see
    `docs/operations/monitoring.md`. If the address is in use, the node starts anyway, logs a
    warning and retries every second. For `tenure node`, the default is 127.0.0.1:7080.
    """
    ops_read_token_file: Path | None
    """Like `ops_token_file`, but the token allows only reading the status and metrics, not a
    drain. Give this token to monitoring systems.
    """
    ops_token_file: Path | None
    """File that contains the bearer token for `ops_listen`: at least 16 bytes, inaccessible to
    other users. /health/drain always requires the token. /status requires it too, except on
    loopback in a cluster that has no TLS, no secret and no ACL; see
    `docs/operations/monitoring.md`. The file is read on each such request.
    """
    peers: Addresses | None
    """Initial members of the cluster, including this node. The list must be the same on all of
    them.
    """
    request_timeout: Duration | None
    """Request timeout, excluding time spent waiting for a lock. A request that cannot reach a
    quorum in this time fails with Unavailable. With an external lock service, a call that
    takes longer is abandoned.
    """
    request_timeout_ms: int | None
    secret_file: Path | None
    """File that contains a secret shared by all members and clients: at least 16 bytes,
    inaccessible to other users. Without TLS, the secret prevents other users on the machine
    from connecting.
    """
    seeds: Addresses | None
    """Addresses of members to join through. A DNS name stands for all its records. Nodes with
    the same seeds bootstrap one cluster if the seeds include their own addresses, or if
    `bootstrap_expect` is set.
    """
    service_poll: Duration | None
    """Interval between acquisition attempts, with 25% jitter, for an external lock service that
    cannot block until a lock is free. A failed release is repeated at this interval too.
    """
    service_poll_ms: int | None
    service_unfenced_gates: bool | None
    """Unsafe option: gates may hold leases from a lock service that has no fencing tokens. Their
    epochs then come from a counter in this process and provide no fencing.
    """
    session_ttl: Duration | None
    """TTL of the node's default session. The session is renewed every third of its TTL."""
    session_ttl_ms: int | None
    snapshot_bytes: int | None
    """Only for tests. Log growth, in bytes, after which a durable node writes a snapshot and
    truncates its log. If the previous snapshot is larger than this value, the snapshot's size
    is the threshold instead. A node that is low on disk space writes a snapshot earlier, and
    so does one with many small log entries.
    """
    take_over: Literal["off", "release", "keep"] | None
    """Experimental. What a durable node does with the session left by its crashed predecessor,
    provided that the predecessor also ran with this setting. `off`: the session expires
    normally. `release`: its locks are lost immediately, and become available after their lock
    delays. `keep`: the locks are reserved for this process, which gets a new fencing token
    when it acquires each one. The reservation ends after one minute. After a reboot, or in a
    copy of the directory, the old process cannot be proven dead, so its gate leases stay
    unavailable for one TTL.
    """
    tls_ca: Path | None
    """PEM file with the cluster's CA certificates. Together with `tls_cert` and `tls_key`, it
    enables mutual TLS 1.3.
    """
    tls_cert: Path | None
    """PEM file with this node's certificate, whose only URI SAN must be
    `tenure://cluster_id/node_id`. Changed files are reloaded without a restart.
    """
    tls_key: Path | None
    """PEM file with the private key for `tls_cert`. It must be inaccessible to other users."""
    tls_revoked: Path | None
    """File with the SHA-256 fingerprints of revoked certificates, one per line. It is reloaded
    when it changes.
    """
    vmgenid_path: Path | None
    """File that contains the VM generation ID, if the hypervisor provides one. A change means
    that the machine was restored or cloned: gates close, and only a higher epoch reopens
    them.
    """
    wal_segment_bytes: int | None
    """Only for tests. Size of each preallocated write-ahead log segment, in bytes."""


class GateOptions(TypedDict, total=False):
    """Settings of a gate: ``node.gate("writes", refresh_window=0.5)``."""

    drain_budget: Duration | None
    """How long before lease expiry the gate starts to reject new writes, so that in-flight
    writes can finish. 0 means a tenth of the lease TTL.
    """
    drain_budget_ms: int | None
    epoch_jump_max: int | None
    """Maximum epoch increase in one heartbeat from a controller (your own service that sends
    leases to gates). A larger increase is rejected with an error. Keep this setting above
    549755813888 (2^39), because `tenure recover` can raise epochs by that much. The limit
    does not apply to epochs from 2^50 to 2^53, which a cluster derives from the clock.
    """
    on_expiry: Literal["none", "abort", "abort-always"] | None
    """Action when a lease expires without a switchover. `abort` terminates the process with
    SIGABRT if writes are in flight; `abort-always` terminates the process even if no write is
    in flight.
    """
    refresh_window: Duration | None
    """The gate closes if the library's background thread does not refresh the gate's deadline
    within this time.
    """
    refresh_window_ms: int | None
    start_open: bool | None
    """Unsafe option: the gate admits writes from its creation until its first lease grant."""
    ttl_max: Duration | None
    """Maximum lease TTL in a controller's heartbeat. A heartbeat with a longer TTL is rejected."""
    ttl_max_ms: int | None
    ttl_min: Duration | None
    """Minimum lease TTL in a controller's heartbeat. A heartbeat with a shorter TTL is rejected."""
    ttl_min_ms: int | None
    watchdog_device: Path | None
    """Hardware watchdog device, such as /dev/watchdog. The background thread feeds it while the
    gate is open, and disarms it once the gate is closed and no write is in flight. If unset,
    no hardware watchdog is used.
    """
    watchdog_timeout: Duration | None
    """Maximum interval between the host's watchdog pings (`ping_watchdog`). If it is exceeded,
    the gate closes and its lease is not renewed. 0 disables the check.
    """
    watchdog_timeout_ms: int | None


class AlterableGroupOptions(TypedDict, total=False):
    """Settings of a running group: ``node.groups.alter("g", size=3)``."""

    persistence: Literal["fsync", "buffered", "none"] | None
    """What a server keeps in a crash: everything that it has confirmed or reported (`fsync`),
    all but the end of its log (`buffered`), or nothing (`none`). Decides whether the group
    elects a primary after all replicas have lost records. Defaults to `fsync` in `sync` mode
    if all hosts declare it, and otherwise to `buffered`, unless a host declares that it keeps
    less.
    """
    size: int | None
    """Target number of replicas. Lowering it removes no replica. Defaults to the number of
    initial replicas.
    """
    min_in_sync: int | None
    """Minimum number of replicas, including the primary, that must have a write before it is
    acknowledged. Defaults to half of `size`, rounded up, in `sync` mode. Always 1 in `async`
    mode.
    """
    lease_ttl: Duration | None
    """TTL of the primary's lease, at most the session TTL of each server. A new value applies
    from the next switchover or failover.
    """
    lease_ttl_ms: int | None
    lag_limit: Duration | None
    """How long a replica may lack a client's write before it leaves the in-sync set. In `sync`
    mode, a lagging replica can delay writes for this long. Defaults to 1 s in `sync` mode,
    and to 5 s in `async` mode, where a lower value applies from the next switchover or
    failover.
    """
    lag_limit_ms: int | None
    switchover_timeout: Duration | None
    """A switchover is cancelled if the successor has not caught up within this time. It also
    limits how long a switchover pauses writes for a long one.
    """
    switchover_timeout_ms: int | None
    replace_after: Duration | None
    """A replica is replaced once its server has had no session for this long."""
    replace_after_ms: int | None
    unclean_election: bool | None
    """Unsafe: if no safe election is possible for 10 s, elect the replica with the highest
    position anyway.
    """
    failure_timeout: Duration | None
    """How long a running primary may be unable to serve before it is replaced."""
    failure_timeout_ms: int | None
    require_majority: bool | None
    """In `async` mode, block an election rather than risk a write that a majority of the
    replicas has confirmed, such as with Redis's `WAIT`.
    """


class GroupOptions(AlterableGroupOptions, total=False):
    """Settings of a new group, including those that cannot be altered later."""

    mode: Literal["sync", "async"] | None
    """When a write is acknowledged: once all in-sync replicas have it (`sync`), or at once
    (`async`). Defaults to `sync` if all of the group's hosts support it, and otherwise to
    `async`. Required if the hosts' modes differ.
    """


class GroupSettings(TypedDict):
    """The settings in a group's status."""

    mode: Literal["sync", "async"]
    """When a write is acknowledged: once all in-sync replicas have it (`sync`), or at once
    (`async`). Defaults to `sync` if all of the group's hosts support it, and otherwise to
    `async`. Required if the hosts' modes differ.
    """
    persistence: Literal["fsync", "buffered", "none"]
    """What a server keeps in a crash: everything that it has confirmed or reported (`fsync`),
    all but the end of its log (`buffered`), or nothing (`none`). Decides whether the group
    elects a primary after all replicas have lost records. Defaults to `fsync` in `sync` mode
    if all hosts declare it, and otherwise to `buffered`, unless a host declares that it keeps
    less.
    """
    size: int
    """Target number of replicas. Lowering it removes no replica. Defaults to the number of
    initial replicas.
    """
    min_in_sync: int
    """Minimum number of replicas, including the primary, that must have a write before it is
    acknowledged. Defaults to half of `size`, rounded up, in `sync` mode. Always 1 in `async`
    mode.
    """
    lease_ttl_ms: int
    """TTL of the primary's lease, at most the session TTL of each server. A new value applies
    from the next switchover or failover.
    """
    lag_limit_ms: int
    """How long a replica may lack a client's write before it leaves the in-sync set. In `sync`
    mode, a lagging replica can delay writes for this long. Defaults to 1 s in `sync` mode,
    and to 5 s in `async` mode, where a lower value applies from the next switchover or
    failover.
    """
    switchover_timeout_ms: int
    """A switchover is cancelled if the successor has not caught up within this time. It also
    limits how long a switchover pauses writes for a long one.
    """
    replace_after_ms: int
    """A replica is replaced once its server has had no session for this long."""
    unclean_election: bool
    """Unsafe: if no safe election is possible for 10 s, elect the replica with the highest
    position anyway.
    """
    failure_timeout_ms: int
    """How long a running primary may be unable to serve before it is replaced."""
    require_majority: bool
    """In `async` mode, block an election rather than risk a write that a majority of the
    replicas has confirmed, such as with Redis's `WAIT`.
    """
