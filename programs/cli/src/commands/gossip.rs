//! `tenure gossip`: shows the gossip peers and manages the encryption keys.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, ToSocketAddrs, UdpSocket};
use std::time::Duration;

use serde_json::{Value, json};
use tenure::base::Status;
use tenure::node::{GossipKeyChange, NodePeer, PeerState};

use crate::context::{Client, Context};
use crate::error::{Error, Exit, Result};
use crate::name::Name;
use crate::{signals, time};

/// How long `tenure gossip peers` waits for its session to open. A client needs a session to join
/// the gossip protocol.
const READY_TIMEOUT: Duration = Duration::from_secs(30);

const COLUMNS: [&str; 6] = ["node", "address", "state", "since", "incarnation", "breaker"];

#[derive(clap::Subcommand)]
pub enum Action {
    /// Show the state of the gossip peers
    ///
    /// Joins the gossip protocol briefly. The result is only a hint: a process reported as dead
    /// may still hold locks. Exit status 1: a peer is suspect or dead.
    #[command(visible_alias = "list")]
    Peers {
        /// How long to listen
        #[arg(long, value_name = "SECONDS", default_value = "3", value_parser = time::duration)]
        wait: Duration,
    },
    /// Add a new key, encrypt with it after a minute, and remove the old keys after a day
    RotateKey,
    /// Add a new key, which peers accept from now on
    InstallKey,
    /// Encrypt with an installed key from now on
    UseKey {
        /// Key ID
        key: u32,
    },
    /// Remove a key that is not in use
    RemoveKey {
        /// Key ID
        key: u32,
    },
}

pub fn run(action: Action, context: &Context) -> Result<Exit> {
    let (change, outcome) = match action {
        Action::Peers { wait } => return peers(wait, context),
        Action::RotateKey => (GossipKeyChange::Rotate, "is being rotated in"),
        Action::InstallKey => (GossipKeyChange::Install, "is installed"),
        Action::UseKey { key } => (GossipKeyChange::Use(key), "is in use"),
        Action::RemoveKey { key } => (GossipKeyChange::Remove(key), "was removed"),
    };
    let key = context.connect()?.gossip_key(change)?;
    context.out.value(&json!({ "key": key }), format_args!("key {key} {outcome}"))?;
    Ok(Exit::SUCCESS)
}

fn peers(wait: Duration, context: &Context) -> Result<Exit> {
    let client = connect_with_gossip(context)?;
    client.wait_ready(READY_TIMEOUT).map_err(|error| match error.status() {
        Status::Timeout => {
            tenure::base::Error::new(Status::Unavailable, error.message().to_owned())
        }
        _ => error,
    })?;
    signals::sleep(wait)?;
    let peers = client.peers()?;
    let rows: Vec<Value> = peers.iter().map(row).collect();
    context.out.table(&rows, &COLUMNS, "no gossip peers; see the gossip_listen setting")?;
    let failing = [PeerState::Suspect, PeerState::Dead].map(PeerState::as_str);
    Ok(Exit::success_if(!peers.iter().any(|peer| failing.contains(&peer.state))))
}

fn row(peer: &NodePeer) -> Value {
    json!({
        "node": Name::new(&peer.node),
        "address": peer.address,
        "state": peer.state,
        "incarnation": peer.incarnation,
        "since": Duration::from_millis(peer.since_ms).as_secs_f64(),
        "breaker": peer.breaker,
    })
}

/// Opens a client that takes part in gossip. Unless `gossip_listen` is set, the client listens on
/// the local address from which this machine reaches the first member.
fn connect_with_gossip(context: &Context) -> Result<Client> {
    let mut settings = context.client_settings()?;
    if let (Some(members), None) = (settings.get("connect"), settings.get("gossip_listen")) {
        let member = members.split(',').next().unwrap_or_default().trim();
        let local = source_address(member).map_err(|error| match error.kind() {
            io::ErrorKind::InvalidInput => {
                Error::usage(format!("cannot connect to {member}: expected HOST:PORT"))
            }
            _ => Error::io(format_args!("find a route to {member}"), &error),
        })?;
        settings.set("gossip_listen", &SocketAddr::new(local, 0).to_string())?;
    }
    Client::open(&settings)
}

/// Returns the address from which this machine reaches `destination`.
fn source_address(destination: &str) -> io::Result<IpAddr> {
    let remote = destination.to_socket_addrs()?.next().ok_or(io::ErrorKind::NotFound)?;
    let any: IpAddr = match remote {
        SocketAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
        SocketAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
    };
    // Connecting a UDP socket sends nothing, but makes the kernel choose the source address.
    let probe = UdpSocket::bind((any, 0))?;
    probe.connect(remote)?;
    Ok(probe.local_addr()?.ip())
}
