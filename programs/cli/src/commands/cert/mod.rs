//! `tenure cert`: creates a cluster's TLS certificates and shows when they expire.
//!
//! The directory holds `ca.pem` and `ca.key`, and for each node `NAME.pem`, `NAME.key` and a
//! settings file `NAME.conf` that refers to them.

mod x509;

use std::fs;
use std::path::{Path, PathBuf};

use serde::Serialize;
use serde_json::json;
use tenure::base::NodeId;

use self::x509::{CertificateAuthority, Files, Summary};
use crate::context::Context;
use crate::error::{Error, Exit, Result};
use crate::name::Name;
use crate::output::Output;

/// The stem of the CA's file names, `ca.pem` and `ca.key`.
const CA: &str = "ca";

#[derive(clap::Subcommand)]
pub enum Action {
    /// Create the cluster's CA, and certificates for its initial members
    Init {
        /// Node IDs of the members
        #[arg(value_name = "NAME")]
        names: Vec<Name>,
        /// Also issue certificates to these clients, such as database servers
        #[arg(long, value_name = "NAME,...", value_delimiter = ',')]
        clients: Vec<Name>,
        #[command(flatten)]
        options: IssueOptions,
    },
    /// Create or renew certificates
    Issue {
        /// Node IDs
        #[arg(value_name = "NAME", required = true)]
        names: Vec<Name>,
        /// Issue client certificates instead of member ones
        #[arg(long)]
        client: bool,
        #[command(flatten)]
        options: IssueOptions,
    },
    /// Show when certificates expire
    ///
    /// Exit status 1: a certificate has expired or expires soon.
    #[command(visible_alias = "list")]
    Check {
        /// Certificate directory
        #[arg(long, default_value = "certs")]
        dir: PathBuf,
        /// Fail if a certificate expires within DAYS
        #[arg(long, value_name = "DAYS", default_value_t = 14)]
        within: u16,
    },
}

#[derive(clap::Args)]
pub struct IssueOptions {
    /// Certificate directory
    #[arg(long, default_value = "certs")]
    dir: PathBuf,
    /// Name of the cluster [default: the cluster_id setting]
    #[arg(long, value_name = "NAME")]
    cluster_id: Option<String>,
    /// Validity period
    #[arg(long, default_value_t = 1825, value_parser = clap::value_parser!(u16).range(1..))]
    days: u16,
}

pub fn run(action: Action, context: &Context) -> Result<Exit> {
    let out = &context.out;
    match action {
        Action::Init { names, clients, options } => {
            let request = Request::new(&names, &clients, options, context)?;
            create_ca(&request, out)?;
            issue(&request, out)?;
        }
        Action::Issue { names, client, options } => {
            let (members, clients) = if client { (vec![], names) } else { (names, vec![]) };
            issue(&Request::new(&members, &clients, options, context)?, out)?;
        }
        Action::Check { dir, within } => return check(&dir, within, out),
    }
    Ok(Exit::SUCCESS)
}

/// The certificates to issue. All are validated before any file is written.
struct Request {
    dir: PathBuf,
    cluster: String,
    days: u16,
    subjects: Vec<Subject>,
}

struct Subject {
    node: NodeId,
    /// The subject alternative name, from which the cluster takes the node's identity.
    uri: String,
    files: Files,
}

impl Request {
    fn new(
        members: &[Name],
        clients: &[Name],
        options: IssueOptions,
        context: &Context,
    ) -> Result<Self> {
        let IssueOptions { dir, cluster_id, days } = options;
        let cluster = match cluster_id {
            Some(cluster) => cluster,
            None => context.member_settings()?.to_config()?.get("cluster_id")?.to_owned(),
        };
        if cluster.is_empty() || !cluster.chars().all(|c| c.is_ascii_graphic() && c != '/') {
            return Err(Error::usage(format!(
                "cannot issue certificates for cluster \"{cluster}\": its name must consist of \
                 printable ASCII characters other than space and /"
            )));
        }
        if let Some(name) = members.iter().find(|name| clients.contains(name)) {
            return Err(Error::usage(format!(
                "cannot issue a certificate for \"{name}\": members and clients need distinct names"
            )));
        }
        let subject = |name, kind| Subject::new(name, &format!("tenure://{cluster}/{kind}"), &dir);
        let members = members.iter().map(|name| subject(name, ""));
        let subjects = members.chain(clients.iter().map(|name| subject(name, "client/")));
        Ok(Request { subjects: subjects.collect::<Result<_>>()?, dir, cluster, days })
    }
}

impl Subject {
    fn new(name: &Name, uri_prefix: &str, dir: &Path) -> Result<Subject> {
        let invalid = |cause: &str| {
            Error::usage(format!("cannot issue a certificate for \"{name}\": {cause}"))
        };
        let id = name.to_str()?;
        let node = NodeId::new(id).map_err(|error| invalid(error.message()))?;
        if id == CA || id.starts_with('.') || id.contains('/') {
            return Err(invalid("the name must not be `ca`, start with a dot or contain /"));
        }
        let (uri, files) = (format!("{uri_prefix}{id}"), Files::new(dir, id));
        if files.certificate.exists() {
            let owner = Summary::read(&files.certificate)?.uri;
            if owner.as_ref() != Some(&uri) {
                return Err(Error::usage(format!(
                    "cannot overwrite {}: it belongs to {}; choose another name or another --dir",
                    files.certificate.display(),
                    owner.as_deref().unwrap_or("another application")
                )));
            }
        }
        Ok(Subject { node, uri, files })
    }
}

fn create_ca(Request { dir, cluster, .. }: &Request, out: &Output) -> Result<()> {
    let files = Files::new(dir, CA);
    if let Some(path) = [&files.key, &files.certificate].into_iter().find(|path| path.exists()) {
        return Err(Error::usage(format!(
            "cannot create a CA: {} already exists; use `tenure cert issue` to add certificates",
            path.display()
        )));
    }
    fs::create_dir_all(dir).map_err(|e| Error::io(format_args!("create {}", dir.display()), &e))?;
    CertificateAuthority::create(cluster, &files)?;
    let (certificate, key) = (files.certificate.display(), files.key.display());
    let text = format!("{certificate}: CA certificate; private key in {key}");
    out.value(&json!({ "ca": certificate.to_string() }), text)
}

fn issue(request: &Request, out: &Output) -> Result<()> {
    let (ca, days) = (Files::new(&request.dir, CA), request.days);
    if let Some(path) = [&ca.certificate, &ca.key].into_iter().find(|path| !path.exists()) {
        return Err(Error::usage(format!(
            "cannot issue certificates: {} is missing; run `tenure cert init` to create a CA",
            path.display()
        )));
    }
    let authority = CertificateAuthority::read(&ca)?;
    for subject @ Subject { node, uri, files } in &request.subjects {
        authority.issue(uri, days, files)?;
        let config = write_settings(request, subject)?.display().to_string();
        let node = Name::new(node.as_str());
        let value = json!({ "node_id": node, "uri": uri, "config": config, "days": days });
        out.value(&value, format_args!("{config}: settings for {uri}, valid for {days} days"))?;
    }
    Ok(())
}

/// Writes the settings file of a subject, and returns its path.
fn write_settings(request: &Request, Subject { node, .. }: &Subject) -> Result<PathBuf> {
    let path = request.dir.join(format!("{node}.conf"));
    let written = request.dir.canonicalize().and_then(|dir| {
        let (ca, own) = (Files::new(&dir, CA), Files::new(&dir, node.as_str()));
        let settings = format!(
            "tls_ca = {}\ntls_cert = {}\ntls_key = {}\ncluster_id = {}\nnode_id = {node}\n",
            ca.certificate.display(),
            own.certificate.display(),
            own.key.display(),
            request.cluster,
        );
        fs::write(&path, settings)
    });
    written.map_err(|error| Error::io(format_args!("write {}", path.display()), &error))?;
    Ok(path)
}

#[derive(Serialize)]
struct Row {
    file: String,
    #[serde(flatten)]
    summary: Summary,
}

fn check(dir: &Path, within_days: u16, out: &Output) -> Result<Exit> {
    let row = |path: &PathBuf| -> Result<Row> {
        Ok(Row { file: path.display().to_string(), summary: Summary::read(path)? })
    };
    let rows: Vec<Row> = certificate_paths(dir)?.iter().map(row).collect::<Result<_>>()?;
    if rows.is_empty() {
        return Err(Error::usage(format!(
            "cannot check expiry: there are no certificates (*.pem) in {}; check --dir",
            dir.display()
        )));
    }
    out.table(&rows, &["file", "uri", "days_left"], "")?;
    Ok(Exit::success_if(rows.iter().all(|row| row.summary.days_left >= within_days.into())))
}

fn certificate_paths(dir: &Path) -> Result<Vec<PathBuf>> {
    if !dir.is_dir() {
        return Ok(Vec::new());
    }
    let mut paths: Vec<PathBuf> = fs::read_dir(dir)
        .and_then(|entries| entries.map(|entry| entry.map(|entry| entry.path())).collect())
        .map_err(|error| Error::io(format_args!("read {}", dir.display()), &error))?;
    paths.retain(|path| path.extension().is_some_and(|extension| extension == "pem"));
    paths.sort();
    Ok(paths)
}
