//! Signs certificates for a CA that any tool may have created.
//!
//! A certificate's issuer must equal the CA's subject byte for byte. rcgen keeps a name as a map,
//! which loses a repeated attribute, and with `ring` it reads only PKCS #8 keys. It therefore only
//! drafts the certificate. The CA's name is then copied in, and the key signs through rustls.

use pem::{EncodeConfig, LineEnding};
use rcgen::{CertificateParams, KeyIdMethod, KeyPair};
use rustls::SignatureScheme;
use rustls::pki_types::{AlgorithmIdentifier, alg_id};
use rustls::sign::{Signer, SigningKey};
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::ParsedExtension;

use super::x509::Cause;

const ALGORITHMS: [(SignatureScheme, AlgorithmIdentifier); 4] = [
    (SignatureScheme::ECDSA_NISTP256_SHA256, alg_id::ECDSA_SHA256),
    (SignatureScheme::ECDSA_NISTP384_SHA384, alg_id::ECDSA_SHA384),
    (SignatureScheme::ED25519, alg_id::ED25519),
    (SignatureScheme::RSA_PKCS1_SHA256, alg_id::RSA_PKCS1_SHA256),
];

/// What a CA puts into the certificates that it signs.
pub struct Issuer {
    /// The CA's subject, in DER.
    name: Vec<u8>,
    key_id: Option<Vec<u8>>,
    /// The signature algorithm, in DER.
    algorithm: Vec<u8>,
    signer: Box<dyn Signer>,
}

impl Issuer {
    /// Returns `None` if the key signs with none of the supported algorithms.
    pub fn new(ca: &X509Certificate<'_>, key: &dyn SigningKey) -> Option<Issuer> {
        let (signer, algorithm) = ALGORITHMS.iter().find_map(|(scheme, algorithm)| {
            Some((key.choose_scheme(&[*scheme])?, sequence(&[algorithm.as_ref()])))
        })?;
        let key_id =
            ca.iter_extensions().find_map(|extension| match extension.parsed_extension() {
                ParsedExtension::SubjectKeyIdentifier(id) => Some(id.0.to_vec()),
                _ => None,
            });
        Some(Issuer { name: ca.subject().as_raw().to_vec(), key_id, algorithm, signer })
    }

    /// Returns a PEM certificate for `key`.
    pub fn sign(&self, mut params: CertificateParams, key: &KeyPair) -> Result<String, Cause> {
        let mut ca = CertificateParams::default();
        if let Some(id) = &self.key_id {
            ca.key_identifier_method = KeyIdMethod::PreSpecified(id.clone());
            params.use_authority_key_identifier_extension = true;
        }
        let draft = params.signed_by(key, &rcgen::Issuer::new(ca, key))?;
        // RFC 5280, section 4.1, gives the order of the fields.
        let parts = fields_of(draft.der())?;
        let fields = fields_of(parts.first().ok_or("the draft is empty")?)?;
        let [version, serial_number, _algorithm, _issuer, rest @ ..] = &fields[..] else {
            return Err("the draft is incomplete".into());
        };
        let body = sequence(&[version, serial_number, &self.algorithm, &self.name, &rest.concat()]);
        let signature = self.signer.sign(&body)?;
        let signature = yasna::construct_der(|writer| {
            writer.write_bitvec_bytes(&signature, 8 * signature.len());
        });
        let der = sequence(&[&body, &self.algorithm, &signature]);
        let format = EncodeConfig::new().set_line_ending(LineEnding::LF);
        Ok(pem::encode_config(&pem::Pem::new("CERTIFICATE", der), format))
    }
}

fn fields_of(sequence: &[u8]) -> yasna::ASN1Result<Vec<Vec<u8>>> {
    yasna::parse_der(sequence, |reader| reader.collect_sequence_of(|field| field.read_der()))
}

fn sequence(fields: &[&[u8]]) -> Vec<u8> {
    yasna::construct_der(|writer| {
        writer.write_sequence(|writer| writer.next().write_der(&fields.concat()));
    })
}
