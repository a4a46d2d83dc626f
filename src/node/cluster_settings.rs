//! Parses and validates the settings of cluster members and clients.

use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use super::Env;
use crate::base::permissions::Protection;
use crate::base::text::excerpt;
use crate::base::user_file::UserFile;
use crate::base::{Clock, Config, Error, NodeId, Result, SystemRng};
use crate::client;
use crate::consensus::{ElectionTiming, MEMBERS_MAX, NodeAddresses};
use crate::engine::MemberOptions;
use crate::ledger::{AclTable, check_count};
use crate::net::{
    self, Party, Secret, Tcp, TcpOptions, Tls, TlsFiles, TlsOwner, TransportSecurity,
};

/// The longest name in the DNS, in bytes.
const HOST_MAX: usize = 255;

/// Returns whether these settings make the node a member of a cluster.
pub(super) fn is_member(config: &Config) -> Result<bool> {
    Ok(!config.get("listen")?.is_empty()
        || !config.get("peers")?.is_empty()
        || !config.get("seeds")?.is_empty())
}

/// Splits an address into host and port.
pub(super) fn split_address<'a>(setting: &str, address: &'a str) -> Result<(&'a str, u16)> {
    let invalid = |problem: &str| {
        Error::invalid(
            setting,
            format_args!("{:?}: {problem}", excerpt(address).escape_default().to_string()),
        )
    };
    if address.contains("://") {
        return Err(invalid("expected host:port, not a URL"));
    }
    let (host, port) = address.rsplit_once(':').ok_or_else(|| invalid("expected host:port"))?;
    let port =
        port.parse::<u16>().map_err(|_| invalid("the port must be a number from 0 to 65535"))?;
    let bare = host.strip_prefix('[').and_then(|h| h.strip_suffix(']')).unwrap_or(host);
    if bare.len() > HOST_MAX {
        return Err(invalid("the host name is too long"));
    }
    if bare.is_empty() || bare.chars().any(|c| c.is_whitespace() || c.is_control()) {
        return Err(invalid("the host is empty or contains whitespace"));
    }
    if bare.contains(':') && bare.len() == host.len() {
        return Err(invalid("an IPv6 address must be enclosed in brackets"));
    }
    Ok((bare, port))
}

/// Validates an address that other nodes connect to, and returns its host.
pub(super) fn validate_dial_address<'a>(setting: &str, address: &'a str) -> Result<&'a str> {
    let (host, port) = split_address(setting, address)?;
    if port == 0 {
        return Err(Error::invalid(setting, format_args!("{address}: cannot connect to port 0")));
    }
    if host.parse::<IpAddr>().is_ok_and(|ip| ip.is_unspecified()) {
        return Err(Error::invalid(
            setting,
            format_args!("{address}: cannot connect to a wildcard address"),
        ));
    }
    Ok(host)
}

fn is_loopback(host: &str) -> bool {
    host.eq_ignore_ascii_case("localhost")
        || host.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback())
}

/// Splits a setting that lists members.
fn split_list<'a>(config: &'a Config, setting: &str) -> Result<impl Iterator<Item = &'a str>> {
    let parts = config.get(setting)?.split(',').map(str::trim).filter(|part| !part.is_empty());
    check_count(setting, parts.clone().count(), MEMBERS_MAX)?;
    Ok(parts)
}

/// Parses the names and addresses of the initial members.
fn initial_members(config: &Config, node: &NodeId) -> Result<Vec<(String, String)>> {
    let mut members: Vec<(String, String)> = Vec::new();
    for peer in split_list(config, "peers")? {
        let (name, address) = peer.split_once('=').ok_or_else(|| {
            Error::invalid(
                "peers",
                format_args!(
                    "{:?}: expected name=host:port",
                    excerpt(peer).escape_default().to_string()
                ),
            )
        })?;
        let (name, address) = (name.trim(), address.trim());
        NodeId::new(name).map_err(|e| Error::invalid("peers", e.message()))?;
        validate_dial_address("peers", address)?;
        if members.iter().any(|(n, _)| n == name) {
            return Err(Error::invalid("peers", format_args!("{name} is listed twice")));
        }
        if let Some((other, _)) = members.iter().find(|(_, a)| a.eq_ignore_ascii_case(address)) {
            return Err(Error::invalid(
                "peers",
                format_args!("{other} and {name} have the same address {address}"),
            ));
        }
        members.push((name.to_owned(), address.to_owned()));
    }
    if !members.is_empty() && members.iter().all(|(name, _)| name != node.as_str()) {
        return Err(Error::invalid("peers", format_args!("must include this node ({node})")));
    }
    Ok(members)
}

fn seeds(config: &Config) -> Result<Vec<String>> {
    let own = [config.get("advertise")?, config.get("listen")?];
    let mut addresses: Vec<String> = Vec::new();
    for seed in split_list(config, "seeds")? {
        validate_dial_address("seeds", seed)?;
        // A node recognizes itself among the seeds by the spelling of its address.
        let seed = own.into_iter().find(|own| own.eq_ignore_ascii_case(seed)).unwrap_or(seed);
        if !addresses.iter().any(|s| s.eq_ignore_ascii_case(seed)) {
            addresses.push(seed.to_owned());
        }
    }
    Ok(addresses)
}

fn timing(config: &Config) -> Result<ElectionTiming> {
    let ms = |name| config.number(name).map(Duration::from_millis);
    let timing = ElectionTiming {
        heartbeat: ms("heartbeat_ms")?,
        election_min: ms("election_min_ms")?,
        election_max: ms("election_max_ms")?,
    };
    if timing.election_min <= timing.heartbeat {
        let (min, heartbeat_ms) = (timing.election_min.as_millis(), timing.heartbeat.as_millis());
        return Err(Error::invalid(
            "election_min_ms",
            format_args!("must be greater than heartbeat_ms ({heartbeat_ms}), but is {min}"),
        ));
    }
    if timing.election_max < timing.heartbeat * 3 {
        let (max, heartbeat_ms) = (timing.election_max.as_millis(), timing.heartbeat.as_millis());
        return Err(Error::invalid(
            "election_max_ms",
            format_args!("must be at least 3 times heartbeat_ms ({heartbeat_ms}), but is {max}"),
        ));
    }
    if timing.election_max <= timing.election_min {
        let (max, min) = (timing.election_max.as_millis(), timing.election_min.as_millis());
        return Err(Error::invalid(
            "election_max_ms",
            format_args!("must be greater than election_min_ms ({min}), but is {max}"),
        ));
    }
    let ttl = ms("session_ttl_ms")?;
    if ttl < timing.election_max * 4 {
        let (ttl, max) = (ttl.as_millis(), timing.election_max.as_millis());
        let message = format_args!(
            "must be at least four times election_max_ms ({max}), but is {ttl}; sessions could \
             expire during a leader election"
        );
        return Err(Error::invalid("session_ttl_ms", message));
    }
    Ok(timing)
}

fn security(config: &Config, party: &Party, clock: &Arc<dyn Clock>) -> Result<TransportSecurity> {
    let files = [config.get("tls_ca")?, config.get("tls_cert")?, config.get("tls_key")?];
    let insecure = config.flag("insecure")?;
    if files.iter().all(|f| f.is_empty()) {
        return Ok(if insecure {
            TransportSecurity::Insecure
        } else {
            TransportSecurity::Loopback
        });
    }
    for (name, file) in ["tls_ca", "tls_cert", "tls_key"].iter().zip(files) {
        if file.is_empty() {
            return Err(Error::invalid(
                name,
                "is missing: TLS requires tls_ca, tls_cert and tls_key",
            ));
        }
    }
    if insecure {
        return Err(Error::invalid("insecure", "cannot be combined with the TLS settings"));
    }
    if !config.get("secret_file")?.is_empty() {
        return Err(Error::invalid(
            "secret_file",
            "cannot be combined with TLS, which authenticates by certificate",
        ));
    }
    let [ca, certificate, key] = files.map(PathBuf::from);
    let revoked = Some(config.get("tls_revoked")?).filter(|f| !f.is_empty()).map(PathBuf::from);
    let owner = TlsOwner {
        cluster: config.get("cluster_id")?.to_owned(),
        party: party.clone(),
        listens: matches!(party, Party::Node(_)) || !config.get("failsafe_listen")?.is_empty(),
    };
    let tls = Tls::open(TlsFiles { ca, certificate, key, revoked }, owner, clock.clone())?;
    Ok(TransportSecurity::Tls(Arc::new(tls)))
}

/// Reads the shared secret, which authenticates unencrypted connections so that other users of the
/// machine cannot connect.
fn secret(config: &Config) -> Result<Option<Arc<Secret>>> {
    let file = config.get("secret_file")?;
    if file.is_empty() {
        return Ok(None);
    }
    Secret::read(Path::new(file)).map(|secret| Some(Arc::new(secret)))
}

/// Reads the fallback client ACL, which applies while no ACL is stored in the ledger.
fn read_acl_file(config: &Config) -> Result<Arc<AclTable>> {
    let file = config.get("acl_file")?;
    if file.is_empty() {
        return Ok(Arc::default());
    }
    let text = UserFile::open(Path::new(file), Protection::Integrity)
        .and_then(|file| file.text())
        .map_err(|e| Error::invalid("acl_file", e.message()))?;
    let table = AclTable::parse(&text)
        .map_err(|e| Error::new(e.status(), format!("{} ({file})", e.message())))?;
    if table.allows_all() {
        let reason = format_args!(
            "{file} contains no ACL entries that grant a permission, and would restrict nobody; \
             add a line CLIENT PREFIX PERMISSION..."
        );
        return Err(Error::invalid("acl_file", reason));
    }
    Ok(Arc::new(table))
}

/// Returns the listen and advertise addresses of the separate client listener, or empty strings if
/// there is none.
fn client_listener(config: &Config, security: &TransportSecurity) -> Result<(String, String)> {
    let (listen, advertise) = (config.get("listen_clients")?, config.get("advertise_clients")?);
    if listen.is_empty() {
        if !advertise.is_empty() {
            return Err(Error::invalid("advertise_clients", "requires listen_clients"));
        }
        return Ok(Default::default());
    }
    let (host, _) = split_address("listen_clients", listen)?;
    if !advertise.is_empty() {
        validate_dial_address("advertise_clients", advertise)?;
    } else if host.parse::<IpAddr>().is_ok_and(|ip| ip.is_unspecified()) {
        return Err(Error::invalid(
            "advertise_clients",
            format_args!("is required, because {listen} is a wildcard address"),
        ));
    }
    if matches!(security, TransportSecurity::Loopback) {
        require_loopback("listen_clients", [listen])?;
    }
    Ok((listen.to_owned(), advertise.to_owned()))
}

/// Rejects non-loopback addresses. Plaintext connections may leave the machine only with the unsafe
/// option `insecure = true`.
fn require_loopback<'a>(setting: &str, addresses: impl IntoIterator<Item = &'a str>) -> Result<()> {
    for address in addresses {
        let (host, _) = split_address(setting, address)?;
        if !is_loopback(host) {
            let message = format_args!(
                "{address} is not a loopback address; set tls_ca, tls_cert and tls_key, or set \
                 insecure = true"
            );
            return Err(Error::invalid(setting, message));
        }
    }
    Ok(())
}

pub(super) fn options(
    config: &Config,
    configured_id: Option<&NodeId>,
    clock: &Arc<dyn Clock>,
) -> Result<(MemberOptions, ElectionTiming)> {
    let listen = config.get("listen")?;
    if listen.is_empty() {
        let setting = if config.get("peers")?.is_empty() { "seeds" } else { "peers" };
        return Err(Error::invalid("listen", format_args!("is required when {setting} is set")));
    }
    let (listen_host, listen_port) = split_address("listen", listen)?;
    let node = configured_id
        .ok_or_else(|| Error::invalid("node_id", "is required for a cluster member"))?;
    if config.get("data_dir")?.is_empty() {
        return Err(Error::invalid(
            "data_dir",
            "is required for a cluster member, which stores its log on disk",
        ));
    }
    let (initial_members, seeds) = (initial_members(config, node)?, seeds(config)?);
    let mut advertise = config.get("advertise")?.to_owned();
    match (initial_members.is_empty(), seeds.is_empty()) {
        (false, false) => {
            return Err(Error::invalid(
                "seeds",
                "cannot be combined with peers: a node either bootstraps a cluster or joins one",
            ));
        }
        (true, true) => {
            return Err(Error::invalid(
                "listen",
                "requires peers (to bootstrap a cluster) or seeds (to join one)",
            ));
        }
        _ => {}
    }
    if !config.get("join_token")?.is_empty() && seeds.is_empty() {
        return Err(Error::invalid("join_token", "requires seeds"));
    }
    let bootstrap_expect = config.number("bootstrap_expect")? as usize;
    if bootstrap_expect != 0 && seeds.is_empty() {
        return Err(Error::invalid("bootstrap_expect", "requires seeds"));
    }
    if !advertise.is_empty() {
        validate_dial_address("advertise", &advertise)?;
    }
    if let Some((_, own_address)) = initial_members.iter().find(|(name, _)| name == node.as_str()) {
        if !advertise.is_empty() && !advertise.eq_ignore_ascii_case(own_address) {
            return Err(Error::invalid(
                "advertise",
                format_args!(
                    "{advertise} differs from this node's address in peers, {own_address}"
                ),
            ));
        }
        if listen_port == 0 {
            return Err(Error::invalid(
                "listen",
                format_args!(
                    "{listen}: the port must not be 0, because other members connect to \
                     {own_address}"
                ),
            ));
        }
        advertise.clone_from(own_address);
    } else if advertise.is_empty()
        && listen_host.parse::<IpAddr>().is_ok_and(|ip| ip.is_unspecified())
    {
        return Err(Error::invalid(
            "advertise",
            format_args!("is required, because {listen} is a wildcard address"),
        ));
    }
    let timing = timing(config)?;
    let security = security(config, &Party::node(node), clock)?;
    if matches!(security, TransportSecurity::Loopback) {
        require_loopback("listen", [listen])?;
        require_loopback("peers", initial_members.iter().map(|(_, a)| a.as_str()))?;
        require_loopback("seeds", seeds.iter().map(String::as_str))?;
        require_loopback("advertise", Some(advertise.as_str()).filter(|a| !a.is_empty()))?;
    }
    let (listen_clients, advertise_clients) = client_listener(config, &security)?;
    let client_bytes = usize::try_from(config.number("net_bytes")?).unwrap_or(usize::MAX);
    let tokens_required = match config.get("join_tokens")? {
        "auto" => !matches!(security, TransportSecurity::Loopback),
        choice => choice == "required",
    };
    let join_token = Some(config.get("join_token")?).filter(|t| !t.is_empty()).map(str::to_owned);
    let options = MemberOptions {
        addresses: NodeAddresses { listen: listen.to_owned(), listen_clients, advertise_clients },
        advertise,
        initial_members,
        seeds,
        bootstrap_expect,
        join_token,
        tokens_required,
        security,
        net: net::NetSettings {
            client_bytes,
            max_connections: config.number("max_connections")? as usize,
            secret: secret(config)?,
            breaker: net::BreakerSettings::read(config)?,
            ..net::NetSettings::default()
        },
        acl: read_acl_file(config)?,
    };
    Ok((options, timing))
}

pub(super) fn client(
    config: &Config,
    name: &NodeId,
    env: &mut Env,
) -> Result<client::ClusterLinkOptions> {
    for other in [
        "advertise",
        "data_dir",
        "join_token",
        "listen",
        "listen_clients",
        "peers",
        "acl_file",
        "seeds",
    ] {
        if !config.get(other)?.is_empty() {
            return Err(Error::invalid(
                other,
                "cannot be combined with connect: a process is either a member or a client",
            ));
        }
    }
    let mut addresses: Vec<String> = Vec::new();
    for address in split_list(config, "connect")? {
        validate_dial_address("connect", address)?;
        if !addresses.iter().any(|a| a.eq_ignore_ascii_case(address)) {
            addresses.push(address.to_owned());
        }
    }
    if addresses.is_empty() {
        return Err(Error::invalid("connect", "contains no address"));
    }
    let party = Party::Client(name.as_str().to_owned());
    let security = security(config, &party, &env.clock)?;
    if matches!(security, TransportSecurity::Loopback) {
        require_loopback("connect", addresses.iter().map(String::as_str))?;
    }
    Ok(client::ClusterLinkOptions {
        cluster: config.get("cluster_id")?.to_owned(),
        name: name.as_str().to_owned(),
        instance_id: env.rng.secret()? | 1,
        addresses,
        transport: Arc::new(Tcp(TcpOptions::default())),
        security,
        secret: secret(config)?,
        breaker: net::BreakerSettings::read(config)?,
        rng: Box::new(SystemRng::new()?),
        timeout: Duration::from_millis(config.number("request_timeout_ms")?),
    })
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use crate::base::{Status, SystemClock};

    fn validation_error(settings: &[(&str, &str)]) -> Error {
        let mut config = Config::new();
        let last: std::collections::BTreeMap<_, _> = settings.iter().copied().collect();
        for (name, value) in last.into_iter().filter(|(_, value)| !value.is_empty()) {
            config.set(name, value).unwrap();
        }
        let configured_id = match config.get("node_id").unwrap() {
            "" => None,
            id => Some(NodeId::new(id).unwrap()),
        };
        let clock: Arc<dyn Clock> = Arc::new(SystemClock);
        options(&config, configured_id.as_ref(), &clock).map(drop).unwrap_err()
    }

    #[test]
    fn conflicting_settings_are_named_in_error() {
        const VALID: [(&str, &str); 4] = [
            ("node_id", "a"),
            ("data_dir", "/nowhere"),
            ("listen", "127.0.0.1:7001"),
            ("peers", "a=127.0.0.1:7001,b=127.0.0.1:7002"),
        ];
        let cases: &[(&str, &[(&str, &str)])] = &[
            ("listen: ", &[("listen", "")]),
            ("listen: ", &[("peers", "")]),
            ("listen: ", &[("listen", "127.0.0.1")]),
            ("listen: ", &[("listen", "127.0.0.1:99999")]),
            ("listen: ", &[("listen", "127.0.0.1:0")]),
            ("listen: ", &[("listen", "0.0.0.0:7001")]),
            ("listen: ", &[("listen", "::1:7001")]),
            ("node_id: ", &[("node_id", "")]),
            ("data_dir: ", &[("data_dir", "")]),
            ("peers: ", &[("node_id", "c")]),
            ("peers: ", &[("peers", "a=127.0.0.1:7001,a=127.0.0.1:7002")]),
            ("peers: ", &[("peers", "a=127.0.0.1:7001,b=127.0.0.1:7001")]),
            ("peers: ", &[("peers", "a=127.0.0.1:7001,b")]),
            ("peers: ", &[("peers", "a=127.0.0.1:7001,b=10.0.0.1:7001")]),
            ("peers: ", &[("peers", "a=127.0.0.1:7001,b=127.0.0.1:0")]),
            ("peers: ", &[("peers", "a=127.0.0.1:7001,b=0.0.0.0:7002")]),
            ("seeds: ", &[("seeds", "127.0.0.1:7002")]),
            ("seeds: ", &[("peers", ""), ("seeds", "elsewhere:7002")]),
            ("advertise: ", &[("advertise", "127.0.0.1:7009")]),
            (
                "advertise: ",
                &[
                    ("peers", ""),
                    ("seeds", "127.0.0.1:7002"),
                    ("insecure", "true"),
                    ("listen", "0.0.0.0:7001"),
                ],
            ),
            ("join_token: ", &[("join_token", "x")]),
            ("bootstrap_expect: ", &[("bootstrap_expect", "3")]),
            ("advertise_clients: ", &[("advertise_clients", "127.0.0.1:7003")]),
            ("advertise_clients: ", &[("listen_clients", "0.0.0.0:7003")]),
            ("listen_clients: ", &[("listen_clients", "10.0.0.1:7003")]),
            (
                "secret_file: ",
                &[("tls_cert", "/c"), ("tls_ca", "/a"), ("tls_key", "/k"), ("secret_file", "/s")],
            ),
            ("election_min_ms: ", &[("heartbeat_ms", "120")]),
            ("election_max_ms: ", &[("heartbeat_ms", "87")]),
            ("election_max_ms: ", &[("election_min_ms", "260")]),
            ("session_ttl_ms: ", &[("session_ttl_ms", "1039")]),
            ("tls_key: ", &[("tls_cert", "/c"), ("tls_ca", "/a")]),
            (
                "insecure: ",
                &[("tls_cert", "/c"), ("tls_ca", "/a"), ("tls_key", "/k"), ("insecure", "true")],
            ),
        ];
        for (prefix, overrides) in cases {
            let mut settings = VALID.to_vec();
            settings.extend_from_slice(overrides);
            let error = validation_error(&settings);
            assert_eq!(error.status(), Status::InvalidArgument, "{overrides:?}: {error}");
            assert!(error.message().starts_with(prefix), "{overrides:?}: {error}");
        }
    }
}
