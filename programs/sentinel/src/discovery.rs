//! `SENTINEL`, `INFO` and `ROLE`. Field names are Sentinel's, and all values are strings.

use crate::address::Address;
use crate::resp::{Reply, arity_error, array, keyword, map, quoted, status, string};
use crate::topology::{Group, Instance, Topology, View};

/// The Redis version whose protocol is served. Clients select features by this number.
pub const REDIS_VERSION: &str = "7.2.0";
const SUBCOMMANDS: [&str; 7] =
    ["MASTERS", "MASTER", "GET-MASTER-ADDR-BY-NAME", "REPLICAS", "SLAVES", "SENTINELS", "CKQUORUM"];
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
                self.group(name)?;
                Ok(array(self.sentinels.iter().map(|address| {
                    let name = address.to_string();
                    map(common_fields(name.as_bytes(), address, &name, "sentinel"))
                })))
            }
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
                 tenure_version:{}\r\n",
                env!("CARGO_PKG_VERSION")
            ));
        }
        if is_wanted("SENTINEL") {
            let mut text = format!(
                "# Sentinel\r\ntenure_stale:{}\r\nsentinel_masters:{}\r\n",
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
        let mut fields = common_fields(name, &primary.address, &primary.node, flags);
        fields.extend([
            ("role-reported", string("master")),
            ("config-epoch", string(group.epoch.to_string())),
            ("num-slaves", string(group.replicas.len().to_string())),
            ("num-other-sentinels", string(self.sentinels.len().to_string())),
        ]);
        Some(map(fields))
    }
}

fn replica(replica: &Instance, group: &Group) -> Reply {
    let Instance { address, node, .. } = replica;
    let flags = if replica.is_down { "s_down,slave" } else { "slave" };
    let link = if replica.is_down || replica.is_link_down { "err" } else { "ok" };
    let primary = group.primary.as_ref().map(|primary| &primary.address);
    let mut fields = common_fields(address.to_string().as_bytes(), address, node, flags);
    fields.extend([
        ("role-reported", string("slave")),
        ("master-link-status", string(link)),
        ("master-host", string(primary.map_or("?", |primary| &primary.host))),
        ("master-port", string(primary.map_or(0, |primary| primary.port).to_string())),
    ]);
    map(fields)
}

fn common_fields(
    name: &[u8],
    address: &Address,
    id: &str,
    flags: &str,
) -> Vec<(&'static str, Reply)> {
    vec![
        ("name", string(name)),
        ("ip", string(&address.host)),
        ("port", string(address.port.to_string())),
        ("runid", string(id)),
        ("flags", string(flags)),
    ]
}
