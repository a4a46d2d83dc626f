//! `SENTINEL`, `INFO` and `ROLE`. Field names are Sentinel's, and all values are strings.

use std::time::Instant;

use crate::address::Address;
use crate::resp::{Reply, arity_error, array, keyword, map, quoted, status, string};
use crate::topology::{Group, Instance, Topology, View};

/// The Redis version whose protocol is served. Clients select features by this number.
pub const REDIS_VERSION: &str = "7.2.0";
const SUBCOMMANDS: [&str; 8] = [
    "MASTERS",
    "MASTER",
    "GET-MASTER-ADDR-BY-NAME",
    "REPLICAS",
    "SLAVES",
    "SENTINELS",
    "CKQUORUM",
    "MYID",
];
/// Redis prefers the lowest priority and Tenure the highest, so one is this number divided by the
/// other, as in the module.
const PRIORITY_PRODUCT: u32 = 10_000;
/// After `LOADING`, redis-py asks its next Sentinel. After `ERR`, it would give up.
const UNCONFIRMED: &str =
    "LOADING this member reaches neither a quorum nor the primary; ask another Sentinel";

/// Translates the names that Valkey has given to some subcommands.
fn redis_name(subcommand: &str) -> &str {
    match subcommand {
        "PRIMARY" => "MASTER",
        "PRIMARIES" => "MASTERS",
        "GET-PRIMARY-ADDR-BY-NAME" => "GET-MASTER-ADDR-BY-NAME",
        other => other,
    }
}

/// The source of the replies.
#[derive(Clone, Copy)]
pub struct Discovery<'a> {
    pub view: &'a View,
    /// The other members that serve discovery.
    pub sentinels: &'a [Address],
    /// This member's node ID.
    pub node: &'a str,
}

impl Discovery<'_> {
    pub fn sentinel(&self, subcommand: &[u8], arguments: &[Vec<u8>]) -> Result<Reply, String> {
        let read_only = |command: &str| {
            Err(format!("ERR this Sentinel is read-only; use `tenure {command}` instead"))
        };
        match (redis_name(&keyword(subcommand)), arguments) {
            ("MASTERS", []) => {
                let groups = self.topology()?.iter();
                Ok(array(groups.filter_map(|(name, group)| self.primary(name.as_bytes(), group))))
            }
            ("MASTER", [name]) => self.primary(name, self.group(name)?).ok_or_else(|| {
                format!(
                    "ERR group {} has no primary with a HOST:PORT address; see `tenure group \
                     status`",
                    quoted(name)
                )
            }),
            ("GET-MASTER-ADDR-BY-NAME", [name]) => {
                let primary = self.find(name)?.and_then(|group| group.primary.as_ref());
                if self.view.outage.is_some() && primary.is_none_or(|primary| primary.is_down) {
                    return Err(UNCONFIRMED.to_owned());
                }
                Ok(primary.map_or(Reply::Null, |Instance { address, .. }| {
                    array([string(&address.host), string(address.port.to_string())])
                }))
            }
            ("REPLICAS" | "SLAVES", [name]) => {
                let group = self.group(name)?;
                Ok(array(group.replicas.iter().map(|instance| replica(instance, group))))
            }
            ("SENTINELS", [name]) => {
                let group = self.group(name)?;
                Ok(array(self.sentinels.iter().map(|address| sentinel(address, group))))
            }
            ("MYID", []) => Ok(string(self.node)),
            ("CKQUORUM", [name]) => match &self.view.outage {
                Some(cause) => Err(format!("NOQUORUM no failover is possible: {cause}")),
                None => self
                    .group(name)
                    .map(|_| status("OK Quorum and failover authorization can be reached")),
            },
            (known, _) if SUBCOMMANDS.contains(&known) => {
                Err(arity_error(&format!("sentinel|{known}")))
            }
            ("FAILOVER", _) => read_only("group switchover"),
            ("MONITOR", _) => read_only("group create"),
            ("REMOVE", _) => read_only("group drop"),
            ("SET" | "CONFIG", _) => read_only("group alter"),
            _ => Err(format!(
                "ERR unknown subcommand {}; this Sentinel is read-only, and supports {}",
                quoted(subcommand),
                SUBCOMMANDS.join(", ")
            )),
        }
    }

    /// Fails if this member can name no primary, although another member may.
    pub fn check_usable(&self) -> Result<(), String> {
        if self.view.outage.is_some() && self.primaries().all(|(.., primary)| primary.is_down) {
            return Err(UNCONFIRMED.to_owned());
        }
        Ok(())
    }

    pub fn role(&self) -> Reply {
        array([string("sentinel"), array(self.primaries().map(|(name, ..)| string(name)))])
    }

    pub fn info(&self, sections: &[Vec<u8>]) -> Reply {
        let is_wanted = |section| {
            let names = [section, "ALL", "DEFAULT", "EVERYTHING"];
            sections.is_empty() || sections.iter().any(|word| names.contains(&&*keyword(word)))
        };
        let mut parts = Vec::new();
        if is_wanted("SERVER") {
            parts.push(format!(
                "# Server\r\nredis_version:{REDIS_VERSION}\r\nredis_mode:sentinel\r\n\
                 run_id:{}\r\ntenure_version:{}\r\n",
                self.node,
                env!("CARGO_PKG_VERSION")
            ));
        }
        if is_wanted("SENTINEL") {
            let mut text = format!(
                "# Sentinel\r\ntenure_stale:{}\r\nsentinel_masters:{}\r\nsentinel_tilt:0\r\n\
                 sentinel_tilt_since_seconds:-1\r\nsentinel_running_scripts:0\r\n\
                 sentinel_scripts_queue_length:0\r\nsentinel_simulate_failure_flags:0\r\n",
                u8::from(self.view.outage.is_some()),
                self.primaries().count()
            );
            for (index, (name, group, primary)) in self.primaries().enumerate() {
                text += &format!(
                    "master{index}:name={name},status={},address={},slaves={},sentinels={}\r\n",
                    if primary.is_down { "odown" } else { "ok" },
                    primary.address,
                    group.replicas.len(),
                    self.sentinels.len() + 1
                );
            }
            parts.push(text);
        }
        string(parts.join("\r\n"))
    }

    fn primaries(&self) -> impl Iterator<Item = (&String, &Group, &Instance)> {
        let groups = self.view.topology.iter().flatten();
        groups.filter_map(|(name, group)| Some((name, group, group.primary.as_ref()?)))
    }

    fn topology(&self) -> Result<&Topology, String> {
        self.view.topology.as_ref().ok_or_else(|| UNCONFIRMED.to_owned())
    }

    fn find(&self, name: &[u8]) -> Result<Option<&Group>, String> {
        let topology = self.topology()?;
        Ok(str::from_utf8(name).ok().and_then(|name| topology.get(name)))
    }

    fn group(&self, name: &[u8]) -> Result<&Group, String> {
        // Clients compare this text.
        self.find(name)?.ok_or_else(|| "ERR No such master with that name".to_owned())
    }

    fn primary(&self, name: &[u8], group: &Group) -> Option<Reply> {
        let primary = group.primary.as_ref()?;
        let flags = if primary.is_down { "s_down,o_down,master" } else { "master" };
        let mut fields = server_fields(name, primary, group, flags, "master");
        let sentinels = self.sentinels.len() + 1;
        fields.extend(primary.since.down.map(|since| ("o-down-time", elapsed_ms(Some(since)))));
        fields.extend([
            ("config-epoch", number(group.epoch)),
            ("num-slaves", number(group.replicas.len())),
            ("num-other-sentinels", number(self.sentinels.len())),
            ("quorum", number(sentinels / 2 + 1)),
            ("failover-timeout", number(group.switchover_timeout.as_millis())),
            // All replicas follow a new primary at once.
            ("parallel-syncs", number(group.replicas.len().max(1))),
        ]);
        Some(map(fields))
    }
}

type Fields = Vec<(&'static str, Reply)>;

fn replica(replica: &Instance, group: &Group) -> Reply {
    let flags = if replica.is_down { "s_down,slave" } else { "slave" };
    let primary = group.primary.as_ref().map(|primary| &primary.address);
    let priority = PRIORITY_PRODUCT.checked_div(replica.priority).map_or(0, |p| p.max(1));
    let name = replica.address.to_string();
    let mut fields = server_fields(name.as_bytes(), replica, group, flags, "slave");
    fields.extend([
        ("master-link-down-time", elapsed_ms(replica.since.link_down)),
        ("master-link-status", string(if replica.has_link() { "ok" } else { "err" })),
        ("master-host", string(primary.map_or("?", |primary| &primary.host))),
        ("master-port", number(primary.map_or(0, |primary| primary.port))),
        ("slave-priority", number(priority)),
        ("slave-repl-offset", number(replica.offset)),
        ("replica-announced", number(1)),
    ]);
    map(fields)
}

fn sentinel(address: &Address, group: &Group) -> Reply {
    let name = address.to_string();
    let instance = Instance::at(&name, address.clone());
    let mut fields = common_fields(name.as_bytes(), &instance, group, "sentinel");
    fields.extend([
        ("last-hello-message", number(0)),
        ("voted-leader", string("?")),
        ("voted-leader-epoch", number(0)),
    ]);
    map(fields)
}

fn server_fields(name: &[u8], server: &Instance, group: &Group, flags: &str, role: &str) -> Fields {
    let mut fields = common_fields(name, server, group, flags);
    fields.extend([
        ("info-refresh", elapsed_ms(server.since.down)),
        ("role-reported", string(role)),
        ("role-reported-time", elapsed_ms(server.since.role)),
    ]);
    fields
}

/// A member sends no pings, so it counts a server as answering them for as long as that is up.
fn common_fields(name: &[u8], instance: &Instance, group: &Group, flags: &str) -> Fields {
    let down_ms = || elapsed_ms(instance.since.down);
    let mut fields = vec![
        ("name", string(name)),
        ("ip", string(&instance.address.host)),
        ("port", number(instance.address.port)),
        ("runid", string(&instance.node)),
        ("flags", string(flags)),
        ("link-pending-commands", number(0)),
        ("link-refcount", number(1)),
        ("last-ping-sent", down_ms()),
        ("last-ok-ping-reply", down_ms()),
        ("last-ping-reply", down_ms()),
        ("down-after-milliseconds", number(group.lease_ttl.as_millis())),
    ];
    // rueidis looks for this field, and not for the flag.
    fields.extend(instance.is_down.then(|| ("s-down-time", down_ms())));
    fields
}

fn number(value: impl ToString) -> Reply {
    string(value.to_string())
}

fn elapsed_ms(since: Option<Instant>) -> Reply {
    number(since.map_or(0, |since| since.elapsed().as_millis()))
}
