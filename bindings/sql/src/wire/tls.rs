//! [`Certificate`]: the server's certificate and key, and the hash to which passwords are bound.

use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::SystemTime;

use ring::digest;
use rustls::ServerConfig;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tenure::base::sync::lock;

use crate::report;

/// Protocol that clients may name in the handshake.
pub const PROTOCOL: &[u8] = b"postgresql";

/// A certificate that was read.
#[derive(Clone, Debug)]
pub struct Certificate {
    pub config: Arc<ServerConfig>,
    /// Hash of the certificate by the algorithm that RFC 5929 wants; `None` if it wants none.
    pub binding: Option<Vec<u8>>,
}

/// Files with the certificate and its key. They are read again when they have changed.
#[derive(Debug)]
pub struct CertificateFiles {
    certificate: PathBuf,
    key: PathBuf,
    current: Mutex<(Option<[SystemTime; 2]>, Certificate)>,
}

impl CertificateFiles {
    /// Reads the files.
    ///
    /// # Errors
    /// The text says what is wrong with them.
    pub fn open(certificate: PathBuf, key: PathBuf) -> Result<CertificateFiles, String> {
        let current = Mutex::new((changed(&certificate, &key), read(&certificate, &key)?));
        Ok(CertificateFiles { certificate, key, current })
    }

    /// Returns the certificate for a new connection. One that cannot be read does not replace the
    /// one before.
    pub fn current(&self) -> Certificate {
        let mut current = lock(&self.current);
        let changed = changed(&self.certificate, &self.key);
        if changed.is_some() && changed != current.0 {
            current.0 = changed;
            match read(&self.certificate, &self.key) {
                Ok(certificate) => current.1 = certificate,
                Err(error) => report(format_args!("{error}; the certificate before it stays")),
            }
        }
        current.1.clone()
    }
}

fn changed(certificate: &PathBuf, key: &PathBuf) -> Option<[SystemTime; 2]> {
    let time = |path: &PathBuf| std::fs::metadata(path).and_then(|about| about.modified()).ok();
    Some([time(certificate)?, time(key)?])
}

fn read(certificate: &PathBuf, key: &PathBuf) -> Result<Certificate, String> {
    let in_file = |path: &PathBuf, e: &dyn std::fmt::Display| format!("{}: {e}", path.display());
    let chain = CertificateDer::pem_file_iter(certificate).and_then(Iterator::collect);
    let chain: Vec<CertificateDer<'static>> = chain.map_err(|e| in_file(certificate, &e))?;
    let secret = PrivateKeyDer::from_pem_file(key).map_err(|e| in_file(key, &e))?;
    let binding = chain.first().and_then(|own| binding(own));
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let config = ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .and_then(|builder| builder.with_no_client_auth().with_single_cert(chain, secret));
    let mut config = config.map_err(|e| in_file(certificate, &e))?;
    config.alpn_protocols = vec![PROTOCOL.to_vec()];
    Ok(Certificate { config: Arc::new(config), binding })
}

/// Returns the hash of a certificate for `tls-server-end-point` (RFC 5929, section 4.1): by the
/// hash of the certificate's own signature, but SHA-256 for MD5 and SHA-1.
fn binding(certificate: &[u8]) -> Option<Vec<u8>> {
    let (whole, _) = element(certificate)?;
    let (_, rest) = element(whole)?;
    let (algorithm, _) = element(rest)?;
    let (name, _) = element(algorithm)?;
    let hash = match name {
        // RSA with MD5, SHA-1 and SHA-256; ECDSA with SHA-1 and SHA-256.
        [0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 1, 1, 4 | 5 | 11]
        | [0x2a, 0x86, 0x48, 0xce, 0x3d, 4, 1]
        | [0x2a, 0x86, 0x48, 0xce, 0x3d, 4, 3, 2] => &digest::SHA256,
        [0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 1, 1, 12]
        | [0x2a, 0x86, 0x48, 0xce, 0x3d, 4, 3, 3] => &digest::SHA384,
        [0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 1, 1, 13]
        | [0x2a, 0x86, 0x48, 0xce, 0x3d, 4, 3, 4] => &digest::SHA512,
        // Ed25519 and RSA-PSS name no hash here.
        _ => return None,
    };
    Some(digest::digest(hash, certificate).as_ref().to_vec())
}

/// Splits DER after its first element. Returns the contents of that, and the rest.
fn element(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    let (head, length) = match bytes.get(1)? {
        short @ 0..0x80 => (2, usize::from(*short)),
        long => {
            let count = usize::from(long & 0x7f);
            let digits = bytes.get(2..2 + count).filter(|_| count <= 4)?;
            (2 + count, digits.iter().fold(0, |sum, digit| sum << 8 | usize::from(*digit)))
        }
    };
    let end = head.checked_add(length)?;
    Some((bytes.get(head..end)?, &bytes[end..]))
}
