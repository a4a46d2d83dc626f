//! Loads and reloads the server certificate, and sets up SCRAM channel binding.

use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::SystemTime;

use pgwire::api::auth::sasl::scram::ScramServerAuth;
use pgwire::tokio::TlsAcceptor;
use rustls::ServerConfig;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use tenure::base::permissions::Protection;
use tenure::base::sync::lock;
use tenure::base::user_file::UserFile;
use tenure::node::{CertificateUsage, ChainExpiry, check_external_chain, parse_private_key};

/// ALPN protocol name.
const ALPN_PROTOCOL: &[u8] = b"postgresql";
/// The DER bytes that precede the 64-byte signature at the end of an Ed25519-signed certificate:
/// the algorithm identifier and the signature's header.
const ED25519: &[u8] = b"\x06\x03\x2b\x65\x70\x03\x41\x00";

/// A loaded certificate.
#[derive(Clone)]
pub struct Certificate {
    pub acceptor: TlsAcceptor,
    /// The SCRAM configuration. It offers channel binding to this certificate if the certificate's
    /// signature algorithm supports channel binding.
    pub scram: ScramServerAuth,
    pub expiry: ChainExpiry,
}

/// The certificate and key files, which are reloaded when they change.
pub struct CertificateFiles {
    certificate: PathBuf,
    key: PathBuf,
    current: Mutex<LoadedCertificate>,
}

struct LoadedCertificate {
    certificate: Certificate,
    modified_times: Option<[SystemTime; 2]>,
    reload_error: Option<String>,
}

impl CertificateFiles {
    /// Loads the files.
    ///
    /// # Errors
    /// Fails if a file is unreadable or invalid.
    pub fn open(certificate: PathBuf, key: PathBuf) -> Result<CertificateFiles, String> {
        let current = Mutex::new(LoadedCertificate {
            modified_times: modified_times(&certificate, &key),
            certificate: read(&certificate, &key)?,
            reload_error: None,
        });
        Ok(CertificateFiles { certificate, key, current })
    }

    /// Returns the certificate for a new connection. If a reload fails, returns the previous
    /// certificate.
    pub fn current(&self) -> Certificate {
        let mut current = lock(&self.current);
        let modified_times = modified_times(&self.certificate, &self.key);
        if modified_times.is_some() && modified_times != current.modified_times {
            // A failure is retried, because time or a chmod can make the same files valid.
            match read(&self.certificate, &self.key) {
                Ok(certificate) => {
                    *current =
                        LoadedCertificate { certificate, modified_times, reload_error: None };
                }
                Err(error) if current.reload_error.as_ref() == Some(&error) => {}
                Err(error) => {
                    tracing::warn!("{error}; keeping the previous certificate");
                    current.reload_error = Some(error);
                }
            }
        }
        current.certificate.clone()
    }
}

fn modified_times(certificate: &PathBuf, key: &PathBuf) -> Option<[SystemTime; 2]> {
    let time =
        |path: &PathBuf| std::fs::metadata(path).and_then(|metadata| metadata.modified()).ok();
    Some([time(certificate)?, time(key)?])
}

fn read(certificate: &PathBuf, key: &PathBuf) -> Result<Certificate, String> {
    let load_error =
        |path: &PathBuf, e: &dyn std::fmt::Display| format!("cannot load {}: {e}", path.display());
    let read = |path: &PathBuf, protection| {
        let text = UserFile::open(path, protection).and_then(|file| file.lossy_text());
        text.map(String::into_bytes).map_err(|error| error.message().to_owned())
    };
    let pem = read(certificate, Protection::Integrity)?;
    let chain: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(&pem).collect();
    let chain = chain.map_err(|e| load_error(certificate, &e))?;
    let expiry = check_external_chain(&chain, CertificateUsage::Server)
        .map_err(|e| load_error(certificate, &e))?;
    let secret =
        parse_private_key(&read(key, Protection::Secret)?).map_err(|e| load_error(key, &e))?;
    let mut scram = ScramServerAuth::new();
    // RFC 5929 defines no channel binding for a certificate with an Ed25519 signature. libpq fails
    // if the server offers channel binding with such a certificate.
    if !chain.first().is_some_and(|der| der[..der.len().saturating_sub(64)].ends_with(ED25519)) {
        scram.configure_certificate(&pem).map_err(|e| load_error(certificate, &e))?;
    }
    #[expect(deprecated, reason = "aws-lc-rs would add 4 MB")]
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let config = ServerConfig::builder_with_provider(provider)
        .with_protocol_versions(&[&rustls::version::TLS13])
        .and_then(|builder| builder.with_no_client_auth().with_single_cert(chain, secret));
    let mut config = config.map_err(|e| load_error(certificate, &e))?;
    config.alpn_protocols = vec![ALPN_PROTOCOL.to_vec()];
    Ok(Certificate { acceptor: Arc::new(config).into(), scram, expiry })
}
