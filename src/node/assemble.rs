//! Opens a node's engine, as the settings ask for.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use super::Env;
use super::member;
use crate::base::{Config, Error, NodeId, Result, SystemRng};
use crate::engine::{
    ClientEngine, DurableEngine, DurableOptions, Engine, EventSink, MemoryEngine, PluggedEngine,
    PluggedOptions, RaftEngine,
};
use crate::ledger::Params;
use crate::plug::LockService;
use crate::store::DirectoryOwner;

/// Reads the ledger's parameters from the settings.
fn params(config: &Config) -> Result<Params> {
    let small = |name: &str| config.number(name).map(|n| u32::try_from(n).unwrap_or(u32::MAX));
    Ok(Params {
        max_locks: config.number("max_locks")?,
        max_sessions: config.number("max_sessions")?,
        max_waiters_per_key: small("max_waiters_per_key")?,
        ..Params::default()
    })
}

/// Opens the engine, and returns it with the node's id: `named`, the id in the data directory,
/// or a generated one.
pub(super) fn engine(
    config: &Config,
    named: Option<NodeId>,
    env: &mut Env,
    sink: Arc<dyn EventSink>,
) -> Result<(Engine, NodeId)> {
    if !config.get("connect")?.is_empty() {
        let id = match named {
            Some(id) => id,
            None => NodeId::new(&format!("client-{:016x}", env.rng.next_u64()))?,
        };
        let options = member::client(config, &id, env)?;
        return Ok((Engine::Client(ClientEngine::open(options, sink)?), id));
    }
    if member::is_member(config)? {
        let options = member::options(config, named.as_ref(), params(config)?, &env.clock)?;
        let id = options.node.clone();
        return Ok((Engine::Raft(RaftEngine::open(options, env.clock.clone(), sink)?), id));
    }
    for lonely in ["advertise", "join_token", "tls_ca", "tls_cert", "tls_key"] {
        if !config.get(lonely)?.is_empty() {
            return Err(Error::invalid(lonely, "means nothing without listen"));
        }
    }
    let path = config.get("data_dir")?;
    if !path.is_empty() {
        return durable(Path::new(path), config, named.as_ref(), env, sink);
    }
    let id = match named {
        Some(id) => id,
        None => NodeId::new(&format!("node-{:016x}", env.rng.next_u64()))?,
    };
    let shards = usize::try_from(config.number("memory_shards")?).unwrap_or(1);
    Ok((Engine::Memory(MemoryEngine::new(params(config)?, shards, env.clock.clone(), sink)), id))
}

fn durable(
    path: &Path,
    config: &Config,
    named: Option<&NodeId>,
    env: &mut Env,
    sink: Arc<dyn EventSink>,
) -> Result<(Engine, NodeId)> {
    let owner = DirectoryOwner {
        cluster_id: config.get("cluster_id")?,
        node_id: named,
        create: config.flag("data_dir_create")?,
    };
    let options = DurableOptions {
        params: params(config)?,
        segment_bytes: config.number("wal_segment_bytes")?,
        snapshot_bytes: config.number("snapshot_bytes")?,
        sync_releases: false,
    };
    let engine =
        DurableEngine::open(path, &owner, options, env.clock.clone(), &mut *env.rng, sink)?;
    let id = NodeId::new(engine.identity().map_or("", |i| &i.node_id))?;
    Ok((Engine::Durable(engine), id))
}

/// Connects to the lock service that the settings name, if they name one.
pub(super) fn named_service(
    config: &Config,
    env: &mut Env,
) -> Result<Option<Arc<dyn LockService>>> {
    if config.get("etcd")?.is_empty() {
        return Ok(None);
    }
    let id = match config.get("node_id")? {
        "" => format!("node-{:016x}", env.rng.next_u64()),
        id => id.to_owned(),
    };
    etcd(config, &id).map(Some)
}

#[cfg(feature = "etcd")]
fn etcd(config: &Config, id: &str) -> Result<Arc<dyn LockService>> {
    Ok(Arc::new(crate::plug::Etcd::connect(config, id)?))
}

#[cfg(not(feature = "etcd"))]
fn etcd(_config: &Config, _id: &str) -> Result<Arc<dyn LockService>> {
    Err(Error::new(
        crate::base::Status::Unsupported,
        "etcd: this build has no etcd adapter (cargo feature `etcd`)",
    ))
}

/// Opens the engine over a lock service, and returns it with the service's name for this node.
pub(super) fn plugged(
    service: Arc<dyn LockService>,
    config: &Config,
    named: Option<NodeId>,
    env: &Env,
    sink: Arc<dyn EventSink>,
) -> Result<(Engine, NodeId)> {
    for name in ["data_dir", "listen"] {
        if !config.get(name)?.is_empty() {
            return Err(Error::invalid(
                name,
                "a node over a lock service keeps its locks there, not in a directory and not in a cluster",
            ));
        }
    }
    let millis = |name: &str| config.number(name).map(Duration::from_millis);
    let options = PluggedOptions {
        params: params(config)?,
        limit: millis("request_timeout_ms")?,
        poll: millis("service_poll_ms")?,
    };
    let engine = PluggedEngine::open(
        service,
        options,
        env.clock.clone(),
        Box::new(SystemRng::new()?),
        sink,
    )?;
    let id = engine.node().clone();
    match named {
        Some(named) if named != id => {
            Err(Error::invalid("node_id", format_args!("the lock service knows this node as {id}")))
        }
        _ => Ok((Engine::Plugged(engine), id)),
    }
}
