//! Loads the password and the certificate.

use std::path::Path;
use std::sync::Arc;

use rustls::ServerConfig;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use tenure::base::permissions::{self, Protection};
use tenure::node::{CertificateUsage, ChainExpiry, check_external_chain, parse_private_key};
use tokio_rustls::TlsAcceptor;

const MAX_PASSWORD_BYTES: usize = 4096;

fn read(path: &Path, protection: Protection) -> Result<Vec<u8>, String> {
    permissions::read(path, protection).map_err(|error| error.message().to_owned())
}

/// The passwords that a client may present.
pub type Passwords = Arc<[Vec<u8>]>;

/// Reads the password, and the alternate one unless its file is missing or empty.
pub fn read_passwords(path: &Path, alternate: Option<&Path>) -> Result<Passwords, String> {
    let alternate = alternate.filter(|path| path.metadata().is_ok_and(|file| file.len() > 0));
    [path].into_iter().chain(alternate).map(read_password).collect()
}

/// Reads a password. Unlike the cluster's secrets it may be short, because clients already have it.
fn read_password(path: &Path) -> Result<Vec<u8>, String> {
    let bytes = read(path, Protection::Secret)?;
    let mut lines = bytes.split(|byte| b"\r\n".contains(byte)).filter(|line| !line.is_empty());
    match (lines.next(), lines.next()) {
        (Some(password), None) if password.len() <= MAX_PASSWORD_BYTES => Ok(password.into()),
        _ => Err(format!(
            "cannot load {}: the password must be one line of 1 to {MAX_PASSWORD_BYTES} bytes",
            path.display()
        )),
    }
}

/// A loaded certificate.
pub struct ListenerCertificate {
    pub acceptor: TlsAcceptor,
    pub expiry: ChainExpiry,
}

pub fn read_certificate(certificate: &Path, key: &Path) -> Result<ListenerCertificate, String> {
    let (chain, secret) =
        (read(certificate, Protection::Integrity)?, read(key, Protection::Secret)?);
    let configure = || -> Result<ListenerCertificate, Box<dyn std::error::Error>> {
        let chain = CertificateDer::pem_slice_iter(&chain).collect::<Result<Vec<_>, _>>()?;
        let expiry = check_external_chain(&chain, CertificateUsage::Server)?;
        #[expect(deprecated, reason = "aws-lc-rs would add 4 MB")]
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let config = ServerConfig::builder_with_provider(provider)
            .with_protocol_versions(&[&rustls::version::TLS13, &rustls::version::TLS12])?
            .with_no_client_auth()
            .with_single_cert(chain, parse_private_key(&secret)?)?;
        Ok(ListenerCertificate { acceptor: Arc::new(config).into(), expiry })
    };
    configure().map_err(|error| {
        format!("cannot load {} with the key {}: {error}", certificate.display(), key.display())
    })
}
