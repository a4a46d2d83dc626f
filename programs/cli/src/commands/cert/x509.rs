//! Creates, signs and reads certificates. All keys are ECDSA P-256.

use std::fmt::Display;
use std::fs::{self, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt, PermissionsExt, fchown};
use std::path::{Path, PathBuf};

use jiff::Timestamp;
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa,
    Issuer, KeyPair, KeyUsagePurpose, PublicKeyData, SanType,
};
use serde::Serialize;
use tempfile::NamedTempFile;
use tenure::base::user_file::UserFile;
use x509_parser::extensions::GeneralName;
use x509_parser::pem::Pem;
use x509_parser::time::ASN1Time;

use crate::error::{Error, Result};
use crate::output::notice;

const GROUP_READ: u32 = 0o040;
const CA_DAYS: u16 = 3650;
const SECONDS_PER_DAY: i64 = 86_400;
/// A new certificate is valid from this long ago, so that a machine with a slow clock accepts it.
const BACKDATING_S: i64 = 300;

/// The paths of a certificate and its private key.
pub struct Files {
    pub certificate: PathBuf,
    pub key: PathBuf,
}

impl Files {
    pub fn new(dir: &Path, name: &str) -> Files {
        Files { certificate: dir.join(format!("{name}.pem")), key: dir.join(format!("{name}.key")) }
    }

    /// Generates a key, and replaces both files with that key and the certificate from `sign`.
    fn generate(
        &self,
        sign: impl FnOnce(&KeyPair) -> Result<rcgen::Certificate, rcgen::Error>,
    ) -> Result<()> {
        let path = self.certificate.display();
        let (certificate, key) = KeyPair::generate()
            .and_then(|key| Ok((sign(&key)?, key)))
            .map_err(|error| invalid(format_args!("create {path}"), error))?;
        self.replace(&certificate.pem(), &key.serialize_pem())
            .map_err(|error| Error::io(format_args!("write {path} and its key"), &error))
    }

    /// Each file is replaced atomically, but the pair is not. That is safe, because a running node
    /// keeps using its old certificate and key until the two files match each other.
    fn replace(&self, certificate: &str, key: &str) -> io::Result<()> {
        let dir = self.key.parent().unwrap_or(Path::new("."));
        let stage = |text: &str, path: &Path, mut mode| -> io::Result<NamedTempFile> {
            let mut file = NamedTempFile::new_in(dir)?;
            file.write_all(text.as_bytes())?;
            // A node that runs as another user must still be able to read a renewed file.
            if let Ok(old) = fs::metadata(path) {
                match fchown(file.as_file(), Some(old.uid()), Some(old.gid())) {
                    Ok(()) => mode = old.mode() & (mode | GROUP_READ),
                    Err(error) => notice(format_args!(
                        "cannot keep the owner of {}: {error}; run chown on it",
                        path.display()
                    )),
                }
            }
            file.as_file().set_permissions(Permissions::from_mode(mode))?;
            file.as_file().sync_all()?;
            Ok(file)
        };
        let (certificate, key) =
            (stage(certificate, &self.certificate, 0o644)?, stage(key, &self.key, 0o600)?);
        key.persist(&self.key)?;
        certificate.persist(&self.certificate)?;
        Ok(())
    }
}

/// A certificate authority.
pub struct CertificateAuthority(Issuer<'static, KeyPair>);

impl CertificateAuthority {
    /// Writes a new self-signed CA to `files`.
    pub fn create(cluster: &str, files: &Files) -> Result<()> {
        let mut params = parameters(&format!("{cluster} CA"), CA_DAYS)?;
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        files.generate(|key| params.self_signed(key))
    }

    /// Reads a CA. During a CA rotation, the certificate file contains several certificates. This
    /// function selects the certificate that matches the private key.
    pub fn read(files: &Files) -> Result<CertificateAuthority> {
        let (key_path, path) = (files.key.display(), files.certificate.display());
        let key = read_pem(&files.key)?;
        let key = KeyPair::from_pem(&key).map_err(|error| {
            let cause = format_args!("{error}; expected an unencrypted PKCS #8 key");
            invalid(format_args!("read {key_path}"), cause)
        })?;
        let public_key = key.subject_public_key_info();
        let has_key = |pem: &Pem| pem.parse_x509().is_ok_and(|c| c.public_key().raw == public_key);
        let Some(pem) = read_certificates(&files.certificate)?.into_iter().find(has_key) else {
            let cause = format_args!("{key_path} is not the key of a certificate in {path}");
            return Err(invalid("issue certificates", cause));
        };
        Issuer::from_ca_cert_der(&pem.contents.into(), key)
            .map(CertificateAuthority)
            .map_err(|error| invalid(format_args!("read {path}"), error))
    }

    /// Writes a new key and a certificate for `uri` to `files`.
    pub fn issue(&self, uri: &str, days: u16, files: &Files) -> Result<()> {
        let mut params = parameters("node", days)?;
        params.extended_key_usages =
            vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        params.use_authority_key_identifier_extension = true;
        files.generate(|key| {
            params.subject_alt_names = vec![SanType::URI(uri.try_into()?)];
            params.signed_by(key, &self.0)
        })
    }
}

/// Returns the parameters of a certificate that is valid for `days` from now.
fn parameters(common_name: &str, days: u16) -> Result<CertificateParams> {
    let now = Timestamp::now().as_second();
    let after = |seconds: i64| {
        ASN1Time::from_timestamp(now + seconds)
            .map(|time| time.to_datetime())
            .map_err(|error| invalid("set the validity period", error))
    };
    let mut params = CertificateParams::default();
    params.not_before = after(-BACKDATING_S)?;
    params.not_after = after(i64::from(days) * SECONDS_PER_DAY)?;
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, common_name);
    Ok(params)
}

/// The identity and the expiry of a certificate.
#[derive(Serialize)]
pub struct Summary {
    /// The first URI among the subject alternative names.
    pub uri: Option<String>,
    /// Whole days until the certificate expires. Negative if it has expired.
    pub days_left: i64,
}

impl Summary {
    /// Reads the identity of a file's first certificate, and the earliest expiry in the file.
    pub fn read(path: &Path) -> Result<Summary> {
        let malformed =
            || invalid(format_args!("read {}", path.display()), "expected a PEM certificate");
        let pems = read_certificates(path)?;
        let certificate =
            pems.first().and_then(|pem| pem.parse_x509().ok()).ok_or_else(malformed)?;
        let extension = certificate.subject_alternative_name().map_err(|_| malformed())?;
        let mut names = extension.iter().flat_map(|extension| &extension.value.general_names);
        let uri = names.find_map(|name| match name {
            GeneralName::URI(uri) => Some((*uri).to_owned()),
            _ => None,
        });
        let ends =
            pems.iter().flat_map(Pem::parse_x509).map(|c| c.validity().not_after.timestamp());
        let expiry_ms = ends.min().ok_or_else(malformed)? * 1000;
        let remaining_ms = expiry_ms - Timestamp::now().as_millisecond();
        Ok(Summary { uri, days_left: remaining_ms.div_euclid(SECONDS_PER_DAY * 1000) })
    }
}

fn read_pem(path: &Path) -> Result<String> {
    Ok(UserFile::open_unprotected(path)?.lossy_text()?)
}

fn read_certificates(path: &Path) -> Result<Vec<Pem>> {
    let action = format!("read {}", path.display());
    let text = read_pem(path)?;
    let blocks: Result<Vec<Pem>, _> = Pem::iter_from_buffer(text.as_bytes()).collect();
    let mut blocks = blocks.map_err(|error| invalid(&action, error))?;
    blocks.retain(|block| block.label == "CERTIFICATE");
    Ok(blocks)
}

fn invalid(action: impl Display, cause: impl Display) -> Error {
    Error::failed("certificate", format!("cannot {action}: {cause}"))
}
