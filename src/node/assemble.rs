//! Selects and opens a node's engine according to its settings.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use super::Env;
use crate::base::{Config, Error, NodeId, Result, SystemRng, process};
use crate::engine::lock_service::plug::LockService;
use crate::engine::{Engine, EventSink, LockServiceEngine, LockServiceEngineOptions, MemoryEngine};
use crate::ledger::Params;
use crate::store::{DataDir, DirectoryOwner, MarkerUse, create_files};

fn ledger_params(config: &Config) -> Result<Params> {
    let number_u32 = |name: &str| config.number(name).map(|n| u32::try_from(n).unwrap_or(u32::MAX));
    Ok(Params {
        max_locks: config.number("max_locks")?,
        max_sessions: config.number("max_sessions")?,
        max_waiters_per_key: number_u32("max_waiters_per_key")?,
        ..Params::default()
    })
}

/// Returns a name that tells an operator where a holder runs. The random part distinguishes the
/// clients of one process, and containers that share a host name and a PID.
fn client_name(env: &mut Env) -> String {
    let is_allowed = |c: &char| c.is_ascii_alphanumeric() || "-._".contains(*c);
    let host: String = process::host_name().chars().filter(is_allowed).take(44).collect();
    format!("{host}-{}-{:08x}", process::id(), env.rng.next_u64() as u32)
}

/// Opens the engine and returns it with the node ID. The ID is `configured_id` if that is set.
/// Otherwise the ID is read from the data directory or a client's certificate, or generated.
pub(super) fn engine(
    config: &Config,
    configured_id: Option<NodeId>,
    env: &mut Env,
    sink: Arc<dyn EventSink>,
) -> Result<(Engine, NodeId)> {
    if let Some(opened) =
        open_durable_or_cluster(config, configured_id.as_ref(), env, sink.clone())?
    {
        return Ok(opened);
    }
    let id = match configured_id {
        Some(id) => id,
        None => NodeId::new(&format!("node-{:016x}", env.rng.next_u64()))?,
    };
    Ok((Engine::Memory(open_memory(config, env, sink)?), id))
}

fn open_memory(config: &Config, env: &Env, sink: Arc<dyn EventSink>) -> Result<MemoryEngine> {
    Ok(MemoryEngine::new(ledger_params(config)?, env.clock.clone(), sink))
}

/// Opens a durable or cluster engine. Returns `None` if the settings select neither.
#[cfg(feature = "cluster")]
fn open_durable_or_cluster(
    config: &Config,
    configured_id: Option<&NodeId>,
    env: &mut Env,
    sink: Arc<dyn EventSink>,
) -> Result<Option<(Engine, NodeId)>> {
    use super::cluster_settings;
    use crate::consensus::ElectionTiming;
    use crate::engine::{ClientEngine, RaftEngine, RaftOptions};

    if !config.get("connect")?.is_empty() {
        let id = match (configured_id, config.get("tls_cert")?) {
            (Some(id), _) => id.clone(),
            (None, "") => NodeId::new(&client_name(env))?,
            (None, path) => crate::net::certified_name(Path::new(path))?,
        };
        let options = cluster_settings::client(config, &id, env)?;
        return Ok(Some((Engine::boxed(ClientEngine::open(options, sink)?), id)));
    }
    let is_member = cluster_settings::is_member(config)?;
    for name in ["advertise", "join_token", "tls_ca", "tls_cert", "tls_key"] {
        if !is_member && !config.get(name)?.is_empty() {
            return Err(Error::invalid(name, "requires the listen setting"));
        }
    }
    if is_member || !config.get("data_dir")?.is_empty() {
        // Validate first, so that invalid settings do not create a directory.
        let member =
            is_member.then(|| cluster_settings::options(config, configured_id, &env.clock));
        let (member, timing) = match member.transpose()? {
            Some((member, timing)) => (Some(member), timing),
            None => (None, ElectionTiming::default()),
        };
        let first_token = config.number("first_token")?;
        let marker = member.as_ref().map_or(MarkerUse::Standalone, |member| MarkerUse::Member {
            first_token,
            can_join: member.initial_members.len() > 1 || !member.seeds.is_empty(),
        });
        let (dir, id) = data_dir(config, configured_id, marker, env)?;
        let options = RaftOptions {
            cluster: config.get("cluster_id")?.to_owned(),
            node: id.clone(),
            member,
            previous_last_token: first_token,
            is_temporary: config.is_temporary(),
            params: ledger_params(config)?,
            timing,
            timeout: Duration::from_millis(config.number("request_timeout_ms")?),
            segment_bytes: config.number("wal_segment_bytes")?,
            snapshot_bytes: config.number("snapshot_bytes")?,
        };
        let engine = RaftEngine::open(dir, options, env.clock.clone(), sink)?;
        return Ok(Some((Engine::boxed(engine), id)));
    }
    Ok(None)
}

#[cfg(not(feature = "cluster"))]
fn open_durable_or_cluster(
    config: &Config,
    configured_id: Option<&NodeId>,
    env: &mut Env,
    sink: Arc<dyn EventSink>,
) -> Result<Option<(Engine, NodeId)>> {
    // This build has no cluster support. Reject the cluster settings, because ignoring them would
    // silently give the host weaker guarantees than it configured.
    for name in ["connect", "listen", "peers", "seeds", "gossip_listen", "failsafe_listen"] {
        if !config.get(name)?.is_empty() {
            return Err(Error::not_in_minimal_build(format_args!("use the setting {name}")));
        }
    }
    if config.get("data_dir")?.is_empty() {
        return Ok(None);
    }
    let (dir, id) = data_dir(config, configured_id, MarkerUse::Standalone, env)?;
    let engine = crate::engine::EpochsOnlyEngine::open(dir, open_memory(config, env, sink)?)?;
    Ok(Some((Engine::boxed(engine), id)))
}

/// Opens or creates the data directory, and returns it with the node ID stored in it.
fn data_dir(
    config: &Config,
    configured_id: Option<&NodeId>,
    marker: MarkerUse,
    env: &mut Env,
) -> Result<(DataDir, NodeId)> {
    let owner = DirectoryOwner {
        cluster_id: config.get("cluster_id")?,
        node_id: configured_id,
        create: config.flag("data_dir_create")?,
        marker,
    };
    let (path, segment_bytes) = (config.get("data_dir")?, config.number("wal_segment_bytes")?);
    // The minimal build keeps only epochs in the directory, and never reads its ledger.
    #[cfg(not(feature = "cluster"))]
    let open = DataDir::open;
    #[cfg(feature = "cluster")]
    let open = crate::engine::open_data_dir;
    let dir = open(Path::new(path), &owner, &mut *env.rng, &mut |disk, disk_id| {
        create_files(disk, disk_id, segment_bytes)
    })?;
    let id = NodeId::new(&dir.identity().node_id)?;
    Ok((dir, id))
}

/// Connects to the configured lock service, if any.
pub(super) fn configured_service(
    config: &Config,
    env: &mut Env,
) -> Result<Option<Arc<dyn LockService>>> {
    if config.get("etcd")?.is_empty() {
        for name in ["etcd_user", "etcd_password_file"] {
            if !config.get(name)?.is_empty() {
                return Err(Error::invalid(name, "requires the etcd setting"));
            }
        }
        return Ok(None);
    }
    let id = match config.get("node_id")? {
        "" => client_name(env),
        id => id.to_owned(),
    };
    connect_etcd(config, &id).map(Some)
}

#[cfg(feature = "cluster")]
fn connect_etcd(config: &Config, id: &str) -> Result<Arc<dyn LockService>> {
    Ok(Arc::new(crate::engine::lock_service::plug::Etcd::connect(config, id)?))
}

#[cfg(not(feature = "cluster"))]
fn connect_etcd(_config: &Config, _id: &str) -> Result<Arc<dyn LockService>> {
    Err(Error::not_in_minimal_build("connect to etcd"))
}

/// Opens an engine backed by a lock service, and returns it with the node ID from that service.
pub(super) fn open_on_lock_service(
    service: Arc<dyn LockService>,
    config: &Config,
    configured_id: Option<NodeId>,
    env: &Env,
    sink: Arc<dyn EventSink>,
) -> Result<(Engine, NodeId)> {
    for name in ["data_dir", "listen"] {
        if !config.get(name)?.is_empty() {
            return Err(Error::invalid(
                name,
                "cannot be combined with a lock service, which stores the locks itself",
            ));
        }
    }
    let duration = |name: &str| config.number(name).map(Duration::from_millis);
    let options = LockServiceEngineOptions {
        params: ledger_params(config)?,
        timeout: duration("request_timeout_ms")?,
        poll_interval: duration("service_poll_ms")?,
    };
    let engine = LockServiceEngine::open(
        service,
        options,
        env.clock.clone(),
        Box::new(SystemRng::new()?),
        sink,
    )?;
    let id = engine.node().clone();
    match configured_id {
        Some(configured_id) if configured_id != id => Err(Error::invalid(
            "node_id",
            format_args!("differs from the lock service's node ID, {id}"),
        )),
        _ => Ok((Engine::boxed(engine), id)),
    }
}
