//! Loads the password and the certificate.

use std::path::Path;
use std::sync::Arc;

use rustls::ServerConfig;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use tenure::base::permissions::Protection;
use tenure::base::user_file::UserFile;
use tenure::node::{CertificateUsage, ChainExpiry, check_external_chain, parse_private_key};
use tokio_rustls::TlsAcceptor;

const MAX_PASSWORD_BYTES: usize = 4096;

fn read_pem(path: &Path, protection: Protection) -> Result<Vec<u8>, String> {
    let text = UserFile::open(path, protection).and_then(|file| file.lossy_text());
    text.map(String::into_bytes).map_err(|error| error.message().to_owned())
}

/// The passwords that a client may present.
pub type Passwords = Arc<[Vec<u8>]>;

/// Reads the password, and the alternate one unless its file is missing or blank. Unlike the
/// cluster's secrets they may be short, because clients already have them.
pub fn read_passwords(path: &Path, alternate: Option<&Path>) -> Result<Passwords, String> {
    let mut passwords = vec![read_password(path)?.ok_or_else(|| invalid_password(path))?];
    if let Some(path) = alternate.filter(|path| path.metadata().is_ok_and(|file| file.len() > 0)) {
        passwords.extend(read_password(path)?);
    }
    Ok(passwords.into())
}

/// Returns `None` if the file is blank.
fn read_password(path: &Path) -> Result<Option<Vec<u8>>, String> {
    let file = UserFile::open(path, Protection::Secret);
    let password = file.map_err(|error| error.message().to_owned())?.secret();
    // UTF-16 has NUL bytes, and no client would send them.
    if password.len() > MAX_PASSWORD_BYTES || password.iter().any(|byte| b"\0\r\n".contains(byte)) {
        return Err(invalid_password(path));
    }
    Ok(Some(password).filter(|password| !password.is_empty()))
}

fn invalid_password(path: &Path) -> String {
    format!(
        "cannot load {}: the password must be one line of 1 to {MAX_PASSWORD_BYTES} bytes in UTF-8",
        path.display()
    )
}

/// A loaded certificate.
pub struct ListenerCertificate {
    pub acceptor: TlsAcceptor,
    pub expiry: ChainExpiry,
}

pub fn read_certificate(certificate: &Path, key: &Path) -> Result<ListenerCertificate, String> {
    let (chain, secret) =
        (read_pem(certificate, Protection::Integrity)?, read_pem(key, Protection::Secret)?);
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
