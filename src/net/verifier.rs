//! Connects [`Trust::verify`] to rustls.

use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, OtherError, SignatureScheme,
};

use super::trust::{CertificateUsage, Trust};

/// Aborts the TLS handshake unless one of the cluster's CAs has signed the peer's certificate.
/// [`super::handshake`] then checks expiry, revocation and identity, because it can tell the peer
/// what is wrong.
#[derive(Debug)]
pub(super) struct ChainVerifier {
    pub trust: Trust,
    pub algorithms: WebPkiSupportedAlgorithms,
}

impl ChainVerifier {
    fn verify(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        usage: CertificateUsage,
        now: UnixTime,
    ) -> Result<(), Error> {
        use webpki::Error::*;
        let chain = [std::slice::from_ref(leaf), intermediates].concat();
        // The error selects the alert that the peer receives.
        Err(Error::InvalidCertificate(match self.trust.verify(&chain, usage, now) {
            Ok(_) => return Ok(()),
            Err(UnknownIssuer | InvalidSignatureForPublicKey) => CertificateError::UnknownIssuer,
            Err(CertExpired { .. }) => CertificateError::Expired,
            Err(CertNotValidYet { .. }) => CertificateError::NotValidYet,
            Err(RequiredEkuNotFoundContext(_)) => CertificateError::InvalidPurpose,
            Err(error) => CertificateError::Other(OtherError(Arc::new(error))),
        }))
    }
}

/// The methods that both of rustls's traits require.
macro_rules! signature_methods {
    () => {
        fn verify_tls12_signature(
            &self,
            message: &[u8],
            certificate: &CertificateDer<'_>,
            signature: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            verify_tls12_signature(message, certificate, signature, &self.algorithms)
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            certificate: &CertificateDer<'_>,
            signature: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            verify_tls13_signature(message, certificate, signature, &self.algorithms)
        }

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            self.algorithms.supported_schemes()
        }
    };
}

impl ServerCertVerifier for ChainVerifier {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.verify(leaf, intermediates, CertificateUsage::Server, now)?;
        Ok(ServerCertVerified::assertion())
    }

    signature_methods!();
}

impl ClientCertVerifier for ChainVerifier {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.verify(leaf, intermediates, CertificateUsage::Client, now)?;
        Ok(ClientCertVerified::assertion())
    }

    signature_methods!();
}
