//! `tenure sentinel`: serves the replica groups to Redis Sentinel clients.

use std::path::PathBuf;

use serde_json::json;
use tenure_sentinel::{Address, ServerOptions};

use crate::context::Context;
use crate::error::{Error, Exit, Result};
use crate::signals::ServerSignals;

#[derive(clap::Subcommand)]
pub enum Action {
    /// Tell Redis Sentinel clients where each group's primary and replicas are
    Serve(ServeArgs),
}

#[derive(clap::Args)]
pub struct ServeArgs {
    /// Listen address
    #[arg(long, value_name = "HOST:PORT", default_value = "127.0.0.1:26379")]
    listen: String,
    /// Addresses at which clients reach the other processes of this command; may include this one
    #[arg(long, value_name = "HOST:PORT,...", value_delimiter = ',')]
    sentinels: Vec<Address>,
    /// File that keeps the last known primaries, for a restart while the cluster is unavailable
    #[arg(long, value_name = "FILE")]
    state_file: Option<PathBuf>,
    /// File with the password that clients must present
    #[arg(long, value_name = "FILE")]
    password_file: Option<PathBuf>,
    /// Require no password, even from remote clients
    #[arg(long, conflicts_with = "password_file")]
    no_password: bool,
    /// Server certificate (PEM); all connections must then use TLS
    #[arg(long, value_name = "FILE", requires = "tls_key")]
    tls_cert: Option<PathBuf>,
    /// Private key of the certificate (PEM)
    #[arg(long, value_name = "FILE", requires = "tls_cert")]
    tls_key: Option<PathBuf>,
}

pub fn run(Action::Serve(args): Action, context: &Context) -> Result<Exit> {
    let signals = ServerSignals::install()?;
    let client = context.connect()?;
    let options = ServerOptions {
        password_file: args.password_file,
        no_password: args.no_password,
        certificate: args.tls_cert.zip(args.tls_key),
        sentinels: args.sentinels,
        state_file: args.state_file,
    };
    let address = tenure_sentinel::serve(&client, &args.listen, options)
        .map_err(|message| Error::failed("sentinel", message))?;
    let (host, port) = (address.ip(), address.port());
    context.out.value(
        &json!({ "event": "started", "listen": address }),
        format_args!("listening on {address}: redis-cli -h {host} -p {port} SENTINEL MASTERS"),
    )?;
    signals.wait_for_stop(&client);
    Ok(Exit::SUCCESS)
}
