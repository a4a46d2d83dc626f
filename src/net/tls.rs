//! Mutual TLS 1.3, with certificate files that can be rotated at run time.
//!
//! A peer is identified by the URI in its certificate ([`Certificate`]), not by a DNS name.
//! [`super::handshake`] compares that identity with the peer's hello. Session resumption is
//! disabled, so every connection must present a currently valid certificate.

use std::collections::HashSet;
use std::fmt;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use rustls::client::Resumption;
use rustls::crypto::ring::sign::any_supported_type;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, UnixTime};
use rustls::sign::{CertifiedKey, SigningKey, SingleCertAndKey};
use rustls::time_provider::TimeProvider;
use rustls::{ClientConfig, ServerConfig};
use tokio::sync::watch;

use crate::base::permissions::Protection;
use crate::base::sync::lock;
use crate::base::user_file::UserFile;
use crate::base::{Clock, Error, NodeId, Result, Status, SystemClock};

use super::cert::{Certificate, Fingerprint};
use super::hello::Party;
use super::renewal::NextRenewal;
use super::revocations::{RevocationHistory, Revocations};
use super::trust::{CertificateUsage, ChainEntry, SignedChain, Trust, unix_time};
use super::verifier::ChainVerifier;

const ALPN: &[u8] = b"tenure/1";
const OTHER_KEY: &str = "the private key does not match the certificate";
const UNSUPPORTED_KEY: &str = "the private key is invalid or unsupported; use ECDSA with P-256 or \
                               P-384, Ed25519, or RSA with 2048 to 4096 bits";

/// Paths of the certificate files, in PEM format.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TlsFiles {
    /// CA certificates trusted for this cluster.
    pub ca: PathBuf,
    /// This process's certificate, followed by any intermediate certificates.
    pub certificate: PathBuf,
    /// This process's private key. The file is rejected if other users have access to it.
    pub key: PathBuf,
    /// SHA-256 fingerprints of revoked certificates, one per line.
    pub revoked: Option<PathBuf>,
}

/// A file's device, inode, size, mtime seconds and mtime nanoseconds. A different stamp means that
/// the file was replaced or rewritten.
type FileStamp = (u64, u64, u64, i64, i64);

impl TlsFiles {
    fn stamps(&self) -> Vec<Option<FileStamp>> {
        let paths = [&self.ca, &self.certificate, &self.key].into_iter().chain(&self.revoked);
        paths.map(|path| fs::metadata(path).ok().as_ref().map(stamp_of)).collect()
    }
}

/// The process that a certificate must be valid for.
#[derive(Clone, Debug)]
pub struct TlsOwner {
    /// The cluster's name.
    pub cluster: String,
    /// The process's identity.
    pub party: Party,
    /// Whether the process accepts connections, in addition to opening them.
    pub listens: bool,
}

impl TlsOwner {
    /// Applies the checks that a peer would apply to this process's chain.
    fn verify(
        &self,
        chain: &[CertificateDer<'_>],
        trust: &Trust,
        now: UnixTime,
    ) -> std::result::Result<SignedChain, String> {
        let own = SignedCertificate::verify(chain, trust, CertificateUsage::Client, now)?;
        if own.identity.cluster != self.cluster || own.identity.party != self.party {
            return Err(format!(
                "the certificate is for {}, but this is {} of cluster {}",
                own.identity, self.party, self.cluster
            ));
        }
        if self.listens {
            SignedCertificate::verify(chain, trust, CertificateUsage::Server, now)?;
        }
        trust.check(&own.chain, now).map(|()| own.chain)
    }
}

/// A certificate that one of the cluster's CAs has signed.
#[derive(Clone, Debug)]
pub struct SignedCertificate {
    pub(super) identity: Certificate,
    chain: SignedChain,
}

impl SignedCertificate {
    fn verify(
        chain: &[CertificateDer<'_>],
        trust: &Trust,
        usage: CertificateUsage,
        now: UnixTime,
    ) -> std::result::Result<SignedCertificate, String> {
        let leaf = chain.first().ok_or("the peer presented no certificate")?;
        let identity = Certificate::parse(leaf).map_err(|error| error.message().to_owned())?;
        let chain = trust.verify(chain, usage, now).map_err(|error| usage.explain(&error))?;
        trust.check_root_start(&chain, now)?;
        Ok(SignedCertificate { identity, chain })
    }
}

#[derive(Clone)]
struct LoadedCertificates {
    server: Arc<ServerConfig>,
    client: Arc<ClientConfig>,
    key: Arc<CertifiedKey>,
    own: SignedChain,
    trust: Trust,
}

/// The CAs in a `tls_ca` that lacks one of the loaded CAs. The file may be half written, so it
/// applies only if a later read finds the same CAs.
#[derive(PartialEq, Eq)]
pub(super) struct CaRemoval(HashSet<Fingerprint>);

/// The active TLS configuration. Thread-safe.
pub struct Tls {
    files: TlsFiles,
    owner: TlsOwner,
    clock: Arc<dyn Clock>,
    loaded: watch::Sender<LoadedCertificates>,
    /// The stamps of the loaded files, or `None` if the last reload was incomplete. The lock
    /// serializes reloads.
    stamps: Mutex<Option<Vec<Option<FileStamp>>>>,
    reload_error: Mutex<Option<Error>>,
    revocations: Mutex<RevocationHistory>,
    /// Number of reloads that have applied all files.
    reloads: AtomicU64,
}

impl fmt::Debug for Tls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Tls({:?})", self.files)
    }
}

#[derive(Debug)]
struct TlsClock(Arc<dyn Clock>);

impl TimeProvider for TlsClock {
    fn current_time(&self) -> Option<UnixTime> {
        Some(unix_time(&*self.0))
    }
}

fn invalid(path: &Path, cause: impl fmt::Display) -> Error {
    Error::new(Status::Refused, format!("cannot load {}: {cause}", path.display()))
}

fn read(path: &Path, protection: Protection) -> Result<Vec<u8>> {
    // Reloading a pipe would block the network thread.
    if fs::metadata(path).is_ok_and(|metadata| !metadata.is_file()) {
        return Err(invalid(path, "it is not a regular file"));
    }
    let text = UserFile::open(path, protection).and_then(|file| file.lossy_text());
    text.map(String::into_bytes).map_err(|error| match error.status() {
        Status::InvalidArgument => Error::new(Status::Refused, error.message().to_owned()),
        _ => error,
    })
}

fn stamp_of(metadata: &fs::Metadata) -> FileStamp {
    (metadata.dev(), metadata.ino(), metadata.size(), metadata.mtime(), metadata.mtime_nsec())
}

/// Parses one hexadecimal fingerprint per line. Colons are optional, and `#` starts a comment. On
/// error, returns the number of the first invalid line.
fn fingerprints(text: &[u8]) -> std::result::Result<HashSet<Fingerprint>, usize> {
    let mut parsed = HashSet::new();
    for (number, line) in text.split(|b| *b == b'\n').enumerate() {
        let digits: Vec<u8> = line
            .iter()
            .copied()
            .take_while(|b| *b != b'#')
            .filter(|b| !b" \t:".contains(b))
            .collect();
        if digits.is_empty() {
            continue;
        }
        let value = |at: usize| digits.get(at).and_then(|b| char::from(*b).to_digit(16));
        let mut fingerprint = [0; 32];
        for (i, byte) in fingerprint.iter_mut().enumerate() {
            let (Some(high), Some(low)) = (value(2 * i), value(2 * i + 1)) else {
                return Err(number + 1);
            };
            *byte = (high << 4 | low) as u8;
        }
        if digits.len() != 64 {
            return Err(number + 1);
        }
        parsed.insert(fingerprint);
    }
    Ok(parsed)
}

fn load_revoked(files: &TlsFiles) -> Result<HashSet<Fingerprint>> {
    let Some(path) = &files.revoked else { return Ok(HashSet::new()) };
    fingerprints(&read(path, Protection::Integrity)?).map_err(|line| {
        let cause = "expected a SHA-256 fingerprint of 64 hexadecimal digits";
        invalid(path, format_args!("line {line}: {cause}"))
    })
}

fn parse_certificates(pem: &[u8]) -> std::result::Result<Vec<CertificateDer<'static>>, String> {
    let certificates = CertificateDer::pem_slice_iter(pem)
        .collect::<std::result::Result<Vec<_>, _>>()
        .map_err(|error| error.to_string())?;
    if certificates.is_empty() {
        return Err("the file contains no certificate".to_owned());
    }
    Ok(certificates)
}

fn load_certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>> {
    parse_certificates(&read(path, Protection::Integrity)?).map_err(|cause| invalid(path, cause))
}

fn parse_trust(pem: &[u8]) -> std::result::Result<Trust, String> {
    let mut trust = Trust::default();
    for root in parse_certificates(pem)? {
        trust.add_root(&root).map_err(|error| error.to_string())?;
    }
    Ok(trust)
}

/// Returns the name of the member or client that the certificate in `path` identifies. The
/// certificate is not verified.
///
/// # Errors
/// [`Status::Io`], or [`Status::Refused`] if the file holds no such certificate.
pub fn certified_name(path: &Path) -> Result<NodeId> {
    let identity = Certificate::parse(&load_certificates(path)?[0]);
    let name = identity.and_then(|identity| match identity.party {
        Party::Node(name) | Party::Client(name) => NodeId::new(&name),
    });
    name.map_err(|error| invalid(path, error.message()))
}

/// Parses a private key of a type that TLS can use here.
///
/// # Errors
/// The cause, which never quotes the file, so that no key material can end up in a log.
pub fn parse_private_key(pem: &[u8]) -> std::result::Result<PrivateKeyDer<'static>, &'static str> {
    match PrivateKeyDer::from_pem_slice(pem) {
        Ok(key) if any_supported_type(&key).is_ok() => Ok(key),
        // PKCS #8 has this word in its label, and the older formats have it in a header.
        _ if String::from_utf8_lossy(pem).contains("ENCRYPTED") => {
            Err("the private key is encrypted; decrypt it with `openssl pkey`")
        }
        Ok(_) => Err(UNSUPPORTED_KEY),
        Err(_) => Err("the file contains no PEM private key"),
    }
}

/// Like [`parse_private_key`], but returns a key that signs.
///
/// # Errors
/// See [`parse_private_key`].
pub fn parse_signing_key(pem: &[u8]) -> std::result::Result<Arc<dyn SigningKey>, &'static str> {
    any_supported_type(&parse_private_key(pem)?).map_err(|_| UNSUPPORTED_KEY)
}

/// Applies the checks of [`Tls::open`] to the contents of `tls_cert`, and to those of `tls_key` and
/// `tls_ca` if they are at hand. The owner is whoever the certificate names.
///
/// # Errors
/// The cause for which that member or client would not start.
pub fn check_certificate(
    chain: &[u8],
    key: Option<&[u8]>,
    ca: Option<&[u8]>,
) -> std::result::Result<(), String> {
    let chain = parse_certificates(chain)?;
    let Certificate { cluster, party } =
        Certificate::parse(&chain[0]).map_err(|error| error.message().to_owned())?;
    if let Some(key) = key {
        let pair = CertifiedKey::new(chain.clone(), parse_signing_key(key)?);
        pair.keys_match().map_err(|_| OTHER_KEY)?;
    }
    let Some(ca) = ca else { return Ok(()) };
    let trust = parse_trust(ca).map_err(|cause| format!("cannot load the CA: {cause}"))?;
    let owner = TlsOwner { cluster, listens: matches!(party, Party::Node(_)), party };
    owner.verify(&chain, &trust, unix_time(&SystemClock)).map(drop)
}

fn load_key(files: &TlsFiles) -> Result<Arc<CertifiedKey>> {
    let chain = load_certificates(&files.certificate)?;
    let signer = parse_signing_key(&read(&files.key, Protection::Secret)?)
        .map_err(|cause| invalid(&files.key, cause))?;
    let key = CertifiedKey::new(chain, signer);
    key.keys_match().map_err(|error| match error {
        rustls::Error::InvalidCertificate(cause) => {
            invalid(&files.certificate, format_args!("invalid certificate: {cause}"))
        }
        _ => invalid(&files.key, OTHER_KEY),
    })?;
    Ok(Arc::new(key))
}

/// Loads `tls_ca`, and builds the configuration if `key` is valid under it.
fn configure(
    files: &TlsFiles,
    owner: &TlsOwner,
    clock: &Arc<dyn Clock>,
    key: Arc<CertifiedKey>,
    revoked: HashSet<Fingerprint>,
) -> Result<LoadedCertificates> {
    let mut trust = parse_trust(&read(&files.ca, Protection::Integrity)?)
        .map_err(|cause| invalid(&files.ca, cause))?;
    trust.revoked = revoked;
    let own = owner
        .verify(&key.cert, &trust, unix_time(&**clock))
        .map_err(|cause| invalid(&files.certificate, cause))?;

    #[expect(deprecated, reason = "aws-lc-rs would add 4 MB")]
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let algorithms = provider.signature_verification_algorithms;
    let verifier = Arc::new(ChainVerifier { trust: trust.clone(), algorithms });
    let resolver = Arc::new(SingleCertAndKey::from(key.clone()));
    let now: Arc<dyn TimeProvider> = Arc::new(TlsClock(clock.clone()));
    let failed = |e| Error::new(Status::Refused, format!("cannot configure TLS: {e}"));
    let mut server = ServerConfig::builder_with_details(provider.clone(), now.clone())
        .with_protocol_versions(&[&rustls::version::TLS13])
        .map_err(failed)?
        .with_client_cert_verifier(verifier.clone())
        .with_cert_resolver(resolver.clone());
    server.alpn_protocols = vec![ALPN.to_vec()];
    server.send_tls13_tickets = 0;
    let mut client = ClientConfig::builder_with_details(provider, now)
        .with_protocol_versions(&[&rustls::version::TLS13])
        .map_err(failed)?
        .dangerous()
        .with_custom_certificate_verifier(verifier)
        .with_client_cert_resolver(resolver);
    client.alpn_protocols = vec![ALPN.to_vec()];
    client.resumption = Resumption::disabled();
    client.enable_sni = false;
    Ok(LoadedCertificates { server: Arc::new(server), client: Arc::new(client), key, own, trust })
}

impl Tls {
    /// Loads the certificate files of `owner`.
    ///
    /// # Errors
    /// [`Status::Io`] if a file cannot be read. [`Status::Refused`] if the certificate does not
    /// match its key, or if a peer with the same CAs and revocation list would reject it. The
    /// message names the file.
    pub fn open(files: TlsFiles, owner: TlsOwner, clock: Arc<dyn Clock>) -> Result<Tls> {
        let stamps = Mutex::new(Some(files.stamps()));
        let loaded = configure(&files, &owner, &clock, load_key(&files)?, load_revoked(&files)?)?;
        let modified_s = files.revoked.as_ref().and_then(|path| fs::metadata(path).ok());
        let modified_s = modified_s.map_or(0, |file| u64::try_from(file.mtime()).unwrap_or(0));
        let modified = Duration::from_secs(modified_s.min(unix_time(&*clock).as_secs()));
        let revocations = Mutex::new(RevocationHistory::new(&loaded.trust.revoked, modified));
        let loaded = watch::Sender::new(loaded);
        Ok(Tls {
            files,
            owner,
            clock,
            loaded,
            stamps,
            reload_error: Mutex::default(),
            revocations,
            reloads: AtomicU64::new(0),
        })
    }

    /// Calls [`Tls::reload`] if a file has changed, or if the last reload was incomplete.
    pub(super) fn reload_if_changed(&self) -> Option<CaRemoval> {
        let loaded = self.stamps.try_lock().ok()?.clone();
        if loaded == Some(self.files.stamps()) { None } else { self.reload(None) }
    }

    pub(super) fn reload_count(&self) -> u64 {
        self.reloads.load(SeqCst)
    }

    /// Reloads changed files, and returns the [`Tls::reload_count`]. The removal of a CA needs a
    /// second read, and is left to the periodic reload.
    pub(super) fn reload_after_refusal(&self) -> u64 {
        self.reload_if_changed();
        self.reload_count()
    }

    /// Reloads the files, and logs the outcome. If they remove a CA, applies only the revocations,
    /// and returns the removal for a later call to confirm as `expected`.
    pub(super) fn reload(&self, expected: Option<&CaRemoval>) -> Option<CaRemoval> {
        let mut loaded_stamps = lock(&self.stamps);
        let stamps = self.files.stamps();
        let (loaded, error) = self.read_files();
        lock(&self.revocations).record(&loaded.trust.revoked, self.since_epoch());
        let roots = CaRemoval(loaded.trust.root_fingerprints());
        let keeps_roots = roots.0.is_superset(&self.loaded.borrow().trust.root_fingerprints());
        if !keeps_roots && expected != Some(&roots) {
            self.loaded.send_modify(|current| current.trust.revoked.extend(loaded.trust.revoked));
            *loaded_stamps = None;
            return Some(roots);
        }
        self.loaded.send_replace(loaded);
        *loaded_stamps = error.is_none().then_some(stamps);
        self.reloads.fetch_add(error.is_none().into(), SeqCst);
        let is_new = std::mem::replace(&mut *lock(&self.reload_error), error.clone()) != error;
        match error {
            None => tracing::info!("reloaded the TLS files"),
            Some(error) if is_new => tracing::warn!(
                "cannot reload a TLS file; keeping its previous version: {}",
                error.message()
            ),
            Some(_) => {}
        }
        None
    }

    /// Uses as many of the files as possible, so that a faulty renewal cannot delay a revocation
    /// or the removal of a CA.
    fn read_files(&self) -> (LoadedCertificates, Option<Error>) {
        let mut current = self.loaded.borrow().clone();
        let revocations = load_revoked(&self.files).map(|revoked| current.trust.revoked = revoked);
        let with_key = |key| {
            configure(&self.files, &self.owner, &self.clock, key, current.trust.revoked.clone())
        };
        let (loaded, outcome) = match load_key(&self.files).and_then(with_key) {
            Ok(loaded) => (loaded, revocations),
            Err(error) => (with_key(current.key.clone()).unwrap_or(current), Err(error)),
        };
        (loaded, outcome.err())
    }

    pub(super) fn reload_error(&self) -> Option<String> {
        lock(&self.reload_error).as_ref().map(|error| error.message().to_owned())
    }

    pub(super) fn revocations(&self) -> Option<Revocations> {
        lock(&self.revocations).report(self.since_epoch())
    }

    fn since_epoch(&self) -> Duration {
        Duration::from_secs(self.now().as_secs())
    }

    /// Returns a future that completes once the certificate now in use has been replaced.
    pub(super) fn renewal(&self) -> impl Future<Output = ()> {
        let mut changes = self.loaded.subscribe();
        let key = changes.borrow().key.clone();
        async move { drop(changes.wait_for(|loaded| loaded.key.cert != key.cert).await) }
    }

    pub(super) fn now(&self) -> UnixTime {
        unix_time(&*self.clock)
    }

    /// See [`Trust::verify`].
    pub(super) fn verify(
        &self,
        chain: &[CertificateDer<'_>],
        usage: CertificateUsage,
    ) -> std::result::Result<SignedCertificate, String> {
        SignedCertificate::verify(chain, &self.loaded.borrow().trust, usage, self.now())
    }

    /// See [`Trust::check`].
    pub(super) fn check(&self, peer: &SignedCertificate) -> std::result::Result<(), String> {
        let checked = self.loaded.borrow().trust.check(&peer.chain, self.now());
        checked.map_err(|cause| format!("cannot trust {}: {cause}", peer.identity))
    }

    /// Returns the certificate in a peer's chain that expires first.
    pub(super) fn peer_expiry(&self, peer: &SignedCertificate) -> ChainEntry {
        self.loaded.borrow().trust.first_to_expire(&peer.chain, self.now())
    }

    /// Returns the certificate in this process's chain that expires first.
    pub(super) fn own_expiry(&self) -> ChainEntry {
        let loaded = self.loaded.borrow();
        loaded.trust.first_to_expire(&loaded.own, self.now())
    }

    pub(super) fn peer_renewal(&self, peer: &SignedCertificate) -> NextRenewal {
        self.loaded.borrow().trust.next_renewal(&peer.chain, self.now())
    }

    pub(super) fn own_renewal(&self) -> NextRenewal {
        let loaded = self.loaded.borrow();
        loaded.trust.next_renewal(&loaded.own, self.now())
    }

    pub(super) fn server(&self) -> Arc<ServerConfig> {
        self.loaded.borrow().server.clone()
    }

    pub(super) fn client(&self) -> Arc<ClientConfig> {
        self.loaded.borrow().client.clone()
    }
}
