//! Creates, signs and reads certificates. All new keys are ECDSA P-256.

use std::fmt::Display;
use std::fs::{self, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt, PermissionsExt, fchown};
use std::path::{Path, PathBuf};

use jiff::Timestamp;
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa,
    KeyPair, KeyUsagePurpose, SanType,
};
use serde::Serialize;
use tempfile::NamedTempFile;
use tenure::base::user_file::UserFile;
use tenure::node::{check_certificate, is_renewal_due, parse_signing_key};
use x509_parser::extensions::GeneralName;
use x509_parser::pem::Pem;
use x509_parser::time::ASN1Time;

use super::issuer::Issuer;
use crate::error::{Error, Result};
use crate::output::notice;

pub const SCHEME: &str = "tenure://";
const GROUP_READ: u32 = 0o040;
const CA_DAYS: u16 = 3650;
const SECONDS_PER_DAY: i64 = 86_400;
/// A new certificate is valid from this long ago, so that a machine with a slow clock accepts it.
const BACKDATING_S: i64 = 300;

pub type Cause = Box<dyn std::error::Error>;

/// The paths of a certificate and its private key.
pub struct Files {
    pub certificate: PathBuf,
    pub key: PathBuf,
}

impl Files {
    pub fn new(dir: &Path, name: &str) -> Files {
        Files { certificate: dir.join(format!("{name}.pem")), key: dir.join(format!("{name}.key")) }
    }

    /// Generates a key, and replaces both files with that key and the PEM certificate from `sign`.
    fn generate(&self, sign: impl FnOnce(&KeyPair) -> Result<String, Cause>) -> Result<()> {
        let path = self.certificate.display();
        let failed = |cause: Cause| invalid(format_args!("create {path}"), cause);
        let key = KeyPair::generate().map_err(|error| failed(error.into()))?;
        self.replace(&sign(&key).map_err(failed)?, &key.serialize_pem())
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
pub struct CertificateAuthority {
    issuer: Issuer,
    /// The contents of the file that the nodes load as `tls_ca`.
    trusted: String,
}

impl CertificateAuthority {
    /// Writes a new self-signed CA to `files`.
    pub fn create(cluster: &str, files: &Files) -> Result<()> {
        let mut params = parameters(&format!("{cluster} CA"), CA_DAYS)?;
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        files.generate(|key| Ok(params.self_signed(key)?.pem()))
    }

    /// Reads a CA. During a CA rotation, the certificate file contains several certificates. This
    /// function selects the certificate that matches the private key.
    pub fn read(files: &Files) -> Result<CertificateAuthority> {
        let (key_path, path) = (files.key.display(), files.certificate.display());
        let key = parse_signing_key(read_pem(&files.key)?.as_bytes())
            .map_err(|cause| invalid(format_args!("read {key_path}"), cause))?;
        let trusted = read_pem(&files.certificate)?;
        let pems = parse_certificates(&files.certificate, &trusted)?;
        let own = pems.iter().flat_map(Pem::parse_x509).filter(|certificate| {
            key.public_key().is_some_and(|public| *public == *certificate.public_key().raw)
        });
        let Some(certificate) = own.min_by_key(|own| !own.validity().is_valid()) else {
            let cause = format_args!("{key_path} is not the key of a certificate in {path}");
            return Err(invalid("issue certificates", cause));
        };
        let issuer = Issuer::new(&certificate, &*key)
            .ok_or_else(|| invalid(format_args!("read {key_path}"), "unsupported type of key"))?;
        Ok(CertificateAuthority { issuer, trusted })
    }

    /// Writes a new key and a certificate for `uri` to `files`, unless a node would reject them.
    pub fn issue(&self, uri: &str, days: u16, files: &Files) -> Result<()> {
        let mut params = parameters("node", days)?;
        params.extended_key_usages =
            vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        files.generate(|key| {
            params.subject_alt_names = vec![SanType::URI(uri.try_into()?)];
            let (certificate, key) = (self.issuer.sign(params, key)?, key.serialize_pem());
            let (key, ca) = (key.as_bytes(), self.trusted.as_bytes());
            check_certificate(certificate.as_bytes(), Some(key), Some(ca))
                .map_err(|cause| format!("a node would reject it: {cause}"))?;
            Ok(certificate)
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
    /// The URI among the subject alternative names that identifies a node, or else the first.
    pub uri: Option<String>,
    /// Whole days until the certificate expires. Negative if it has expired.
    pub days_left: i64,
    /// Whether a certificate in the file is due for renewal.
    #[serde(skip)]
    pub is_due: bool,
}

impl Summary {
    /// Reads the identity of a file's first certificate, and the earliest expiry in the file.
    pub fn read(path: &Path) -> Result<Summary> {
        let malformed =
            || invalid(format_args!("read {}", path.display()), "expected a PEM certificate");
        let pems = parse_certificates(path, &read_pem(path)?)?;
        let certificate =
            pems.first().and_then(|pem| pem.parse_x509().ok()).ok_or_else(malformed)?;
        let extension = certificate.subject_alternative_name().map_err(|_| malformed())?;
        let names = extension.iter().flat_map(|extension| &extension.value.general_names);
        let uris = names.filter_map(|name| match name {
            GeneralName::URI(uri) => Some((*uri).to_owned()),
            _ => None,
        });
        let uri = uris.min_by_key(|uri| !uri.starts_with(SCHEME));
        let periods = pems.iter().flat_map(Pem::parse_x509).map(|certificate| {
            let validity = certificate.validity();
            (validity.not_before.timestamp(), validity.not_after.timestamp())
        });
        let now = Timestamp::now();
        let is_due =
            periods.clone().any(|(start, end)| is_renewal_due(end - start, end - now.as_second()));
        let expiry_ms = periods.map(|(_, end)| end).min().ok_or_else(malformed)? * 1000;
        let days_left = (expiry_ms - now.as_millisecond()).div_euclid(SECONDS_PER_DAY * 1000);
        Ok(Summary { uri, days_left, is_due })
    }
}

pub fn read_pem(path: &Path) -> Result<String> {
    Ok(UserFile::open_unprotected(path)?.lossy_text()?)
}

fn parse_certificates(path: &Path, text: &str) -> Result<Vec<Pem>> {
    let action = format!("read {}", path.display());
    let blocks: Result<Vec<Pem>, _> = Pem::iter_from_buffer(text.as_bytes()).collect();
    let mut blocks = blocks.map_err(|error| invalid(&action, error))?;
    blocks.retain(|block| block.label == "CERTIFICATE");
    Ok(blocks)
}

fn invalid(action: impl Display, cause: impl Display) -> Error {
    Error::failed("certificate", format!("cannot {action}: {cause}"))
}
