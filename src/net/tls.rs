//! Mutual TLS 1.3, with certificate files that can be rotated at run time.
//!
//! A peer is identified by the URI in its certificate ([`Certificate`]), not by a DNS name.
//! [`super::handshake`] compares that identity with the peer's hello. Session resumption is
//! disabled, so every connection must present a currently valid certificate.

use std::collections::HashSet;
use std::fmt;
use std::fs;
use std::io::Read;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{Resumption, verify_server_cert_signed_by_trust_anchor};
use rustls::crypto::{CryptoProvider, verify_tls13_signature};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::server::{ParsedCertificate, WebPkiClientVerifier};
use rustls::sign::CertifiedKey;
use rustls::time_provider::TimeProvider;
use rustls::{ClientConfig, DigitallySignedStruct, RootCertStore, ServerConfig, SignatureScheme};

use crate::base::permissions::{self, Protection};
use crate::base::sync::lock;
use crate::base::{Clock, Error, Result, Status};

pub use super::cert::Certificate;
use super::hello::Party;

/// Maximum number of bytes read from each file.
const FILE_MAX: u64 = 1 << 20;
const ALPN: &[u8] = b"tenure/1";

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

#[derive(Clone)]
struct LoadedCertificates {
    server: Arc<ServerConfig>,
    client: Arc<ClientConfig>,
    own: Certificate,
    revoked: HashSet<[u8; 32]>,
    stamps: Vec<FileStamp>,
}

/// The active TLS configuration. Thread-safe.
pub struct Tls {
    files: TlsFiles,
    cluster: String,
    party: Party,
    clock: Arc<dyn Clock>,
    loaded: Mutex<Arc<LoadedCertificates>>,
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
        Some(UnixTime::since_unix_epoch(Duration::from_nanos(self.0.realtime_ns())))
    }
}

/// Verifies the server's certificate chain but not its host name. The handshake checks the identity
/// in the certificate instead.
#[derive(Debug)]
struct ChainVerifier {
    roots: Arc<RootCertStore>,
    provider: Arc<CryptoProvider>,
}

impl ServerCertVerifier for ChainVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        now: UnixTime,
    ) -> std::result::Result<ServerCertVerified, rustls::Error> {
        let certificate = ParsedCertificate::try_from(end_entity)?;
        let algorithms = self.provider.signature_verification_algorithms.all;
        verify_server_cert_signed_by_trust_anchor(
            &certificate,
            &self.roots,
            intermediates,
            now,
            algorithms,
        )?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> std::result::Result<HandshakeSignatureValid, rustls::Error> {
        Err(rustls::Error::General("only TLS 1.3 is supported".to_owned()))
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> std::result::Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls13_signature(
            message,
            certificate,
            signature,
            &self.provider.signature_verification_algorithms,
        )
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.provider.signature_verification_algorithms.supported_schemes()
    }
}

fn read(path: &Path, protection: Protection) -> Result<(Vec<u8>, FileStamp)> {
    let failed = |e: std::io::Error| Error::io(format_args!("cannot read {}", path.display()), &e);
    let file = permissions::open(path, protection)?;
    let metadata = file.metadata().map_err(failed)?;
    let mut bytes = Vec::new();
    file.take(FILE_MAX).read_to_end(&mut bytes).map_err(failed)?;
    Ok((bytes, stamp_of(&metadata)))
}

fn stamp_of(metadata: &fs::Metadata) -> FileStamp {
    (metadata.dev(), metadata.ino(), metadata.size(), metadata.mtime(), metadata.mtime_nsec())
}

/// Parses one hexadecimal fingerprint per line. Colons are optional, and `#` starts a comment. On
/// error, returns the number of the first invalid line.
fn fingerprints(text: &[u8]) -> std::result::Result<HashSet<[u8; 32]>, usize> {
    let mut parsed = HashSet::new();
    for (number, line) in text.split(|b| *b == b'\n').enumerate() {
        let digits: Vec<u8> = line
            .iter()
            .copied()
            .take_while(|b| *b != b'#')
            .filter(|b| !b" \t\r:".contains(b))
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

fn load_revoked(files: &TlsFiles) -> Result<(HashSet<[u8; 32]>, Option<FileStamp>)> {
    let Some(path) = &files.revoked else { return Ok((HashSet::new(), None)) };
    let (text, stamp) = read(path, Protection::Integrity)?;
    let revoked = fingerprints(&text).map_err(|line| {
        let cause = "expected a SHA-256 fingerprint of 64 hexadecimal digits";
        Error::new(Status::Refused, format!("cannot load {}: line {line}: {cause}", path.display()))
    })?;
    Ok((revoked, Some(stamp)))
}

fn load(files: &TlsFiles, clock: &Arc<dyn Clock>) -> Result<LoadedCertificates> {
    let invalid = |path: &Path, cause: &dyn fmt::Display| {
        Error::new(Status::Refused, format!("cannot load {}: {cause}", path.display()))
    };
    let (ca, a) = read(&files.ca, Protection::Integrity)?;
    let (chain, c) = read(&files.certificate, Protection::Integrity)?;
    let (key, k) = read(&files.key, Protection::Secret)?;
    let mut stamps = vec![a, c, k];
    let (revoked, stamp) = load_revoked(files)?;
    stamps.extend(stamp);

    let mut roots = RootCertStore::empty();
    for root in CertificateDer::pem_slice_iter(&ca) {
        let root = root.map_err(|e| invalid(&files.ca, &e))?;
        roots.add(root).map_err(|e| invalid(&files.ca, &e))?;
    }
    if roots.is_empty() {
        return Err(invalid(&files.ca, &"the file contains no certificate"));
    }
    let roots = Arc::new(roots);
    let chain = CertificateDer::pem_slice_iter(&chain)
        .collect::<std::result::Result<Vec<_>, _>>()
        .map_err(|e| invalid(&files.certificate, &e))?;
    let Some(leaf) = chain.first() else {
        return Err(invalid(&files.certificate, &"the file contains no certificate"));
    };
    let own = Certificate::parse(leaf).map_err(|e| invalid(&files.certificate, &e.message()))?;
    // Omit the underlying error, so that no key material can end up in a log.
    let key = PrivateKeyDer::from_pem_slice(&key)
        .map_err(|_| invalid(&files.key, &"the file contains no PEM private key"))?;

    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let signer = provider
        .key_provider
        .load_private_key(key.clone_key())
        .map_err(|_| invalid(&files.key, &"the private key is invalid or unsupported"))?;
    CertifiedKey::new(chain.clone(), signer)
        .keys_match()
        .map_err(|_| invalid(&files.key, &"the private key does not match the certificate"))?;

    let now: Arc<dyn TimeProvider> = Arc::new(TlsClock(clock.clone()));
    let failed =
        |e: &dyn fmt::Display| Error::new(Status::Refused, format!("cannot configure TLS: {e}"));
    let verifier = WebPkiClientVerifier::builder_with_provider(roots.clone(), provider.clone())
        .build()
        .map_err(|e| failed(&e))?;
    let mut server = ServerConfig::builder_with_details(provider.clone(), now.clone())
        .with_protocol_versions(&[&rustls::version::TLS13])
        .map_err(|e| failed(&e))?
        .with_client_cert_verifier(verifier)
        .with_single_cert(chain.clone(), key.clone_key())
        .map_err(|e| failed(&e))?;
    server.alpn_protocols = vec![ALPN.to_vec()];
    server.send_tls13_tickets = 0;
    let mut client = ClientConfig::builder_with_details(provider.clone(), now)
        .with_protocol_versions(&[&rustls::version::TLS13])
        .map_err(|e| failed(&e))?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(ChainVerifier { roots, provider }))
        .with_client_auth_cert(chain, key)
        .map_err(|e| failed(&e))?;
    client.alpn_protocols = vec![ALPN.to_vec()];
    client.resumption = Resumption::disabled();
    client.enable_sni = false;
    Ok(LoadedCertificates {
        server: Arc::new(server),
        client: Arc::new(client),
        own,
        revoked,
        stamps,
    })
}

impl Tls {
    /// Loads the certificate files for `party` in `cluster`.
    ///
    /// # Errors
    /// [`Status::Io`] if a file cannot be read. [`Status::Refused`] if the certificate is for
    /// another identity or cluster, has expired, or does not match its key. The message names the
    /// file.
    pub fn open(
        files: TlsFiles,
        cluster: &str,
        party: &Party,
        clock: Arc<dyn Clock>,
    ) -> Result<Tls> {
        let loaded = load(&files, &clock)?;
        let tls = Tls {
            files,
            cluster: cluster.to_owned(),
            party: party.clone(),
            clock,
            loaded: Mutex::new(Arc::new(loaded)),
        };
        tls.check(&tls.current().own)?;
        Ok(tls)
    }

    fn current(&self) -> Arc<LoadedCertificates> {
        self.lock().clone()
    }

    fn lock(&self) -> MutexGuard<'_, Arc<LoadedCertificates>> {
        // The lock guards a single pointer, so a panic cannot leave it inconsistent.
        lock(&self.loaded)
    }

    fn check(&self, own: &Certificate) -> Result<()> {
        let invalid = |cause: String| {
            Error::new(
                Status::Refused,
                format!("cannot load {}: {cause}", self.files.certificate.display()),
            )
        };
        if own.cluster != self.cluster || own.party != self.party {
            return Err(invalid(format!(
                "the certificate is for {own}, but this is {} of cluster {}",
                self.party, self.cluster
            )));
        }
        if self.expires_in_s(own) <= 0 {
            return Err(invalid(format!(
                "the certificate expired {} s ago",
                -self.expires_in_s(own)
            )));
        }
        Ok(())
    }

    fn expires_in_s(&self, own: &Certificate) -> i64 {
        let now = self.clock.realtime_ns() / 1_000_000_000;
        i64::try_from(own.not_after_s)
            .unwrap_or(i64::MAX)
            .saturating_sub(i64::try_from(now).unwrap_or(i64::MAX))
    }

    /// Reloads the files if any has changed, and returns whether a reload happened.
    ///
    /// A reload can fail, for example when the certificate has been replaced but its key has not.
    /// The old certificates then stay in use, but the revocation list is still updated if its file
    /// is valid.
    ///
    /// # Errors
    /// Same as [`Tls::open`].
    pub fn reload(&self) -> Result<bool> {
        let current = self.current();
        let paths = [&self.files.ca, &self.files.certificate, &self.files.key]
            .into_iter()
            .chain(&self.files.revoked);
        let changed = paths.zip(&current.stamps).any(|(path, stamp)| {
            fs::metadata(path).map_or(true, |metadata| stamp_of(&metadata) != *stamp)
        });
        if changed {
            let loaded = load(&self.files, &self.clock)
                .and_then(|loaded| self.check(&loaded.own).map(|()| loaded));
            let loaded = match loaded {
                Ok(loaded) => loaded,
                Err(error) => {
                    if let Ok((revoked, _)) = load_revoked(&self.files) {
                        let current = LoadedCertificates::clone(&current);
                        *self.lock() = Arc::new(LoadedCertificates { revoked, ..current });
                    }
                    return Err(error);
                }
            };
            *self.lock() = Arc::new(loaded);
        }
        Ok(changed)
    }

    /// Returns whether a certificate has been revoked.
    pub fn is_revoked(&self, certificate: &Certificate) -> bool {
        self.current().revoked.contains(&certificate.fingerprint)
    }

    /// Returns the seconds until this process's certificate expires. Negative once it has expired.
    pub fn expiry_s(&self) -> i64 {
        self.expires_in_s(&self.current().own)
    }

    pub(super) fn server(&self) -> Arc<ServerConfig> {
        self.current().server.clone()
    }

    pub(super) fn client(&self) -> Arc<ClientConfig> {
        self.current().client.clone()
    }

    /// Returns the remaining validity of `certificate`, in whole seconds.
    pub(super) fn remaining_validity(&self, certificate: &Certificate) -> Duration {
        Duration::from_secs(u64::try_from(self.expires_in_s(certificate)).unwrap_or(0))
    }
}
