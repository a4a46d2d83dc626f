//! Decides whether a certificate chain is trusted.
//!
//! The decision has two steps. [`Trust::verify`] checks the signatures and the usage, which never
//! change. [`Trust::check`] checks what can change while a connection is open: the CAs, the
//! revocation list and expiry. It needs no cryptography, so it is repeated for every connection.
//! A process applies both steps to its own certificate too.

use std::collections::HashSet;
use std::time::Duration;

use rustls::pki_types::{CertificateDer, TrustAnchor, UnixTime};
use webpki::{EndEntityCert, KeyUsage};

use super::cert::{Fingerprint, Validity, fingerprint};
use super::renewal::{NextRenewal, is_renewal_due};
use crate::base::code::code_enum;
use crate::base::{Clock, SystemClock, thread};

code_enum! {
    /// The position of a certificate in its chain.
    pub enum ChainLink {
        /// The certificate of the process itself.
        Leaf = "leaf",
        /// A CA certificate that follows the leaf in `tls_cert`.
        Intermediate = "intermediate",
        /// A certificate in `tls_ca`.
        Root = "root",
    }
}

impl ChainLink {
    /// Returns the noun that messages use.
    pub fn noun(self) -> &'static str {
        match self {
            ChainLink::Leaf => "certificate",
            ChainLink::Intermediate => "intermediate certificate",
            ChainLink::Root => "CA certificate",
        }
    }
}

/// The side of a connection that presents a certificate.
#[derive(Clone, Copy, Debug)]
pub enum CertificateUsage {
    /// The acceptor.
    Server,
    /// The dialler.
    Client,
}

impl CertificateUsage {
    fn key_usage(self) -> KeyUsage {
        match self {
            CertificateUsage::Server => KeyUsage::server_auth(),
            CertificateUsage::Client => KeyUsage::client_auth(),
        }
    }

    /// Explains why the verification for this usage has failed.
    pub(super) fn explain(self, error: &webpki::Error) -> String {
        use webpki::Error::*;
        let usage = match self {
            CertificateUsage::Server => "serverAuth",
            CertificateUsage::Client => "clientAuth",
        };
        match error {
            UnknownIssuer | InvalidSignatureForPublicKey => "the certificate was not signed by a \
                 CA in tls_ca, or an intermediate certificate is missing"
                .to_owned(),
            RequiredEkuNotFoundContext(_) => {
                format!("the extended key usage of the certificate does not allow {usage}")
            }
            CertExpired { .. } => "a certificate in the chain has expired".to_owned(),
            CertNotValidYet { time, not_before } => format!(
                "a certificate in the chain is not valid for another {} s; check the clocks",
                not_before.as_secs().saturating_sub(time.as_secs())
            ),
            UnsupportedSignatureAlgorithmContext(_)
            | UnsupportedSignatureAlgorithmForPublicKeyContext(_) => "a certificate in the chain \
                 has an unsupported signature algorithm; sign with ECDSA (P-256 or P-384, with \
                 SHA-256 or SHA-384), Ed25519, or RSA (with SHA-256, SHA-384 or SHA-512)"
                .to_owned(),
            _ => format!("the certificate chain is invalid: {error}"),
        }
    }
}

/// What is remembered of one certificate in a chain.
#[derive(Clone, Copy, Debug)]
pub(super) struct ChainEntry {
    pub link: ChainLink,
    validity: Validity,
    fingerprint: Fingerprint,
}

impl ChainEntry {
    fn parse(link: ChainLink, der: &[u8]) -> Result<ChainEntry, webpki::Error> {
        let validity = Validity::parse(der).ok_or(webpki::Error::BadDer)?;
        Ok(ChainEntry { link, validity, fingerprint: fingerprint(der) })
    }

    /// Returns the seconds until the certificate expires. Not positive once it has expired.
    pub fn expires_s(&self, now: UnixTime) -> i64 {
        self.validity.not_after_s.wrapping_sub(now.as_secs()).cast_signed()
    }

    pub fn renewal(&self, now: UnixTime) -> NextRenewal {
        let Validity { not_before_s, not_after_s } = self.validity;
        let (lifetime_s, expires_s) =
            (not_after_s.wrapping_sub(not_before_s).cast_signed(), self.expires_s(now));
        NextRenewal { link: self.link, expires_s, due: is_renewal_due(lifetime_s, expires_s) }
    }

    fn check_start(&self, now: UnixTime) -> Result<(), String> {
        if now.as_secs() < self.validity.not_before_s {
            return Err(format!("the {} is not valid yet; check the clocks", self.link.noun()));
        }
        Ok(())
    }

    fn check_expiry(&self, now: UnixTime) -> Result<(), String> {
        if self.expires_s(now) <= 0 {
            return Err(format!("the {} has expired; renew it", self.link.noun()));
        }
        Ok(())
    }
}

/// A chain whose signatures lead to a CA. It is not trusted unless it passes [`Trust::check`].
#[derive(Clone, Debug)]
pub(super) struct SignedChain {
    leaf: ChainEntry,
    intermediates: Vec<ChainEntry>,
    anchor: TrustAnchor<'static>,
}

/// The contents of `tls_ca` and `tls_revoked`.
#[derive(Clone, Debug, Default)]
pub(super) struct Trust {
    roots: Vec<(TrustAnchor<'static>, ChainEntry)>,
    pub revoked: HashSet<Fingerprint>,
}

impl Trust {
    pub fn add_root(&mut self, der: &CertificateDer<'_>) -> Result<(), webpki::Error> {
        let anchor = webpki::anchor_from_trusted_cert(der)?.to_owned();
        self.roots.push((anchor, ChainEntry::parse(ChainLink::Root, der)?));
        Ok(())
    }

    /// Verifies the signatures and the usage of a chain that starts with its leaf. An expired chain
    /// passes, so that its rejection can name an owner that the peer cannot have made up.
    pub fn verify(
        &self,
        chain: &[CertificateDer<'_>],
        usage: CertificateUsage,
        now: UnixTime,
    ) -> Result<SignedChain, webpki::Error> {
        let usable = self.roots.iter().filter(|(_, root)| self.is_usable(root, now));
        let usable: Vec<_> = usable.map(|(anchor, _)| anchor.clone()).collect();
        find_path(chain, &usable, usage, now).or_else(|error| {
            let all: Vec<_> = self.roots.iter().map(|(anchor, _)| anchor.clone()).collect();
            let ends = chain.iter().filter_map(|der| Some(Validity::parse(der)?.not_after_s));
            let last_valid = Duration::from_secs(ends.fold(now.as_secs(), u64::min));
            find_path(chain, &all, usage, UnixTime::since_unix_epoch(last_valid)).map_err(|_| error)
        })
    }

    /// Checks that the CA's validity period has begun, as [`Trust::verify`] does for the rest of
    /// the chain. This is not repeated, so that a clock that steps back closes no connection.
    pub fn check_root_start(&self, chain: &SignedChain, now: UnixTime) -> Result<(), String> {
        self.root(chain, now).map_or(Ok(()), |root| root.check_start(now))
    }

    pub fn root_fingerprints(&self) -> HashSet<Fingerprint> {
        self.roots.iter().map(|(_, root)| root.fingerprint).collect()
    }

    /// Checks that the chain's CA is still listed, and that no certificate in the chain is revoked
    /// or has expired.
    pub fn check(&self, chain: &SignedChain, now: UnixTime) -> Result<(), String> {
        let root = self.root(chain, now).ok_or("the CA has been removed from tls_ca")?;
        let mut entries = [&chain.leaf, root].into_iter().chain(&chain.intermediates);
        entries.try_for_each(|entry| self.check_entry(entry, now))
    }

    pub fn first_to_expire(&self, chain: &SignedChain, now: UnixTime) -> ChainEntry {
        self.least(chain, now, |entry| entry.expires_s(now))
    }

    pub fn next_renewal(&self, chain: &SignedChain, now: UnixTime) -> NextRenewal {
        self.least(chain, now, |entry| entry.renewal(now).urgency()).renewal(now)
    }

    fn least<K: Ord>(
        &self,
        chain: &SignedChain,
        now: UnixTime,
        key: impl Fn(&ChainEntry) -> K,
    ) -> ChainEntry {
        let issuers = chain.intermediates.iter().chain(self.root(chain, now)).copied();
        issuers.fold(chain.leaf, |a, b| std::cmp::min_by_key(a, b, &key))
    }

    /// A CA that was renewed with the same key may be listed twice. Returns its best certificate.
    fn root(&self, chain: &SignedChain, now: UnixTime) -> Option<&ChainEntry> {
        let roots = self.roots.iter().filter(|(anchor, _)| *anchor == chain.anchor);
        let roots = roots.map(|(_, root)| root);
        roots.max_by_key(|root| (self.is_usable(root, now), root.expires_s(now)))
    }

    fn is_usable(&self, root: &ChainEntry, now: UnixTime) -> bool {
        root.check_start(now).is_ok() && self.check_entry(root, now).is_ok()
    }

    fn check_entry(&self, entry: &ChainEntry, now: UnixTime) -> Result<(), String> {
        if self.revoked.contains(&entry.fingerprint) {
            return Err(format!("the {} has been revoked", entry.link.noun()));
        }
        entry.check_expiry(now)
    }
}

fn find_path(
    chain: &[CertificateDer<'_>],
    anchors: &[TrustAnchor<'_>],
    usage: CertificateUsage,
    time: UnixTime,
) -> Result<SignedChain, webpki::Error> {
    let (leaf, issuers) = chain.split_first().ok_or(webpki::Error::BadDer)?;
    let (parsed, usage) = (EndEntityCert::try_from(leaf)?, usage.key_usage());
    let algorithms = webpki::ALL_VERIFICATION_ALGS;
    let path = parsed.verify_for_usage(algorithms, anchors, issuers, time, usage, None, None)?;
    let intermediates = path
        .intermediate_certificates()
        .map(|issuer| ChainEntry::parse(ChainLink::Intermediate, &issuer.der()));
    Ok(SignedChain {
        leaf: ChainEntry::parse(ChainLink::Leaf, leaf)?,
        intermediates: intermediates.collect::<Result<_, _>>()?,
        anchor: path.anchor().to_owned(),
    })
}

pub(super) fn unix_time(clock: &dyn Clock) -> UnixTime {
    UnixTime::since_unix_epoch(Duration::from_nanos(clock.realtime_ns()))
}

/// The validity periods in the chain of a listener outside the cluster.
#[derive(Clone, Debug)]
pub struct ChainExpiry(Vec<ChainEntry>);

impl ChainExpiry {
    /// Logs a warning every hour while the `current` chain is about to expire, or has expired.
    pub fn monitor(current: impl Fn() -> ChainExpiry) -> ! {
        loop {
            let now = unix_time(&SystemClock);
            let renewals = current().0.into_iter().map(|entry| entry.renewal(now));
            if let Some(next) = renewals.min_by_key(NextRenewal::urgency).filter(|next| next.due) {
                let when = match u64::try_from(next.expires_s) {
                    Ok(seconds @ 1..) => format!("expires within {} h", seconds.div_ceil(3600)),
                    _ => "has expired".to_owned(),
                };
                tracing::warn!("the {} of the listener {when}; renew it", next.link.noun());
            }
            thread::sleep(Duration::from_secs(3600));
        }
    }
}

/// Checks a chain that is presented outside the cluster, to peers whose CAs are unknown.
///
/// # Errors
/// The cause, if a certificate is outside its validity period, the leaf does not allow `usage`, or
/// the leaf is followed by certificates of which none has signed it.
pub fn check_external_chain(
    chain: &[CertificateDer<'_>],
    usage: CertificateUsage,
) -> Result<ChainExpiry, String> {
    use webpki::Error::*;
    let mut entries = Vec::new();
    let now = unix_time(&SystemClock);
    for (index, der) in chain.iter().enumerate() {
        let link = if index == 0 { ChainLink::Leaf } else { ChainLink::Intermediate };
        let entry = ChainEntry::parse(link, der).map_err(|error| usage.explain(&error))?;
        entry.check_expiry(now)?;
        entry.check_start(now)?;
        entries.push(entry);
    }
    let issuers: Vec<_> = chain.iter().skip(1).flat_map(webpki::anchor_from_trusted_cert).collect();
    match find_path(chain, &issuers, usage, now) {
        Err(error @ RequiredEkuNotFoundContext(_)) => Err(usage.explain(&error)),
        Err(UnknownIssuer | InvalidSignatureForPublicKey) if !issuers.is_empty() => {
            Err("the certificate was not signed by a certificate that follows it".to_owned())
        }
        // Other TLS libraries accept more than webpki does, such as a self-signed CA as the leaf.
        _ => Ok(ChainExpiry(entries)),
    }
}
