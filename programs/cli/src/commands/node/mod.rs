//! `tenure node`: runs a cluster member as a standalone process.

mod sentinel;
mod systemd;

use std::fmt::Display;
use std::time::{Duration, Instant};

use serde_json::{Value, json};
use tempfile::TempDir;
use tenure::node::{ClusterStatus, Node};
use tenure_sentinel::Server;

use self::systemd::ServiceManager;
use crate::context::{Context, open_node};
use crate::error::{Error, Exit, Result};
use crate::output::Output;
use crate::settings::Settings;
use crate::signals::ServerSignals;
use crate::time;

/// Interval between checks of the member's status.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// How long the cluster must be without a leader before that is reported. The delay keeps ordinary
/// elections out of the log.
const ELECTION_GRACE: Duration = Duration::from_secs(2);
const DEV_NAME: &str = "dev";
const DEV_ADDRESS: &str = "127.0.0.1:7001";
const OPS_ADDRESS: &str = "127.0.0.1:7080";

const DETAILS: &str = "\
To bootstrap a cluster, start all initial members with the same --peers, which must list all of \
them, or with the same --seeds. Later members join through --seeds.

SIGTERM and SIGINT shut the member down gracefully: a leader first transfers its leadership. \
SIGHUP reloads the TLS files. Health probes are served at http://127.0.0.1:7080/health/ready \
(change with --set ops_listen=...). With --set sentinel_listen=HOST:PORT, the member also tells \
Redis Sentinel clients where each group's primary is.";

#[derive(clap::Args)]
#[command(after_help = DETAILS)]
pub struct Args {
    /// Run a single-member development cluster: node `dev` at 127.0.0.1:7001. Its data is deleted
    /// on exit unless --data-dir is given
    #[arg(long)]
    dev: bool,
    /// The member's name, unique in the cluster
    #[arg(long, value_name = "NAME")]
    node_id: Option<String>,
    /// Data directory
    #[arg(long, value_name = "DIR")]
    data_dir: Option<String>,
    /// Listen address
    #[arg(long, value_name = "HOST:PORT")]
    listen: Option<String>,
    /// Address that other nodes connect to [default: the listen address]
    #[arg(long, value_name = "HOST:PORT")]
    advertise: Option<String>,
    /// The cluster's initial members
    #[arg(long, value_name = "NAME=HOST:PORT,...")]
    peers: Option<String>,
    /// Members to contact in order to join
    #[arg(long, value_name = "HOST:PORT,...")]
    seeds: Option<String>,
    /// Token from `tenure member join-token`
    #[arg(long, value_name = "TOKEN")]
    join_token: Option<String>,
    /// Graceful shutdown timeout
    #[arg(long, value_name = "SECONDS", default_value = "5", value_parser = time::duration)]
    close_timeout: Duration,
}

pub fn run(args: &Args, context: &Context) -> Result<Exit> {
    let signals = ServerSignals::install()?;
    let mut settings = member_settings(args, context)?;
    let temporary = if args.dev { apply_dev_defaults(&mut settings)? } else { None };
    check_required(&settings)?;
    let discovery = sentinel::options(&settings)?.map(Server::new).transpose();
    let discovery = discovery.map_err(|message| Error::failed("sentinel", message))?;
    let mut config = settings.to_config()?;
    if temporary.is_some() {
        config.set_temporary();
    }
    let node = open_node(&config)?;
    let reporter = Reporter { out: &context.out, node: node.id().as_str() };
    let mut manager = ServiceManager::new();
    let served = discovery
        .map_or(Ok(()), |server| server.start(&node).map_err(Error::usage))
        .and_then(|()| reporter.started(&settings, args.dev))
        .and_then(|()| serve(&node, &signals, &reporter, &mut manager));
    manager.stopping();
    shut_down(&node, args.close_timeout);
    served.and(reporter.report(json!({ "event": "closed" }), "closed")).map(|()| Exit::SUCCESS)
}

fn member_settings(args: &Args, context: &Context) -> Result<Settings> {
    let mut settings = context.member_settings()?;
    settings.set_default("ops_listen", OPS_ADDRESS)?;
    for (name, flag) in [
        ("node_id", &args.node_id),
        ("data_dir", &args.data_dir),
        ("listen", &args.listen),
        ("advertise", &args.advertise),
        ("peers", &args.peers),
        ("seeds", &args.seeds),
        ("join_token", &args.join_token),
    ] {
        if let Some(value) = flag {
            settings.set(name, value)?;
        }
    }
    Ok(settings)
}

/// Completes the settings of a single-member cluster. Returns its temporary directory, if any.
fn apply_dev_defaults(settings: &mut Settings) -> Result<Option<TempDir>> {
    if settings.get("peers").or(settings.get("seeds")).is_some() {
        return Err(Error::usage(
            "cannot use --peers or --seeds with --dev, which runs a single member",
        ));
    }
    let name = settings.get("node_id").unwrap_or(DEV_NAME);
    let address = settings.get("advertise").or(settings.get("listen")).unwrap_or(DEV_ADDRESS);
    settings.set("peers", &format!("{name}={address}"))?;
    settings.set_default("node_id", DEV_NAME)?;
    settings.set_default("listen", DEV_ADDRESS)?;
    if settings.get("data_dir").is_some() {
        return Ok(None);
    }
    let temporary = TempDir::with_prefix("tenure-dev-")
        .map_err(|error| Error::io("create a temporary data directory", &error))?;
    settings.set("data_dir", &temporary.path().join("data").to_string_lossy())?;
    Ok(Some(temporary))
}

fn check_required(settings: &Settings) -> Result<()> {
    let required: [(&[&str], &str); 4] = [
        (&["node_id"], "--node-id"),
        (&["data_dir"], "--data-dir"),
        (&["listen"], "--listen"),
        (&["peers", "seeds"], "--peers or --seeds"),
    ];
    match required.iter().find(|(names, _)| names.iter().all(|name| settings.get(name).is_none())) {
        None => Ok(()),
        Some((_, flags)) => Err(Error::usage(format!(
            "cannot start the member: {flags} is required; to try Tenure out, run `tenure node \
             --dev`"
        ))),
    }
}

/// Reports the leader and the members each time they change, until a shutdown is requested.
fn serve(
    node: &Node,
    signals: &ServerSignals,
    reporter: &Reporter<'_>,
    manager: &mut ServiceManager,
) -> Result<()> {
    let (mut reported, mut leader_seen) = (None, None);
    loop {
        let status = node.status();
        let (Some(cluster), None) = (status.cluster, &status.poisoned) else {
            let cause = status.poisoned.as_deref().unwrap_or(status.state.as_str());
            let message = format!("the member has stopped: {cause}");
            return Err(Error::failed(status.state.as_str(), message));
        };
        // The node's background thread checks the clock regularly, so a rising count of checks
        // shows that the thread is alive.
        manager.ping_watchdog(status.clock.checks);
        if cluster.leader.is_some() {
            manager.ready();
            leader_seen = Some(Instant::now());
        }
        let is_electing =
            cluster.leader.is_none() && leader_seen.is_some_and(|at| at.elapsed() < ELECTION_GRACE);
        let view = ClusterView::of(&cluster);
        if !is_electing && reported.as_ref() != Some(&view) {
            reporter.cluster(&view, cluster.term)?;
            reported = Some(view);
        }
        if signals.should_stop(node, POLL_INTERVAL) {
            return Ok(());
        }
    }
}

/// Closes the member. A leader first transfers its leadership, so that the cluster need not wait
/// for an election.
fn shut_down(node: &Node, timeout: Duration) {
    if let Ok(report) = node.drain(timeout) {
        for error in report.remaining {
            tracing::warn!(error, "cannot transfer leadership before shutdown");
        }
    }
    if let Err(error) = node.close(timeout) {
        tracing::warn!(%error, "cannot close the member gracefully");
    }
}

#[derive(PartialEq)]
struct ClusterView {
    leader: Option<String>,
    members: Vec<String>,
}

impl ClusterView {
    fn of(cluster: &ClusterStatus) -> ClusterView {
        let mut members: Vec<_> = cluster.members.iter().map(|m| m.name.clone()).collect();
        members.sort();
        ClusterView { leader: cluster.leader.clone(), members }
    }
}

/// Logs the member's life cycle. With `--json`, also prints each event for a supervising script.
struct Reporter<'a> {
    out: &'a Output,
    node: &'a str,
}

impl Reporter<'_> {
    fn started(&self, settings: &Settings, is_dev: bool) -> Result<()> {
        let listen = settings.get("listen").unwrap_or_default();
        let data_dir = settings.get("data_dir").unwrap_or_default();
        self.report(
            json!({ "event": "started", "listen": listen, "data_dir": data_dir }),
            format_args!("listening on {listen}, data in {data_dir}"),
        )?;
        if is_dev {
            self.out.text(format_args!(
                "for development only; in another terminal: export TENURE_CONNECT={listen}"
            ))?;
        }
        Ok(())
    }

    fn cluster(&self, ClusterView { leader, members }: &ClusterView, term: u64) -> Result<()> {
        let names = if members.is_empty() { "unknown".to_owned() } else { members.join(", ") };
        self.report(
            json!({ "event": "cluster", "leader": leader, "term": term, "members": members }),
            format_args!("leader {}, members {names}", leader.as_deref().unwrap_or("unknown")),
        )
    }

    fn report(&self, mut event: Value, text: impl Display) -> Result<()> {
        tracing::info!(target: "tenure", "member {}: {text}", self.node);
        event["node"] = self.node.into();
        if self.out.is_json() { self.out.value(&event, text) } else { Ok(()) }
    }
}
