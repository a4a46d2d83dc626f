//! Configuration. [`SETTINGS`] defines every setting: values are validated against it, and
//! `docs/reference/configuration.md` is generated from it.
//!
//! Names and values are strings in every language binding, so adding a setting does not change the
//! API. Values are validated when they are set. An invalid value returns an error that names the
//! setting, and leaves the previous value in place.

use std::collections::BTreeMap;
use std::path::Path;

use super::error::{Error, Result};
use super::ids::NodeId;
use super::settings_file;
use super::status::Status;
use super::text::excerpt;
use super::user_file::absolute_path;

/// The type of a setting's value.
#[derive(Clone, Copy, Debug)]
pub enum SettingType {
    /// Text. The string describes the expected format, and has `host:port` in it for addresses.
    Text(&'static str),
    /// A node ID.
    NodeId,
    /// An integer in this inclusive range.
    Number(u64, u64),
    /// One of these keywords.
    Choice(&'static [&'static str]),
}

/// The definition of one setting in [`SETTINGS`].
#[derive(Clone, Copy, Debug)]
pub struct Setting {
    /// The setting's name. `gate.*` settings can be set per gate, or on the node as the default for
    /// its gates.
    pub name: &'static str,
    /// The value's type.
    pub value_type: SettingType,
    /// The default value.
    pub default: &'static str,
    /// Description for the generated documentation.
    pub description: &'static str,
}

impl Setting {
    fn is_path(&self) -> bool {
        matches!(self.value_type, SettingType::Text("path"))
    }
}

pub(crate) const BOOL: SettingType = SettingType::Choice(&["false", "true"]);

/// Every setting, sorted by name.
pub const SETTINGS: &[Setting] = &[
    Setting {
        name: "acl_file",
        value_type: SettingType::Text("path"),
        default: "",
        description: "File that contains this member's ACL for clients. It applies only while the \
                      cluster has no ACL of its own (`tenure acl set`). A member without it uses \
                      the file that the cluster has recorded.",
    },
    Setting {
        name: "advertise",
        value_type: SettingType::Text("host:port"),
        default: "",
        description: "Address that other members use to reach this member. Defaults to this node's \
                      entry in `peers`, or to the `listen` address.",
    },
    Setting {
        name: "advertise_clients",
        value_type: SettingType::Text("host:port"),
        default: "",
        description: "Address that clients use to reach this member when `listen_clients` is set. \
                      Defaults to the `listen_clients` address.",
    },
    Setting {
        name: "boot_id_path",
        value_type: SettingType::Text("path"),
        default: "/proc/sys/kernel/random/boot_id",
        description: "Only for tests. File that contains the kernel's boot ID. If the ID changes \
                      while the node is running, the process has been moved to another machine, \
                      and its gates close.",
    },
    Setting {
        name: "bootstrap_expect",
        value_type: SettingType::Number(0, 256),
        default: "0",
        description: "Number of initial members to wait for before bootstrapping a cluster from \
                      `seeds`, which may then be one DNS name for all nodes. Use the same value on \
                      all nodes. The setting has no effect on a node that already belongs to a \
                      cluster, or that finds an existing cluster.",
    },
    Setting {
        name: "breaker_cooldown_ms",
        value_type: SettingType::Number(10, 60_000),
        default: "1000",
        description: "Experimental. How long an open circuit breaker blocks requests to a member \
                      before it allows one trial request, with 25% jitter. Each failed trial \
                      doubles the cooldown, up to ten times this value.",
    },
    Setting {
        name: "breaker_failures",
        value_type: SettingType::Number(1, 100),
        default: "5",
        description: "Experimental. A member's circuit breaker opens after this many consecutive \
                      requests or connection attempts get no response. The member then receives \
                      no requests until it responds again. Raft elections and replication bypass \
                      the breaker. The status lists the members with an open breaker in \
                      `net.unreachable`.",
    },
    Setting {
        name: "breaker_probe_interval_ms",
        value_type: SettingType::Number(10, 60_000),
        default: "1000",
        description: "Experimental. Interval between pings to members whose circuit breaker is \
                      open, so that requests resume soon after they recover.",
    },
    Setting {
        name: "breaker_probe_peers",
        value_type: SettingType::Number(1, 1_024),
        default: "16",
        description: "Experimental. Maximum number of members pinged per \
                      `breaker_probe_interval_ms`, in round-robin order.",
    },
    Setting {
        name: "cluster_id",
        value_type: SettingType::Text("name"),
        default: "tenure",
        description: "Name of the cluster. A data directory that belongs to another cluster is \
                      rejected.",
    },
    Setting {
        name: "connect",
        value_type: SettingType::Text("host:port,..."),
        default: "",
        description: "Member addresses of the cluster to connect to as a client. A client is not a \
                      Raft member and stores nothing on disk.",
    },
    Setting {
        name: "data_dir",
        value_type: SettingType::Text("path"),
        default: "",
        description: "Directory for durable state. If unset, the node runs in memory and loses all \
                      state when it closes.",
    },
    Setting {
        name: "data_dir_create",
        value_type: BOOL,
        default: "true",
        description: "Whether the node may initialize a data directory that is missing or empty. \
                      Turn it off after the first start to guard against a volume that is lost or \
                      not mounted. A directory that has lost only some files is always rejected.",
    },
    Setting {
        name: "delivery",
        value_type: SettingType::Choice(&["thread", "fd"]),
        default: "thread",
        description: "Experimental. Where completion and event callbacks run: on the library's \
                      thread (`thread`), or inside the host's dispatch call once the event file \
                      descriptor is readable (`fd`). With `fd`, verdict callbacks too run only \
                      inside the host's own calls.",
    },
    Setting {
        name: "election_max_ms",
        value_type: SettingType::Number(50, 60_000),
        default: "260",
        description: "Upper bound of the random part of the election timeout. The whole timeout \
                      is the sum of this value, a random time between `election_min_ms` and this \
                      value, and the measured round-trip times. On a LAN, an unreachable leader \
                      is therefore replaced after 1.5 to 2 times this value. Must be at least \
                      three times `heartbeat_ms`.",
    },
    Setting {
        name: "election_min_ms",
        value_type: SettingType::Number(30, 60_000),
        default: "120",
        description: "Lower bound of the random part of the election timeout; see \
                      `election_max_ms`. Must be greater than `heartbeat_ms`.",
    },
    Setting {
        name: "etcd",
        value_type: SettingType::Text("http://host:port,..."),
        default: "",
        description: "Endpoints of an etcd cluster that stores this node's locks. https:// \
                      endpoints use `tls_ca`, `tls_cert` and `tls_key`.",
    },
    Setting {
        name: "etcd_password_file",
        value_type: SettingType::Text("path"),
        default: "",
        description: "File with the password of `etcd_user`. It must be inaccessible to other \
                      users.",
    },
    Setting {
        name: "etcd_prefix",
        value_type: SettingType::Text("text"),
        default: "tenure/locks/",
        description: "Prefix of the lock keys in etcd.",
    },
    Setting {
        name: "etcd_user",
        value_type: SettingType::Text("text"),
        default: "",
        description: "User for etcd's password authentication. Requires `etcd_password_file`.",
    },
    Setting {
        name: "exit_dir",
        value_type: SettingType::Text("path"),
        default: "/dev/shm",
        description: "Local directory in which a server of a replica group locks a file until its \
                      process exits, or `off`. A member with the same directory, or the server's \
                      next process, then proves the exit, and the group fails over without waiting \
                      for the lease. In a container, use a volume that survives restarts.",
    },
    Setting {
        name: "failsafe_listen",
        value_type: SettingType::Text("host:port"),
        default: "",
        description: "TCP address on which the other servers of this node's replica groups reach \
                      it. If all servers of a group have one, the primary keeps serving without a \
                      quorum for as long as it reaches every replica. Port 0 picks a free port. \
                      With a wildcard host, the others connect to the host in the replica's \
                      address. Secured like the connections to the cluster. Requires `listen` or \
                      `connect`.",
    },
    Setting {
        name: "first_token",
        value_type: SettingType::Number(0, 1 << 62),
        default: "0",
        description: "For disaster recovery: the last known fencing token of a cluster that has \
                      lost all its data directories. The newly bootstrapped cluster issues tokens \
                      from this value plus 4294967296 (2^32), or from the Unix time in \
                      microseconds if that is higher. Must be the same on all initial members.",
    },
    Setting {
        name: "gate.drain_budget_ms",
        value_type: SettingType::Number(0, 60_000),
        default: "0",
        description: "How long before lease expiry the gate starts to reject new writes, so that \
                      in-flight writes can finish. 0 means a tenth of the lease TTL.",
    },
    Setting {
        name: "gate.epoch_jump_max",
        value_type: SettingType::Number(1, 1 << 62),
        default: "1099511627776",
        description: "Maximum epoch increase in one heartbeat from a controller (your own service \
                      that sends leases to gates). A larger increase is rejected with an \
                      error. Keep this setting above 549755813888 (2^39), because `tenure \
                      recover` can raise epochs by that much. The limit does not apply to epochs \
                      from 2^50 to 2^53, which a cluster derives from the clock.",
    },
    Setting {
        name: "gate.mode",
        value_type: SettingType::Choice(&["disabled", "log-only", "block-write"]),
        default: "block-write",
        description: "How a closed gate treats writes. `block-write` rejects them. `disabled` and \
                      `log-only` are unsafe options that admit every write. Replica groups \
                      ignore this setting and the other unsafe gate options.",
    },
    Setting {
        name: "gate.on_expiry",
        value_type: SettingType::Choice(&["none", "abort", "abort-always"]),
        default: "none",
        description: "Action when a lease expires without a switchover. `abort` terminates the \
                      process with SIGABRT if writes are in flight; `abort-always` terminates the \
                      process even if no write is in flight.",
    },
    Setting {
        name: "gate.refresh_window_ms",
        value_type: SettingType::Number(20, 10_000),
        default: "1000",
        description: "The gate closes if the library's background thread does not refresh the \
                      gate's deadline within this time.",
    },
    Setting {
        name: "gate.start_open",
        value_type: BOOL,
        default: "false",
        description: "Unsafe option: the gate admits writes from its creation until its first \
                      lease grant.",
    },
    Setting {
        name: "gate.ttl_max_ms",
        value_type: SettingType::Number(100, 86_400_000),
        default: "300000",
        description: "Maximum lease TTL in a controller's heartbeat. A heartbeat with a longer TTL \
                      is rejected.",
    },
    Setting {
        name: "gate.ttl_min_ms",
        value_type: SettingType::Number(20, 86_400_000),
        default: "100",
        description: "Minimum lease TTL in a controller's heartbeat. A heartbeat with a shorter \
                      TTL is rejected.",
    },
    Setting {
        name: "gate.watchdog_device",
        value_type: SettingType::Text("path"),
        default: "",
        description: "Hardware watchdog device, such as /dev/watchdog. The background thread feeds \
                      it while the gate is open, and disarms it once the gate is closed and no \
                      write is in flight. If unset, no hardware watchdog is used.",
    },
    Setting {
        name: "gate.watchdog_timeout_ms",
        value_type: SettingType::Number(0, 3_600_000),
        default: "0",
        description: "Maximum interval between the host's watchdog pings (`ping_watchdog`). If it \
                      is exceeded, the gate closes and its lease is not renewed. 0 disables the \
                      check.",
    },
    Setting {
        name: "gossip_advertise",
        value_type: SettingType::Text("host:port"),
        default: "",
        description: "Experimental. UDP address that other processes use to reach this process. \
                      Defaults to the `gossip_listen` address.",
    },
    Setting {
        name: "gossip_direct_ms",
        value_type: SettingType::Number(5, 60_000),
        default: "300",
        description: "Experimental. Timeout of a direct probe, after which indirect probes start. \
                      The sum of this and `gossip_indirect_ms` must be less than \
                      `gossip_interval_ms`.",
    },
    Setting {
        name: "gossip_indirect_ms",
        value_type: SettingType::Number(5, 60_000),
        default: "300",
        description: "Experimental. Timeout of the indirect probes, after which the process is \
                      suspected.",
    },
    Setting {
        name: "gossip_indirect_probes",
        value_type: SettingType::Number(0, 8),
        default: "3",
        description: "Experimental. Number of peers that probe a process indirectly after a direct \
                      probe times out.",
    },
    Setting {
        name: "gossip_interval_ms",
        value_type: SettingType::Number(50, 60_000),
        default: "1000",
        description: "Experimental. Interval between probes. Each process probes one peer per \
                      interval.",
    },
    Setting {
        name: "gossip_listen",
        value_type: SettingType::Text("host:port"),
        default: "",
        description: "Experimental. UDP address for gossip failure detection. Gossip results are \
                      only hints; see `docs/operations/membership.md`. Requires `listen` or \
                      `connect`. If unset, gossip is disabled.",
    },
    Setting {
        name: "gossip_suspicion",
        value_type: SettingType::Number(1, 20),
        default: "4",
        description: "Experimental. Suspicion timeout, in probe intervals. A suspected process \
                      that does not refute the suspicion in time is declared dead. The timeout is \
                      scaled up in clusters of more than 10 processes.",
    },
    Setting {
        name: "gossip_suspicion_min_ms",
        value_type: SettingType::Number(10, 600_000),
        default: "2000",
        description: "Experimental. Minimum suspicion timeout. Must be at least the sum of \
                      `gossip_direct_ms` and `gossip_indirect_ms`.",
    },
    Setting {
        name: "heartbeat_ms",
        value_type: SettingType::Number(5, 10_000),
        default: "80",
        description: "Raft heartbeat interval.",
    },
    Setting {
        name: "insecure",
        value_type: BOOL,
        default: "false",
        description: "Unsafe option: allow unencrypted connections, including to other machines. \
                      Anyone who can reach the port has full access.",
    },
    Setting {
        name: "join_token",
        value_type: SettingType::Text("token"),
        default: "",
        description: "One-time token that a node presents when it joins through `seeds`. It never \
                      appears in logs or status output.",
    },
    Setting {
        name: "join_tokens",
        value_type: SettingType::Choice(&["auto", "off", "required"]),
        default: "auto",
        description: "Whether new members need a one-time join token. Takes effect at bootstrap \
                      and is then stored in the cluster. `auto` requires a token unless the \
                      members communicate unencrypted over loopback. `off` is an unsafe option \
                      wherever `auto` would require a token.",
    },
    Setting {
        name: "listen",
        value_type: SettingType::Text("host:port"),
        default: "",
        description: "Address on which this node accepts connections from members and clients. \
                      Requires `peers` or `seeds`, which make the node a cluster member. If unset, \
                      the node does not listen.",
    },
    Setting {
        name: "listen_clients",
        value_type: SettingType::Text("host:port"),
        default: "",
        description: "Separate address for client connections. If set, `listen` accepts only \
                      members; otherwise it accepts clients too.",
    },
    Setting {
        name: "max_connections",
        value_type: SettingType::Number(16, 1 << 20),
        default: "20480",
        description: "Maximum number of connections to one member. Set the file descriptor limit \
                      (`ulimit -n`) to at least this value plus 192.",
    },
    Setting {
        name: "max_locks",
        value_type: SettingType::Number(1, 1 << 32),
        default: "16777216",
        description: "Maximum number of lock keys in use at one time. In an existing cluster, only \
                      `tenure member raise-limit` changes it.",
    },
    Setting {
        name: "max_sessions",
        value_type: SettingType::Number(1, 1 << 24),
        default: "65536",
        description: "Maximum number of concurrent sessions. In an existing cluster, only \
                      `tenure member raise-limit` changes it.",
    },
    Setting {
        name: "max_waiters_per_key",
        value_type: SettingType::Number(1, 12_288),
        default: "1024",
        description: "Maximum length of one lock's wait queue. In an existing cluster, only \
                      `tenure member raise-limit` changes it.",
    },
    Setting {
        name: "net_bytes",
        value_type: SettingType::Number(1 << 20, 1 << 40),
        default: "67108864",
        description: "Maximum number of bytes that a member buffers for all clients together: \
                      requests, responses and undelivered events. Above the limit, the client with \
                      the most buffered data is disconnected.",
    },
    Setting {
        name: "node_id",
        value_type: SettingType::NodeId,
        default: "",
        description: "Name of this node, unique in the cluster: 1 to 64 printable ASCII \
                      characters, except space and backslash. Defaults to a random name, which is \
                      stored in the data directory if there is one. A client's default name is \
                      that in its certificate, or else starts with its host name and PID. Give a \
                      worker only a name that its successor will have too, because it remains a \
                      target of `each_node` schedules.",
    },
    Setting {
        name: "ops_listen",
        value_type: SettingType::Text("host:port or off"),
        default: "off",
        description: "HTTP address for health probes, load balancers and monitoring; see \
                      `docs/operations/monitoring.md`. If the address is in use, the node starts \
                      anyway, logs a warning and retries every second. For `tenure node`, the \
                      default is 127.0.0.1:7080.",
    },
    Setting {
        name: "ops_read_token_file",
        value_type: SettingType::Text("path"),
        default: "",
        description: "Like `ops_token_file`, but the token allows only reading the status and \
                      metrics, not a drain. Give this token to monitoring systems.",
    },
    Setting {
        name: "ops_token_file",
        value_type: SettingType::Text("path"),
        default: "",
        description: "File that contains the bearer token for `ops_listen`: at least 16 bytes, \
                      inaccessible to other users. /health/drain always requires the token. \
                      /status requires it too, except on loopback in a cluster that has no TLS, no \
                      secret and no ACL; see `docs/operations/monitoring.md`. The file is read on \
                      each such request.",
    },
    Setting {
        name: "peers",
        value_type: SettingType::Text("name=host:port,..."),
        default: "",
        description: "Initial members of the cluster, including this node. The list must be the \
                      same on all of them.",
    },
    Setting {
        name: "request_timeout_ms",
        value_type: SettingType::Number(100, 600_000),
        default: "3000",
        description: "Request timeout, excluding time spent waiting for a lock. A request that \
                      cannot reach a quorum in this time fails with Unavailable. With an external \
                      lock service, a call that takes longer is abandoned.",
    },
    Setting {
        name: "secret_file",
        value_type: SettingType::Text("path"),
        default: "",
        description: "File that contains a secret shared by all members and clients: at least 16 \
                      bytes, inaccessible to other users. Without TLS, the secret prevents other \
                      users on the machine from connecting.",
    },
    Setting {
        name: "seeds",
        value_type: SettingType::Text("host:port,..."),
        default: "",
        description: "Addresses of members to join through. A DNS name stands for all its records. \
                      Nodes with the same seeds bootstrap one cluster if the seeds include their \
                      own addresses, or if `bootstrap_expect` is set.",
    },
    Setting {
        name: "service_poll_ms",
        value_type: SettingType::Number(1, 60_000),
        default: "100",
        description: "Interval between acquisition attempts, with 25% jitter, for an external lock \
                      service that cannot block until a lock is free. A failed release is repeated \
                      at this interval too.",
    },
    Setting {
        name: "service_unfenced_gates",
        value_type: BOOL,
        default: "false",
        description: "Unsafe option: gates may hold leases from a lock service that has no fencing \
                      tokens. Their epochs then come from a counter in this process and provide no \
                      fencing.",
    },
    Setting {
        name: "session_ttl_ms",
        value_type: SettingType::Number(100, 86_400_000),
        default: "10000",
        description: "TTL of the node's default session. The session is renewed every third of its \
                      TTL.",
    },
    Setting {
        name: "snapshot_bytes",
        // The maximum must fit in the 12 MiB in-memory cache of Raft log entries, so that writing a
        // snapshot need not read the log from disk.
        value_type: SettingType::Number(1 << 16, 8 << 20),
        default: "8388608",
        description: "Only for tests. Log growth, in bytes, after which a durable node writes a \
                      snapshot and truncates its log. If the previous snapshot is larger than this \
                      value, the snapshot's size is the threshold instead. A node that is low on \
                      disk space writes a snapshot earlier, and so does one with many small log \
                      entries.",
    },
    Setting {
        name: "take_over",
        value_type: SettingType::Choice(&["off", "release", "keep"]),
        default: "off",
        description: "Experimental. What a durable node does with the session left by its crashed \
                      predecessor, provided that the predecessor also ran with this setting. \
                      `off`: the session expires normally. `release`: its locks are lost \
                      immediately, and become available after their lock delays. `keep`: the \
                      locks are reserved for this process, which gets a new fencing token when it \
                      acquires each one. The reservation ends after one minute. After a reboot, \
                      or in a copy of the directory, the old process cannot be proven dead, so \
                      its gate leases stay unavailable for one TTL.",
    },
    Setting {
        name: "tls_ca",
        value_type: SettingType::Text("path"),
        default: "",
        description: "PEM file with the cluster's CA certificates. Together with `tls_cert` and \
                      `tls_key`, it enables mutual TLS 1.3.",
    },
    Setting {
        name: "tls_cert",
        value_type: SettingType::Text("path"),
        default: "",
        description: "PEM file with this node's certificate, whose only URI SAN must be \
                      `tenure://cluster_id/node_id`. Changed files are reloaded without a restart.",
    },
    Setting {
        name: "tls_key",
        value_type: SettingType::Text("path"),
        default: "",
        description: "PEM file with the private key for `tls_cert`. It must be inaccessible to \
                      other users.",
    },
    Setting {
        name: "tls_revoked",
        value_type: SettingType::Text("path"),
        default: "",
        description: "File with the SHA-256 fingerprints of revoked certificates, one per line. It \
                      is reloaded when it changes.",
    },
    Setting {
        name: "vmgenid_path",
        value_type: SettingType::Text("path"),
        default: "/sys/firmware/qemu_fw_cfg/by_name/etc/vmgenid_guid/raw",
        description: "File that contains the VM generation ID, if the hypervisor \
                      provides one. A change means that the machine was restored or cloned: gates \
                      close, and only a higher epoch reopens them.",
    },
    Setting {
        name: "wal_segment_bytes",
        value_type: SettingType::Number(1 << 16, 1 << 30),
        default: "2097152",
        description: "Only for tests. Size of each preallocated write-ahead log segment, in bytes.",
    },
];

/// A set of setting values. Populate it on one thread before sharing it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Config {
    values: BTreeMap<&'static str, String>,
    is_temporary: bool,
}

impl Config {
    /// Creates a configuration with all defaults.
    pub fn new() -> Config {
        Config::default()
    }

    /// Validates and sets one value.
    ///
    /// # Errors
    /// [`Status::UnknownOption`] or [`Status::InvalidArgument`], naming the setting. The previous
    /// value is kept.
    pub fn set(&mut self, name: &str, value: &str) -> Result<&mut Config> {
        let setting = find(name)?;
        let value = match setting.value_type {
            SettingType::Choice(words) => {
                words.iter().copied().find(|word| word.eq_ignore_ascii_case(value)).unwrap_or(value)
            }
            _ => value,
        };
        check(setting, value)?;
        self.values.insert(setting.name, value.to_owned());
        Ok(self)
    }

    /// Returns a setting's value, or its default if unset.
    ///
    /// # Errors
    /// [`Status::UnknownOption`].
    pub fn get(&self, name: &str) -> Result<&str> {
        let setting = find(name)?;
        Ok(self.values.get(setting.name).map_or(setting.default, String::as_str))
    }

    /// Declares that the data directory is deleted when the process exits, as `tenure node --dev`
    /// does. Fencing tokens then start at 1, as on an in-memory node. This is no setting, because a
    /// file that was copied from a trial would make a real cluster repeat its tokens.
    #[doc(hidden)]
    pub fn set_temporary(&mut self) {
        self.is_temporary = true;
    }

    #[cfg(feature = "cluster")]
    pub(crate) fn is_temporary(&self) -> bool {
        self.is_temporary
    }

    /// Applies the text of a settings file. On error, no setting is changed.
    ///
    /// # Errors
    /// Same as [`Config::set`] and [`settings_file::parse`].
    pub fn load(&mut self, text: &str) -> Result<()> {
        let mut next = self.clone();
        settings_file::parse(text, &[], &mut |name, value| next.set(name, value).map(|_| ()))?;
        *self = next;
        Ok(())
    }

    /// Returns a copy in which every path is absolute. Whatever keeps settings must keep such a
    /// copy, because the host may change its working directory before a file is read again.
    ///
    /// # Errors
    /// If a path is relative: [`Status::Io`] if the working directory has been removed, and
    /// [`Status::InvalidArgument`] if that directory's path is not UTF-8.
    pub fn with_absolute_paths(&self) -> Result<Config> {
        let mut config = self.clone();
        for (&name, value) in &mut config.values {
            // Several processes must agree on `exit_dir`, so a relative one is rejected instead.
            if !find(name)?.is_path() || value.is_empty() || name == "exit_dir" {
                continue;
            }
            let path = absolute_path(Path::new(value)).map_err(|error| {
                let message = format!("{name}: {}; use an absolute path", error.message());
                Error::new(error.status(), message).with_errno(error.os_errno())
            })?;
            *value = path.into_os_string().into_string().map_err(|_| {
                Error::invalid(name, "is relative to a working directory whose path is not UTF-8")
            })?;
        }
        Ok(config)
    }

    /// Returns a copy of a node's settings with one gate's `overrides` applied on top.
    ///
    /// # Errors
    /// [`Status::InvalidArgument`] if an override is not a `gate.*` setting.
    pub fn with_gate_overrides(&self, overrides: &Config) -> Result<Config> {
        if let Some(name) = overrides.values.keys().find(|name| !name.starts_with("gate.")) {
            return Err(Error::invalid(name, "is not a gate setting; set it on the node"));
        }
        let mut merged = self.clone();
        merged.values.extend(overrides.values.iter().map(|(k, v)| (*k, v.clone())));
        Ok(merged)
    }

    /// Returns the value of a [`SettingType::Number`] setting.
    ///
    /// # Errors
    /// [`Status::UnknownOption`], or [`Status::InvalidArgument`] if the value is not a number.
    pub fn number(&self, name: &str) -> Result<u64> {
        let text = self.get(name)?;
        text.parse().map_err(|_| {
            Error::invalid(name, format_args!("{text:?} is not a non-negative integer"))
        })
    }

    /// Returns the value of a boolean setting.
    ///
    /// # Errors
    /// [`Status::UnknownOption`].
    pub fn flag(&self, name: &str) -> Result<bool> {
        Ok(self.get(name)? == "true")
    }
}

fn find(name: &str) -> Result<&'static Setting> {
    SETTINGS.binary_search_by(|s| s.name.cmp(name)).ok().and_then(|at| SETTINGS.get(at)).ok_or_else(
        || Error::new(Status::UnknownOption, format!("unknown setting {:?}", excerpt(name))),
    )
}

pub(crate) fn check(setting: &Setting, value: &str) -> Result<()> {
    match setting.value_type {
        SettingType::Text(_) if value.contains('\0') => {
            Err(Error::invalid(setting.name, "must not contain a NUL byte"))
        }
        // A later error would print the path, which is probably a key or a secret.
        SettingType::Text(_) if setting.is_path() && value.contains('\n') => {
            Err(Error::invalid(setting.name, "has several lines; pass a path, not the contents"))
        }
        // An empty string often comes from an unset variable in the host, and would silently
        // disable persistence or TLS. `gate.*` settings may be empty, so that a gate can clear a
        // value that is set on the node.
        SettingType::Text(_)
            if value.is_empty()
                && setting.default.is_empty()
                && !setting.name.starts_with("gate.") =>
        {
            Err(Error::invalid(
                setting.name,
                "must not be empty; omit the setting to use its default",
            ))
        }
        SettingType::Text(_) => Ok(()),
        SettingType::NodeId => NodeId::new(value).map(|_| ()),
        SettingType::Number(low, high) => match value.parse::<u64>() {
            Ok(n) if (low..=high).contains(&n) => Ok(()),
            Ok(n) => Err(Error::invalid(
                setting.name,
                format_args!("{n} is out of range ({low} to {high})"),
            )),
            Err(_) => Err(Error::invalid(
                setting.name,
                format_args!("{:?} is not a non-negative integer", excerpt(value)),
            )),
        },
        SettingType::Choice(choices) if choices.contains(&value) => Ok(()),
        SettingType::Choice(choices) => Err(Error::invalid(
            setting.name,
            format_args!("{:?} is not one of {}", excerpt(value), choices.join(", ")),
        )),
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn settings_are_sorted_and_defaults_are_valid() {
        assert!(SETTINGS.is_sorted_by(|a, b| a.name < b.name));
        for s in SETTINGS {
            assert!(s.default.is_empty() || check(s, s.default).is_ok(), "{}", s.name);
        }
    }

    #[test]
    fn invalid_value_keeps_the_previous_one() {
        let mut c = Config::new();
        c.set("session_ttl_ms", "500").unwrap();
        for bad in
            ["", "99", "86400001", "18446744073709551615", "18446744073709551616", "-1", "1s"]
        {
            let e = c.set("session_ttl_ms", bad).unwrap_err();
            assert!(e.message().starts_with("session_ttl_ms: "), "{e}");
        }
        assert_eq!(c.number("session_ttl_ms").unwrap(), 500);
        assert_eq!(c.set("sesion_ttl_ms", "500").unwrap_err().status(), Status::UnknownOption);
    }

    #[test]
    fn empty_string_is_rejected() {
        let mut c = Config::new();
        for name in ["data_dir", "connect", "peers", "tls_ca", "node_id"] {
            assert_eq!(c.set(name, "").unwrap_err().status(), Status::InvalidArgument, "{name}");
            assert_eq!(c.get(name).unwrap(), "", "{name}");
        }
        c.set("gate.watchdog_device", "").unwrap();
    }

    #[test]
    fn every_path_and_nothing_else_becomes_absolute() {
        let here = std::env::current_dir().unwrap();
        for setting in SETTINGS.iter().filter(|s| matches!(s.value_type, SettingType::Text(_))) {
            let name = setting.name;
            let names_file = name.starts_with("tls_")
                || ["_file", "_dir", "_path", "_device"].iter().any(|end| name.ends_with(end));
            assert_eq!(setting.is_path(), names_file, "{name}");
            for (given, absolute) in [
                ("a", here.join("a")),
                (".", here.clone()),
                ("./../a/../b", here.parent().unwrap().join("a/../b")),
                ("/a/./../b/", "/a/./../b/".into()),
            ] {
                let config = Config::new().set(name, given).unwrap().with_absolute_paths().unwrap();
                let is_changed = names_file && name != "exit_dir";
                let expected = if is_changed { absolute.to_str().unwrap() } else { given };
                assert_eq!(config.get(name).unwrap(), expected, "{name}");
            }
        }
        let mut cleared = Config::new();
        cleared.set("gate.watchdog_device", "").unwrap();
        assert_eq!(cleared.with_absolute_paths().unwrap(), cleared);
    }

    #[test]
    fn load_is_atomic_and_reports_the_line() {
        let mut c = Config::new();
        c.load("# a node\nnode_id = a1\n\n gate.mode=log-only ").unwrap();
        assert_eq!((c.get("node_id").unwrap(), c.get("gate.mode").unwrap()), ("a1", "log-only"));
        let e = c.load("node_id = b1\ngate.mode = blok").unwrap_err();
        assert!(e.message().starts_with("line 2: gate.mode: "), "{e}");
        assert_eq!(c.get("node_id").unwrap(), "a1");
    }
}
