//! Extracts the identity and the validity period from an X.509 certificate.

use std::fmt;

use rustls::pki_types::CertificateDer;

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

/// Splits off the next DER element. Returns its tag, its content, and the rest of `der`.
fn element(der: &[u8]) -> Option<(u8, &[u8], &[u8])> {
    let (&tag, rest) = der.split_first()?;
    let (&first, rest) = rest.split_first()?;
    let (length, rest) = if first < 0x80 {
        (usize::from(first), rest)
    } else {
        let count = usize::from(first & 0x7f);
        if count == 0 || count > 4 {
            return None;
        }
        let (bytes, rest) = rest.split_at_checked(count)?;
        (bytes.iter().fold(0, |n, b| n << 8 | usize::from(*b)), rest)
    };
    let (content, rest) = rest.split_at_checked(length)?;
    Some((tag, content, rest))
}

/// A validity period, in seconds since the Unix epoch.
#[derive(Clone, Copy, Debug)]
pub(super) struct Validity {
    pub not_before_s: u64,
    /// The certificate is invalid from this second on.
    pub not_after_s: u64,
}

impl Validity {
    /// Reads `Certificate.tbsCertificate.validity` (RFC 5280, section 4.1).
    pub fn parse(der: &[u8]) -> Option<Validity> {
        let (_, certificate, _) = element(der)?;
        let (_, mut rest, _) = element(certificate)?;
        let (tag, _, after) = element(rest)?;
        // Skip the optional version field, which has the explicit tag 0.
        if tag == 0xa0 {
            rest = after;
        }
        // Skip the serial number, signature algorithm and issuer.
        for _ in 0..3 {
            rest = element(rest)?.2;
        }
        let (_, validity, _) = element(rest)?;
        let (tag, time, rest) = element(validity)?;
        // Some CAs are valid from a date before the Unix epoch.
        let not_before_s = seconds(tag, time).unwrap_or(0);
        let (tag, time, _) = element(rest)?;
        Some(Validity { not_before_s, not_after_s: seconds(tag, time)? })
    }
}

/// Converts a UTCTime (`YYMMDDHHMMSSZ`) or GeneralizedTime (`YYYYMMDDHHMMSSZ`) to seconds since
/// the Unix epoch. RFC 5280 requires both to be in UTC.
fn seconds(tag: u8, time: &[u8]) -> Option<u64> {
    let digits = time.strip_suffix(b"Z")?;
    if !digits.iter().all(u8::is_ascii_digit) {
        return None;
    }
    let number = |part: &[u8]| part.iter().fold(0u64, |n, d| n * 10 + u64::from(d - b'0'));
    let (year, rest) = match (tag, digits.len()) {
        (0x17, 12) => match number(&digits[..2]) {
            yy @ 50.. => (1900 + yy, &digits[2..]),
            yy => (2000 + yy, &digits[2..]),
        },
        (0x18, 14) => (number(&digits[..4]), &digits[4..]),
        _ => return None,
    };
    let [month, day, hour, minute, second] = [0, 2, 4, 6, 8].map(|at| number(&rest[at..at + 2]));
    if year < 1970
        || !(1..=12).contains(&month)
        || !(1..=31).contains(&day)
        || hour > 23
        || minute > 59
        || second > 60
    {
        return None;
    }
    // Count years from March, so that the leap day is the last day of the year.
    let (y, m) = if month > 2 { (year, month - 3) } else { (year - 1, month + 9) };
    let days = 365 * y + y / 4 - y / 100 + y / 400 + (153 * m + 2) / 5 + day - 1;
    // 719,468 is the number of days from 0000-03-01 to 1970-01-01.
    Some((days - 719_468) * 86_400 + hour * 3600 + minute * 60 + second)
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
        assert_eq!(seconds(0x17, b"700101000000Z"), Some(0));
        assert_eq!(seconds(0x17, b"240229235959Z"), Some(1_709_251_199));
        assert_eq!(seconds(0x18, b"20500301000000Z"), Some(2_529_705_600));
        assert_eq!(seconds(0x17, b"490101000000Z"), Some(2_493_072_000));
        for bad in [
            &b"240229235959"[..],
            b"2402292359590Z",
            b"241329235959Z",
            b"xx0229235959Z",
            b"500101000000Z",
        ] {
            assert_eq!(seconds(0x17, bad), None, "{bad:?}");
        }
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
            let _ = seconds(0x17, &bytes);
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
