//! Extracts the identity and the validity period from an X.509 certificate.

use std::fmt;

use rustls::pki_types::CertificateDer;
use x509_parser::certificate::X509CertificateParser;
use x509_parser::nom::Parser;

use crate::base::{Error, NodeId, Result, Status};

use super::hello::{Party, sanitized};

const SCHEME: &str = "tenure://";

/// The identity in a certificate, taken from its single `tenure://` subject alternative name (SAN)
/// URI: `tenure://<cluster>/<node>` or `tenure://<cluster>/client/<name>`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Certificate {
    /// Name of the cluster for which the certificate is valid.
    pub cluster: String,
    /// The node or client that the certificate identifies.
    pub party: Party,
}

/// SHA-256 of a whole certificate, as printed by `openssl x509 -fingerprint -sha256`.
pub(super) type Fingerprint = [u8; 32];

pub(super) fn fingerprint(der: &[u8]) -> Fingerprint {
    let mut fingerprint = [0; 32];
    fingerprint.copy_from_slice(ring::digest::digest(&ring::digest::SHA256, der).as_ref());
    fingerprint
}

impl Certificate {
    /// Parses a DER-encoded certificate.
    ///
    /// # Errors
    /// [`Status::Refused`] if `der` is not a certificate, or does not identify exactly one node or
    /// client of a cluster.
    pub fn parse(der: &CertificateDer<'_>) -> Result<Certificate> {
        let rejected =
            |cause: String| Error::new(Status::Refused, format!("invalid certificate: {cause}"));
        let parsed = webpki::EndEntityCert::try_from(der).map_err(|e| rejected(e.to_string()))?;
        let mut uris = parsed.valid_uri_names().filter(|uri| uri.starts_with(SCHEME));
        let Some(uri) = uris.next() else {
            return Err(rejected(format!("no subject alternative name {SCHEME}...")));
        };
        if uris.next().is_some() {
            return Err(rejected(format!("more than one subject alternative name {SCHEME}...")));
        }
        let (cluster, party) = name(uri).ok_or_else(|| {
            rejected(format!("{} does not identify a node or client", sanitized(uri)))
        })?;
        Ok(Certificate { cluster, party })
    }
}

impl fmt::Display for Certificate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} of cluster {}", self.party, sanitized(&self.cluster))
    }
}

fn name(uri: &str) -> Option<(String, Party)> {
    let (cluster, party) = uri.strip_prefix(SCHEME)?.split_once('/')?;
    let party = match party.strip_prefix("client/") {
        Some(name) if !name.is_empty() => Party::Client(name.to_owned()),
        None if !party.contains('/') => Party::node(&NodeId::new(party).ok()?),
        _ => return None,
    };
    (!cluster.is_empty()).then(|| (cluster.to_owned(), party))
}

/// A validity period, in seconds since the Unix epoch.
#[derive(Clone, Copy, Debug)]
pub(super) struct Validity {
    pub not_before_s: u64,
    /// The certificate is invalid from this second on.
    pub not_after_s: u64,
}

impl Validity {
    pub fn parse(der: &[u8]) -> Option<Validity> {
        let mut parser = X509CertificateParser::new().with_deep_parse_extensions(false);
        let (_, certificate) = parser.parse(der).ok()?;
        let validity = certificate.validity();
        Some(Validity {
            // Some CAs are valid from a date before the Unix epoch.
            not_before_s: validity.not_before.timestamp().try_into().unwrap_or(0),
            not_after_s: validity.not_after.timestamp().try_into().ok()?,
        })
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    /// Returns the SAN URI that identifies `party`.
    fn uri(cluster: &str, party: &Party) -> String {
        match party {
            Party::Node(id) => format!("{SCHEME}{cluster}/{id}"),
            Party::Client(name) => format!("{SCHEME}{cluster}/client/{name}"),
        }
    }
    use proptest::prelude::*;

    #[test]
    fn parses_validity_times() {
        let key = rcgen::KeyPair::generate().unwrap();
        let mut params = rcgen::CertificateParams::default();
        // Dates from 2050 on have another encoding.
        (params.not_before, params.not_after) =
            (rcgen::date_time_ymd(1960, 1, 1), rcgen::date_time_ymd(2050, 3, 1));
        let validity = Validity::parse(params.self_signed(&key).unwrap().der()).unwrap();
        assert_eq!((validity.not_before_s, validity.not_after_s), (0, 2_529_705_600));
    }

    #[test]
    fn parses_identity_uris() {
        assert_eq!(name("tenure://c/n-1"), Some(("c".into(), Party::Node("n-1".into()))));
        assert_eq!(
            name("tenure://c/client/web/7"),
            Some(("c".into(), Party::Client("web/7".into())))
        );
        for bad in [
            "tenure://c",
            "tenure://c/",
            "tenure:///n",
            "tenure://c/a/b",
            "tenure://c/client/",
            "spiffe://c/n",
            "tenure://c/a b",
        ] {
            assert_eq!(name(bad), None, "{bad}");
        }
        for party in [Party::Node("n".into()), Party::Client("x".into())] {
            assert_eq!(name(&uri("c", &party)), Some(("c".into(), party)));
        }
    }

    proptest! {
        #[test]
        fn parser_never_panics(bytes: Vec<u8>) {
            let _ = Validity::parse(&bytes);
            prop_assert!(Certificate::parse(&CertificateDer::from(bytes)).is_err());
        }

        #[test]
        fn corrupted_certificate_does_not_panic(at: usize, to: u8) {
            let key = rcgen::KeyPair::generate().unwrap();
            let mut params = rcgen::CertificateParams::default();
            params.not_after = rcgen::date_time_ymd(2031, 5, 6);
            let uri = rcgen::SanType::URI("tenure://c/n".try_into().unwrap());
            params.subject_alt_names = vec![uri];
            let mut der = params.self_signed(&key).unwrap().der().to_vec();
            prop_assert_eq!(Validity::parse(&der).unwrap().not_after_s, 1_935_792_000);
            let at = at % der.len();
            der[at] = to;
            let _ = Validity::parse(&der);
            let _ = Certificate::parse(&CertificateDer::from(der));
        }
    }
}
