//! Configuration. [`SETTINGS`] defines every setting: values are validated against it, and
//! `docs/configuration.md` is generated from it.
//!
//! Names and values are strings in every language binding, so adding a setting does not change the
//! API. Values are validated when they are set. An invalid value returns an error that names the
//! setting, and leaves the previous value in place.

use std::collections::BTreeMap;

use super::error::{Error, Result};
use super::ids::NodeId;
use super::status::Status;

/// The type of a setting's value.
#[derive(Clone, Copy, Debug)]
pub enum SettingType {
    /// Free-form text. The string describes the expected format.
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
    pub form: SettingType,
    /// The default value.
    pub default: &'static str,
    /// Description for the generated documentation.
    pub text: &'static str,
}

const BOOL: SettingType = SettingType::Choice(&["false", "true"]);

/// Every setting, sorted by name.
pub const SETTINGS: &[Setting] = &[
    Setting {
        name: "advertise",
        form: SettingType::Text("host:port"),
        default: "",
        text: "Address at which the other members reach this one. Without it: its own in `peers`, or where it listens.",
    },
    Setting {
        name: "advertise_clients",
        form: SettingType::Text("host:port"),
        default: "",
        text: "Address at which clients reach this member, with `listen_clients`. Without it: where it listens for them.",
    },
    Setting {
        name: "boot_id_path",
        form: SettingType::Text("path"),
        default: "/proc/sys/kernel/random/boot_id",
        text: "File that names this boot of the machine. When it changes under a running node, the node was moved to another machine: its gates close.",
    },
    Setting {
        name: "breaker_cooldown_ms",
        form: SettingType::Number(10, 60_000),
        default: "1000",
        text: "How long nothing is sent to a member that does not answer, a quarter more or less. Then one request tries it; each failure doubles the time, up to ten times.",
    },
    Setting {
        name: "breaker_failures",
        form: SettingType::Number(1, 100),
        default: "5",
        text: "After so many requests or connections in a row that end without any answer, a connected member gets no more requests until it answers. Elections and the log go on. The status lists such members under `net`, as `silent`.",
    },
    Setting {
        name: "cluster_id",
        form: SettingType::Text("name"),
        default: "tenure",
        text: "Name of the cluster. A data directory of another cluster is refused.",
    },
    Setting {
        name: "connect",
        form: SettingType::Text("host:port,..."),
        default: "",
        text: "Addresses of members of a cluster that this process uses without being one of them. It keeps nothing on disk.",
    },
    Setting {
        name: "data_dir",
        form: SettingType::Text("path"),
        default: "",
        text: "Directory for durable state. Without it the node lives in memory and forgets everything when it closes.",
    },
    Setting {
        name: "data_dir_create",
        form: BOOL,
        default: "true",
        text: "Whether a data directory that does not exist, or is empty and unmarked, may be initialised. A directory that has lost its files is refused either way.",
    },
    Setting {
        name: "delivery",
        form: SettingType::Choice(&["thread", "fd"]),
        default: "thread",
        text: "Where completions and events are called: on the library's own thread, or by the host's call of dispatch when the event file descriptor is readable.",
    },
    Setting {
        name: "election_max_ms",
        form: SettingType::Number(50, 60_000),
        default: "260",
        text: "A member that has not heard of its leader for this long, and then for a random time between `election_min_ms` and this, stands for election. Measured round-trip times are added. On a LAN, a silent leader is replaced after 1.5 to 2 times this. At least three times `heartbeat_ms`.",
    },
    Setting {
        name: "election_min_ms",
        form: SettingType::Number(30, 60_000),
        default: "120",
        text: "See `election_max_ms`. Longer than `heartbeat_ms`.",
    },
    Setting {
        name: "etcd",
        form: SettingType::Text("http://host:port,..."),
        default: "",
        text: "Addresses of an etcd cluster, in which the node then keeps its locks; with https:// the files are tls_ca, tls_cert and tls_key. Unsupported in a build without the cargo feature `etcd`.",
    },
    Setting {
        name: "etcd_prefix",
        form: SettingType::Text("text"),
        default: "tenure/locks/",
        text: "How the names of the keys in etcd begin.",
    },
    Setting {
        name: "first_token",
        form: SettingType::Number(0, 1 << 62),
        default: "0",
        text: "The last known fencing token of a cluster whose data directories are all lost. The cluster that this node founds begins 4294967296 above it, so that resources which remember tokens go on. 0: there was none. The same on all founders.",
    },
    Setting {
        name: "gate.beat_timeout_ms",
        form: SettingType::Number(0, 3_600_000),
        default: "0",
        text: "How long the host may go without a call of beat: then the gate closes and its lease is not renewed. 0: the host need not call it.",
    },
    Setting {
        name: "gate.clock",
        form: SettingType::Choice(&["boottime", "tsc"]),
        default: "boottime",
        text: "Clock of the hot path. tsc is the named weaker mode: it needs an invariant TSC, does not count a suspend by itself, and falls back to boottime when it disagrees.",
    },
    Setting {
        name: "gate.drain_budget_ms",
        form: SettingType::Number(0, 60_000),
        default: "0",
        text: "How long before the hard deadline new writes are refused, so that those in flight can finish. 0: a tenth of the lease.",
    },
    Setting {
        name: "gate.epoch_jump_max",
        form: SettingType::Number(1, 1 << 62),
        default: "1099511627776",
        text: "The largest step by which a heartbeat may raise the epoch. A larger one is refused with an error. `tenure recover` raises epochs by up to 549755813888.",
    },
    Setting {
        name: "gate.leash_ms",
        form: SettingType::Number(20, 10_000),
        default: "1000",
        text: "The longest time for which a published deadline may be used without being looked at again by the library's thread.",
    },
    Setting {
        name: "gate.mode",
        form: SettingType::Choice(&["disabled", "log-only", "block-write"]),
        default: "block-write",
        text: "What a closed gate does. disabled and log-only are the named weaker modes: they let every write pass.",
    },
    Setting {
        name: "gate.on_expiry",
        form: SettingType::Choice(&["none", "abort", "abort-always"]),
        default: "none",
        text: "What happens when a lease ends without a hand-over: abort ends the process by SIGABRT if writes are in flight, abort-always in any case.",
    },
    Setting {
        name: "gate.start_open",
        form: BOOL,
        default: "false",
        text: "Named weaker mode: the gate is open from its creation until the first grant.",
    },
    Setting {
        name: "gate.trust_receipt",
        form: BOOL,
        default: "false",
        text: "Named weaker mode: a heartbeat without a nonce is counted from its receipt, so one that waited in a socket renews too much.",
    },
    Setting {
        name: "gate.ttl_max_ms",
        form: SettingType::Number(100, 86_400_000),
        default: "300000",
        text: "Longest lease that a heartbeat may give; a longer one is cut to it.",
    },
    Setting {
        name: "gate.ttl_min_ms",
        form: SettingType::Number(20, 86_400_000),
        default: "100",
        text: "Shortest lease that a heartbeat may give; a shorter one is refused.",
    },
    Setting {
        name: "gate.watchdog",
        form: SettingType::Text("path"),
        default: "",
        text: "Watchdog device, such as /dev/watchdog, fed by the library's thread while the gate is open, and disarmed when no write is in flight after that. Empty: none.",
    },
    Setting {
        name: "gossip_advertise",
        form: SettingType::Text("host:port"),
        default: "",
        text: "Address at which the datagrams of other processes reach this one. Without it: where it listens.",
    },
    Setting {
        name: "gossip_direct_ms",
        form: SettingType::Number(5, 60_000),
        default: "300",
        text: "How long a process has to answer a probe before others are asked to probe it. With `gossip_indirect_ms` less than `gossip_interval_ms`.",
    },
    Setting {
        name: "gossip_helpers",
        form: SettingType::Number(0, 8),
        default: "3",
        text: "How many others are asked to probe a process that has not answered.",
    },
    Setting {
        name: "gossip_indirect_ms",
        form: SettingType::Number(5, 60_000),
        default: "300",
        text: "How long these others have, before the process is suspected.",
    },
    Setting {
        name: "gossip_interval_ms",
        form: SettingType::Number(50, 60_000),
        default: "1000",
        text: "How often a process probes one of the others.",
    },
    Setting {
        name: "gossip_listen",
        form: SettingType::Text("host:port"),
        default: "",
        text: "Where this process takes part in gossip, by UDP: the processes of a cluster probe each other, and tell who answers. Only a hint, see `docs/membership.md`. It needs `listen` or `connect`. Without it gossip is off.",
    },
    Setting {
        name: "gossip_suspicion",
        form: SettingType::Number(1, 20),
        default: "4",
        text: "How many intervals a suspected process has to contradict before it counts as dead; more in a cluster of more than 10 processes.",
    },
    Setting {
        name: "gossip_suspicion_min_ms",
        form: SettingType::Number(10, 600_000),
        default: "2000",
        text: "The shortest such time. At least `gossip_direct_ms` and `gossip_indirect_ms` together.",
    },
    Setting {
        name: "granter_trust_receipt",
        form: BOOL,
        default: "false",
        text: "Named weaker mode: a granter may send leases without a nonce, whose holders count from receipt. Such a lease can outlive what was promised by as long as it was under way.",
    },
    Setting {
        name: "heartbeat_ms",
        form: SettingType::Number(5, 10_000),
        default: "80",
        text: "How often a leader that has nothing to say says so.",
    },
    Setting {
        name: "insecure",
        form: BOOL,
        default: "false",
        text: "Named weaker mode: members talk in plain text, to other machines too. Whoever reaches the port can do everything.",
    },
    Setting {
        name: "join_token",
        form: SettingType::Text("token"),
        default: "",
        text: "What a node that joins by `seeds` shows, once, to be let in. It never appears in a log or a status.",
    },
    Setting {
        name: "join_tokens",
        form: SettingType::Choice(&["auto", "off", "required"]),
        default: "auto",
        text: "Whether the cluster that this node founds lets a new node in only by a one-time token; kept by the cluster from then on. auto: required unless its members talk in plain text on loopback. off is the named weaker mode elsewhere.",
    },
    Setting {
        name: "listen",
        form: SettingType::Text("host:port"),
        default: "",
        text: "Where this node listens for other members and clients. Without it there is no network. It needs `peers` or `seeds`, which make the node a member of a cluster.",
    },
    Setting {
        name: "listen_clients",
        form: SettingType::Text("host:port"),
        default: "",
        text: "Address at which a member serves clients. `listen` then takes members only. Without it clients come in by `listen` too.",
    },
    Setting {
        name: "max_connections",
        form: SettingType::Number(16, 1 << 20),
        default: "20480",
        text: "Maximum number of connections to one member. Set the file descriptor limit (`ulimit -n`) to at least this value plus 192.",
    },
    Setting {
        name: "max_locks",
        form: SettingType::Number(1, 1 << 32),
        default: "16777216",
        text: "Most lock names in use at once.",
    },
    Setting {
        name: "max_sessions",
        form: SettingType::Number(1, 1 << 24),
        default: "65536",
        text: "Most sessions at once.",
    },
    Setting {
        name: "max_waiters_per_key",
        form: SettingType::Number(1, 1 << 20),
        default: "1024",
        text: "Most waiters in the queue of one lock.",
    },
    Setting {
        name: "memory_shards",
        form: SettingType::Number(0, 65_536),
        default: "0",
        text: "Parts into which an in-memory node divides its lock table, rounded up to a power of two; more let more threads work at once and take more of the cache. 0: 512 for each processor.",
    },
    Setting {
        name: "net_bytes",
        form: SettingType::Number(1 << 20, 1 << 40),
        default: "67108864",
        text: "Bytes that a member holds for all clients together: requests, answers and events that were not taken yet. Beyond it the client that holds most loses its connection.",
    },
    Setting {
        name: "node_id",
        form: SettingType::NodeId,
        default: "",
        text: "This node's name, unique in the cluster. Without it: a random one, kept in the data directory where there is one.",
    },
    Setting {
        name: "ops_listen",
        form: SettingType::Text("host:port or off"),
        default: "off",
        text: "Where this process answers HTTP requests of probes, load balancers and monitoring, see `docs/probes.md`. If the address is taken, the node runs without, logs a warning and tries again every second. `tenure node` listens at 127.0.0.1:7080 unless told otherwise.",
    },
    Setting {
        name: "ops_token_file",
        form: SettingType::Text("path"),
        default: "",
        text: "File with a token of 16 bytes or more, mode 0600: what such a request has to show to drain the node, and from other machines to see more than its health and metrics. Read at each such request.",
    },
    Setting {
        name: "peers",
        form: SettingType::Text("name=host:port,..."),
        default: "",
        text: "The members that found the cluster together, this node included; the same list on all of them.",
    },
    Setting {
        name: "reach_interval_ms",
        form: SettingType::Number(10, 60_000),
        default: "1000",
        text: "How often members that do not answer are pinged, so that they get requests again soon after they answer.",
    },
    Setting {
        name: "reach_peers",
        form: SettingType::Number(1, 1_024),
        default: "16",
        text: "Most members that are pinged in one `reach_interval_ms`, in turn.",
    },
    Setting {
        name: "request_timeout_ms",
        form: SettingType::Number(100, 600_000),
        default: "3000",
        text: "Within this a member answers an operation, with Unavailable when no majority could be asked. Waiting for a lock is not counted. Over a lock service of the host's: a call that takes longer is given up.",
    },
    Setting {
        name: "rights",
        form: SettingType::Text("path"),
        default: "",
        text: "File that says what each client may do, for a member: it counts while the cluster has no rights of its own (`tenure rights`).",
    },
    Setting {
        name: "secret_file",
        form: SettingType::Text("path"),
        default: "",
        text: "File with a secret of 16 bytes or more, mode 0600, the same for all members and clients. Without TLS it keeps the machine's other users out.",
    },
    Setting {
        name: "seeds",
        form: SettingType::Text("host:port,..."),
        default: "",
        text: "Members to ask to be let in; nodes that start at once with the same seeds, their own addresses among them, form one cluster.",
    },
    Setting {
        name: "service_poll_ms",
        form: SettingType::Number(1, 60_000),
        default: "100",
        text: "For a node over a lock service of the host's: how long a waiter leaves between two attempts, a quarter more or less, where the service cannot wait by itself.",
    },
    Setting {
        name: "service_unfenced_gates",
        form: BOOL,
        default: "false",
        text: "Named weaker mode: gates may hold office over a lock service that gives no fencing tokens. Their epochs are then this process's own count, and fence nobody.",
    },
    Setting {
        name: "session_ttl_ms",
        form: SettingType::Number(100, 86_400_000),
        default: "10000",
        text: "How long the node's own session lives without a renewal. It is renewed every third of it.",
    },
    Setting {
        name: "snapshot_bytes",
        form: SettingType::Number(1 << 16, 1 << 40),
        default: "16777216",
        text: "Log size after which a durable node writes a snapshot and recycles the log.",
    },
    Setting {
        name: "take_over",
        form: SettingType::Choice(&["off", "release", "keep"]),
        default: "off",
        text: "What a node with a data directory does with the session that its process before has left by a crash, given that it ran with this setting too. `off`: it runs out. `release`: its locks are lost at once, and free when their lock-delays are over. `keep`: its locks become this process's, each under a new fencing token, once they are asked for. After a reboot, or in a copy of the directory, the old process cannot be proven dead, so its gate leases stay unavailable for one TTL.",
    },
    Setting {
        name: "tls_ca",
        form: SettingType::Text("path"),
        default: "",
        text: "PEM file: who may sign certificates of this cluster. With `tls_cert` and `tls_key` members talk TLS 1.3 and check each other.",
    },
    Setting {
        name: "tls_cert",
        form: SettingType::Text("path"),
        default: "",
        text: "PEM file: this node's certificate, whose only URI name is `tenure://cluster_id/node_id`. Replaced files are taken over while running.",
    },
    Setting {
        name: "tls_key",
        form: SettingType::Text("path"),
        default: "",
        text: "PEM file: its private key, readable by owner and group at most.",
    },
    Setting {
        name: "tls_revoked",
        form: SettingType::Text("path"),
        default: "",
        text: "File with the SHA-256 fingerprints of certificates that count no more, one a line. Read again when it changes.",
    },
    Setting {
        name: "vmgenid_path",
        form: SettingType::Text("path"),
        default: "/sys/firmware/qemu_fw_cfg/by_name/etc/vmgenid_guid/raw",
        text: "File with the virtual machine's generation id, where the hypervisor gives one. When it changes the machine was restored or cloned: gates close, and only a higher epoch opens them.",
    },
    Setting {
        name: "wal_segment_bytes",
        form: SettingType::Number(1 << 16, 1 << 30),
        default: "2097152",
        text: "Size of one preallocated segment of the log.",
    },
];

/// A set of setting values. Populate it on one thread before sharing it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Config {
    values: BTreeMap<&'static str, String>,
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

    /// Parses `key = value` lines, ignoring lines that start with `#`. On error, no setting is
    /// changed.
    ///
    /// # Errors
    /// Same as [`Config::set`], with the line number.
    pub fn load(&mut self, text: &str) -> Result<()> {
        let mut next = self.clone();
        for (number, line) in text.lines().enumerate() {
            let line = line.trim();
            if line.is_empty() || line.starts_with('#') {
                continue;
            }
            let at =
                |e: Error| Error::new(e.status(), format!("line {}: {}", number + 1, e.message()));
            let Some((name, value)) = line.split_once('=') else {
                return Err(at(Error::invalid("configuration", "expected key = value")));
            };
            next.set(name.trim(), value.trim()).map_err(at)?;
        }
        *self = next;
        Ok(())
    }

    /// Returns a copy with the values set in `over` applied on top. Used to override a node's
    /// settings for one gate.
    pub fn overlaid(&self, over: &Config) -> Config {
        let mut merged = self.clone();
        merged.values.extend(over.values.iter().map(|(k, v)| (*k, v.clone())));
        merged
    }

    /// Returns the value of a [`SettingType::Number`] setting.
    ///
    /// # Errors
    /// [`Status::UnknownOption`], or [`Status::InvalidArgument`] if the value is not a number.
    pub fn number(&self, name: &str) -> Result<u64> {
        let text = self.get(name)?;
        text.parse()
            .map_err(|_| Error::invalid(name, format_args!("{text:?} is not a whole number")))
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
        || {
            Error::new(
                Status::UnknownOption,
                format!("no setting is called {:?}", name.escape_debug().to_string()),
            )
        },
    )
}

fn check(setting: &Setting, value: &str) -> Result<()> {
    match setting.form {
        SettingType::Text(_) if value.contains('\0') => {
            Err(Error::invalid(setting.name, "holds a NUL byte"))
        }
        // An empty string often comes from an unset variable in the host, and would silently
        // disable persistence or TLS. `gate.*` settings allow it, to override the node's value.
        SettingType::Text(_)
            if value.is_empty()
                && setting.default.is_empty()
                && !setting.name.starts_with("gate.") =>
        {
            Err(Error::invalid(setting.name, "is empty; leave the setting out for its default"))
        }
        SettingType::Text(_) => Ok(()),
        SettingType::NodeId => NodeId::new(value).map(|_| ()),
        SettingType::Number(low, high) => match value.parse::<u64>() {
            Ok(n) if (low..=high).contains(&n) => Ok(()),
            Ok(n) => {
                Err(Error::invalid(setting.name, format_args!("{n} is not in {low}..={high}")))
            }
            Err(_) => {
                Err(Error::invalid(setting.name, format_args!("{value:?} is not a whole number")))
            }
        },
        SettingType::Choice(words) if words.contains(&value) => Ok(()),
        SettingType::Choice(words) => Err(Error::invalid(
            setting.name,
            format_args!("{value:?} is none of {}", words.join(", ")),
        )),
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn the_table_is_sorted_and_its_defaults_are_accepted() {
        assert!(SETTINGS.is_sorted_by(|a, b| a.name < b.name));
        for s in SETTINGS {
            assert!(s.default.is_empty() || check(s, s.default).is_ok(), "{}", s.name);
        }
    }

    #[test]
    fn a_refused_value_leaves_the_old_one() {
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
    fn a_text_is_left_out_and_not_set_to_nothing() {
        let mut c = Config::new();
        for name in ["data_dir", "connect", "peers", "tls_ca", "node_id"] {
            assert_eq!(c.set(name, "").unwrap_err().status(), Status::InvalidArgument, "{name}");
            assert_eq!(c.get(name).unwrap(), "", "{name}");
        }
        c.set("gate.watchdog", "").unwrap();
    }

    #[test]
    fn load_is_all_or_nothing_and_names_the_line() {
        let mut c = Config::new();
        c.load("# a node\nnode_id = a1\n\n gate.mode=log-only ").unwrap();
        assert_eq!((c.get("node_id").unwrap(), c.get("gate.mode").unwrap()), ("a1", "log-only"));
        let e = c.load("node_id = b1\ngate.mode = blok").unwrap_err();
        assert!(e.message().starts_with("line 2: gate.mode: "), "{e}");
        assert_eq!(c.get("node_id").unwrap(), "a1");
    }
}
