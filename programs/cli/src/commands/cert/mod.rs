//! `tenure cert`: creates a cluster's TLS certificates and checks them.
//!
//! The directory holds `ca.pem` and `ca.key`, and for each node `NAME.pem`, `NAME.key` and a
//! settings file `NAME.conf` that refers to them. The members' settings also refer to the ACL
//! `default.acl`, and to `NAME.token`, the token for that member's status page. Users edit these
//! files, so none is ever overwritten.

mod check;
mod issuer;
mod order;
mod x509;

use std::ffi::{OsStr, OsString};
use std::fs::{self, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use serde_json::json;
use tenure::base::user_file::absolute_path;
use tenure::base::{Config, NodeId, Rng, SystemRng};

use self::order::{CLIENTS, NAMES, NameOrder};
use self::x509::{CertificateAuthority, Files, SCHEME, Summary};
use crate::context::Context;
use crate::error::{Error, Exit, Result};
use crate::name::Name;
use crate::output::{Output, notice};

/// The stem of the CA's file names, `ca.pem` and `ca.key`.
const CA: &str = "ca";
/// The file name of a new cluster's ACL.
const ACL_FILE: &str = "default.acl";
/// The only client that this ACL lets administer the cluster.
const ADMIN: &str = "admin";
/// The modes of a file that everybody may read, and of one that only its owner may.
const PUBLIC: u32 = 0o644;
const PRIVATE: u32 = 0o600;

#[derive(clap::Subcommand)]
pub enum Action {
    /// Create the cluster's CA, ACL and first certificates
    ///
    /// The members and the client `admin` get a certificate and a settings file each. Copy the ACL,
    /// default.acl, to every member. Under it, only `admin` may administer the cluster. NAME.token
    /// has the token for the status page of the member NAME.
    Init {
        #[command(flatten)]
        _order: NameOrder,
        /// Node IDs of the members
        #[arg(id = NAMES, value_name = "NAME")]
        names: Vec<Name>,
        /// Also issue certificates to these clients, such as database servers
        #[arg(id = CLIENTS, long = "clients", value_name = "NAME,...", value_delimiter = ',')]
        clients: Vec<Name>,
        #[command(flatten)]
        options: IssueOptions,
    },
    /// Create or renew certificates
    ///
    /// An existing settings file is not changed.
    Issue {
        #[command(flatten)]
        _order: NameOrder,
        /// Node IDs of members, or with --client of clients
        #[arg(id = NAMES, value_name = "NAME", required = true)]
        names: Vec<Name>,
        /// Issue client certificates instead of member ones
        #[arg(id = CLIENTS, long = "client")]
        client: bool,
        #[command(flatten)]
        options: IssueOptions,
    },
    /// Verify certificates, and show when they expire
    ///
    /// A node's certificate is verified against ca.pem and its key, if the directory has them.
    ///
    /// Exit status 1: a node would reject a certificate, or one has expired or expires soon.
    #[command(visible_alias = "list")]
    Check {
        /// Certificate directory
        #[arg(long, default_value = "certs")]
        dir: PathBuf,
        /// Fail if a certificate expires within DAYS [default: 14, or a quarter of a lifetime of up
        /// to six weeks]
        #[arg(long, value_name = "DAYS")]
        within: Option<u16>,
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
        Action::Init { names, mut clients, options, .. } => {
            if !clients.contains(&Name::new(ADMIN)) {
                clients.push(Name::new(ADMIN));
            }
            let request = Request::new(&names, &clients, options, context)?;
            create_ca(&request, out)?;
            issue(&request, out)?;
        }
        Action::Issue { names, client, options, .. } => {
            let (members, clients) = if client { (vec![], names) } else { (names, vec![]) };
            issue(&Request::new(&members, &clients, options, context)?, out)?;
        }
        Action::Check { dir, within } => return check::run(&dir, within, out),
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

#[derive(Clone, Copy, PartialEq, Eq)]
enum Role {
    Member,
    Client,
}

impl Role {
    fn uri(self, cluster: &str, name: &str) -> String {
        match self {
            Role::Member => format!("{SCHEME}{cluster}/{name}"),
            Role::Client => format!("{SCHEME}{cluster}/client/{name}"),
        }
    }
}

struct Subject {
    node: NodeId,
    role: Role,
    /// The subject alternative name, from which the cluster takes the node's identity.
    uri: String,
    files: Files,
    is_renewal: bool,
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
                "cannot issue a certificate for \"{name}\": a client has that name; give the \
                 member another"
            )));
        }
        let subject = |name, role| Subject::new(name, role, &cluster, &dir);
        let members = members.iter().map(|name| subject(name, Role::Member));
        let subjects = members.chain(clients.iter().map(|name| subject(name, Role::Client)));
        let request = Request { subjects: subjects.collect::<Result<_>>()?, dir, cluster, days };
        request.subjects.iter().try_for_each(|subject| request.check_settings(subject))?;
        Ok(request)
    }

    fn settings_path(&self, subject: &Subject) -> PathBuf {
        self.dir.join(format!("{}.conf", subject.node))
    }

    fn token_path(dir: &Path, subject: &Subject) -> PathBuf {
        dir.join(format!("{}.token", subject.node))
    }

    /// Returns the names and values in the settings file of a subject.
    fn settings(&self, subject: &Subject) -> Result<Vec<(&str, OsString)>> {
        let Subject { node, role, .. } = subject;
        let dir = absolute_path(&self.dir)?;
        let (own, acl) = (Files::new(&dir, node.as_str()), dir.join(ACL_FILE));
        let mut settings = vec![
            ("tls_ca", Files::new(&dir, CA).certificate.into()),
            ("tls_cert", own.certificate.into()),
            ("tls_key", own.key.into()),
            ("cluster_id", self.cluster.as_str().into()),
            ("node_id", node.as_str().into()),
        ];
        if *role == Role::Member && acl.exists() {
            settings.push(("acl_file", acl.into()));
        }
        if *role == Role::Member {
            settings.push(("ops_read_token_file", Request::token_path(&dir, subject).into()));
        }
        Ok(settings)
    }

    /// Checks that a node would read from a new settings file what is written to it.
    fn check_settings(&self, subject: &Subject) -> Result<()> {
        let path = self.settings_path(subject);
        if path.exists() {
            return Ok(());
        }
        for (name, value) in self.settings(subject)? {
            let mut config = Config::new();
            if config.load(&settings_line(name, &value)).is_err() || value != config.get(name)? {
                return Err(Error::usage(format!(
                    "cannot issue a certificate for \"{}\": a settings file cannot hold {value:?} \
                     as {name}; choose another value, or create {} yourself first",
                    subject.node,
                    path.display()
                )));
            }
        }
        Ok(())
    }
}

impl Subject {
    fn new(name: &Name, role: Role, cluster: &str, dir: &Path) -> Result<Subject> {
        let invalid = |cause: &str| {
            Error::usage(format!("cannot issue a certificate for \"{name}\": {cause}"))
        };
        let id = name.to_str()?;
        let node = NodeId::new(id).map_err(|error| invalid(error.message()))?;
        if id == CA || id.starts_with('.') || id.contains('/') {
            return Err(invalid("the name must not be `ca`, start with a dot or contain /"));
        }
        let (uri, files) = (role.uri(cluster, id), Files::new(dir, id));
        let is_renewal = files.certificate.exists();
        if is_renewal {
            let owner = Summary::read(&files.certificate)?.uri;
            let owner = owner.as_deref().unwrap_or("another application");
            if owner != uri {
                let remedy = if owner == Role::Client.uri(cluster, id) {
                    "to renew that client's certificate, pass --client"
                } else if owner == Role::Member.uri(cluster, id) {
                    "give the client another name, or omit --client to renew the member's"
                } else {
                    "check --cluster-id and --client, or choose another name or another --dir"
                };
                let path = files.certificate.display();
                let message = format!("cannot overwrite {path}: it belongs to {owner}; {remedy}");
                return Err(Error::usage(message));
            }
        } else if files.key.exists() {
            return Err(Error::usage(format!(
                "cannot overwrite {}: no certificate shows whose key it is; remove it, or choose \
                 another name",
                files.key.display()
            )));
        }
        Ok(Subject { node, role, uri, files, is_renewal })
    }
}

/// Creates the CA and the ACL of a new cluster.
fn create_ca(Request { dir, cluster, .. }: &Request, out: &Output) -> Result<()> {
    let files = Files::new(dir, CA);
    if let Some(path) = [&files.key, &files.certificate].into_iter().find(|path| path.exists()) {
        return Err(Error::usage(format!(
            "cannot create a CA: {} already exists; add a member with `tenure cert issue`, or \
             a client with its option --client",
            path.display()
        )));
    }
    fs::create_dir_all(dir).map_err(|e| Error::io(format_args!("create {}", dir.display()), &e))?;
    // The ACL comes first, so that no failure leaves a CA whose members would lack it.
    let acl = dir.join(ACL_FILE);
    let about_acl = match create_editable(&acl, include_str!("default.acl"), PUBLIC)? {
        true => "ACL, under which only the client admin administers",
        false => "existing ACL",
    };
    CertificateAuthority::create(cluster, &files)?;
    let (certificate, key) = (files.certificate.display(), files.key.display());
    let acl = acl.display().to_string();
    let lines = [
        format!("{certificate}: CA certificate; private key in {key}"),
        format!("{acl}: {about_acl}; copy it to every member"),
    ];
    out.lines(&json!({ "ca": certificate.to_string(), "acl": acl }), lines)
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
    // One job of Prometheus presents the same token to all members.
    let token = format!("{:032x}\n", SystemRng::new()?.secret()?);
    for subject @ Subject { node, role, uri, files, .. } in &request.subjects {
        authority.issue(uri, days, files)?;
        let config = create_settings(request, subject, &token)?.display().to_string();
        let node = Name::new(node.as_str());
        let value = json!({ "node_id": node, "uri": uri, "config": config, "days": days });
        let role = if *role == Role::Member { "member" } else { "client" };
        let text = format!("{config}: settings for the {role} {uri}, valid for {days} days");
        out.value(&value, text)?;
    }
    Ok(())
}

fn settings_line(name: &str, value: &OsStr) -> String {
    format!("{name} = {}", value.display())
}

/// Creates the settings file and the token of a subject unless they exist, and returns the path of
/// the settings file.
fn create_settings(request: &Request, subject: &Subject, token: &str) -> Result<PathBuf> {
    let (path, acl) = (request.settings_path(subject), request.dir.join(ACL_FILE));
    let settings = request.settings(subject)?;
    let settings = Vec::from_iter(settings.iter().map(|(name, value)| settings_line(name, value)));
    if subject.role == Role::Member && !(subject.is_renewal && path.exists()) {
        create_editable(&Request::token_path(&request.dir, subject), token, PRIVATE)?;
    }
    let is_created = create_editable(&path, &(settings.join("\n") + "\n"), PUBLIC)?;
    if is_created && subject.role == Role::Member && !acl.exists() {
        notice(format_args!(
            "{} has no acl_file, because there is no {}; if the other members have one, add it",
            path.display(),
            acl.display()
        ));
    } else if !is_created && !subject.is_renewal {
        notice(format_args!(
            "{} exists and was not changed; it needs these lines:",
            path.display()
        ));
        settings.iter().for_each(notice);
    }
    Ok(path)
}

/// Creates a file that users edit afterwards. Returns false, and changes nothing, if it exists.
fn create_editable(path: &Path, text: &str, mode: u32) -> Result<bool> {
    let create = || {
        let mut file = tempfile::Builder::new()
            .permissions(Permissions::from_mode(mode))
            .tempfile_in(path.parent().unwrap_or(Path::new(".")))?;
        file.write_all(text.as_bytes())?;
        file.as_file().sync_all()?;
        file.persist_noclobber(path).map_err(io::Error::from)
    };
    match create() {
        Ok(_) => Ok(true),
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(false),
        Err(error) => Err(Error::io(format_args!("write {}", path.display()), &error)),
    }
}
