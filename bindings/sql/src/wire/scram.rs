//! SCRAM-SHA-256 for the server (RFC 5802, RFC 7677): both sides prove that they know a password,
//! and neither says it.

use std::num::NonZeroU32;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use ring::{digest, hmac, pbkdf2};

use super::clients::is_same;

/// Name of the mechanism.
pub const SCRAM: &str = "SCRAM-SHA-256";
/// Name of the mechanism that is bound to the server's certificate.
pub const SCRAM_PLUS: &str = "SCRAM-SHA-256-PLUS";
/// Binding that PostgreSQL's clients know: the hash of the server's certificate.
const BINDING: &str = "tls-server-end-point";
/// Rounds in which a password is hashed, as PostgreSQL does it.
pub const ITERATIONS: u32 = 4096;

/// Proof of a password, in the form of PostgreSQL: `SCRAM-SHA-256$4096:salt$stored:server`.
#[derive(Clone, PartialEq, Eq)]
pub struct Verifier {
    pub(super) iterations: u32,
    pub(super) salt: Vec<u8>,
    pub(super) stored_key: Vec<u8>,
    pub(super) server_key: Vec<u8>,
}

/// Writes no secret: a verifier in a log would be one.
impl std::fmt::Debug for Verifier {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Verifier")
    }
}

impl std::fmt::Display for Verifier {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let [salt, stored, server] =
            [&self.salt, &self.stored_key, &self.server_key].map(|bytes| BASE64.encode(bytes));
        write!(f, "{SCRAM}${}:{salt}${stored}:{server}", self.iterations)
    }
}

pub(super) fn sign(key: &[u8], text: &[u8]) -> Vec<u8> {
    hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, key), text).as_ref().to_vec()
}

fn hash(bytes: &[u8]) -> Vec<u8> {
    digest::digest(&digest::SHA256, bytes).as_ref().to_vec()
}

impl Verifier {
    /// Reads a verifier.
    pub fn parse(text: &str) -> Option<Verifier> {
        let (first, keys) = text.strip_prefix(SCRAM)?.strip_prefix('$')?.split_once('$')?;
        let ((iterations, salt), (stored, server)) =
            (first.split_once(':')?, keys.split_once(':')?);
        let verifier = Verifier {
            iterations: iterations.parse().ok().filter(|rounds| *rounds > 0)?,
            salt: BASE64.decode(salt).ok()?,
            stored_key: BASE64.decode(stored).ok()?,
            server_key: BASE64.decode(server).ok()?,
        };
        let length = digest::SHA256_OUTPUT_LEN;
        let fits = verifier.stored_key.len() == length && verifier.server_key.len() == length;
        fits.then_some(verifier)
    }

    /// Makes the verifier of a password, which has printable ASCII characters only: clients change
    /// others before they hash them.
    pub fn new(password: &str, salt: &[u8]) -> Verifier {
        let mut salted = [0; digest::SHA256_OUTPUT_LEN];
        let rounds = NonZeroU32::new(ITERATIONS).unwrap_or(NonZeroU32::MIN);
        let algorithm = pbkdf2::PBKDF2_HMAC_SHA256;
        pbkdf2::derive(algorithm, rounds, salt, password.as_bytes(), &mut salted);
        Verifier {
            iterations: ITERATIONS,
            salt: salt.to_vec(),
            stored_key: hash(&sign(&salted, b"Client Key")),
            server_key: sign(&salted, b"Server Key"),
        }
    }
}

/// An exchange whose first message has arrived.
#[derive(Debug)]
pub struct Exchange<'v> {
    verifier: &'v Verifier,
    /// Bytes that the client's next message has to repeat.
    binding: Vec<u8>,
    nonce: String,
    client_first: String,
    server_first: String,
}

impl<'v> Exchange<'v> {
    /// Reads the client's first message. `binding` is the hash of the certificate, if the
    /// mechanism [`SCRAM_PLUS`] was offered. Returns `None` for what is no such message, and for a
    /// client that was made to believe that there is no such mechanism.
    pub fn begin(
        verifier: &'v Verifier,
        mechanism: &str,
        message: &[u8],
        binding: Option<&[u8]>,
        own_nonce: &str,
    ) -> Option<Exchange<'v>> {
        let text = std::str::from_utf8(message).ok()?;
        let (flag, rest) = text.split_once(',')?;
        // A second identity, between the commas, is not supported.
        let client_first = rest.strip_prefix(',')?;
        let mut bound = format!("{flag},,").into_bytes();
        match (mechanism, flag, binding) {
            (SCRAM, "n", _) | (SCRAM, "y", None) => {}
            (SCRAM_PLUS, _, Some(hash)) if flag.strip_prefix("p=") == Some(BINDING) => {
                bound.extend_from_slice(hash);
            }
            _ => return None,
        }
        let mut fields = client_first.split(',');
        fields.next()?.strip_prefix("n=")?;
        let client_nonce = fields.next()?.strip_prefix("r=").filter(|nonce| !nonce.is_empty())?;
        let nonce = format!("{client_nonce}{own_nonce}");
        let (salt, rounds) = (BASE64.encode(&verifier.salt), verifier.iterations);
        let server_first = format!("r={nonce},s={salt},i={rounds}");
        let client_first = client_first.to_owned();
        Some(Exchange { verifier, binding: bound, nonce, client_first, server_first })
    }

    /// Returns the answer to the client's first message.
    pub fn answer(&self) -> &str {
        &self.server_first
    }

    /// Reads the client's last message. Returns the server's proof, or `None` if the client does
    /// not know the password.
    pub fn finish(self, message: &[u8]) -> Option<String> {
        let (without_proof, proof) = std::str::from_utf8(message).ok()?.rsplit_once(",p=")?;
        let mut fields = without_proof.split(',');
        let binding = BASE64.decode(fields.next()?.strip_prefix("c=")?).ok()?;
        let nonce = fields.next()?.strip_prefix("r=")?;
        let proof = BASE64.decode(proof).ok()?;
        let all = format!("{},{},{without_proof}", self.client_first, self.server_first);
        let signature = sign(&self.verifier.stored_key, all.as_bytes());
        let client_key: Vec<u8> = proof.iter().zip(&signature).map(|(a, b)| a ^ b).collect();
        let known = binding == self.binding
            && nonce == self.nonce
            && proof.len() == signature.len()
            && is_same(&hash(&client_key), &self.verifier.stored_key);
        let own = sign(&self.verifier.server_key, all.as_bytes());
        known.then(|| format!("v={}", BASE64.encode(own)))
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    /// Example of RFC 7677, section 3.
    #[test]
    fn the_exchange_is_that_of_the_rfc() {
        let salt = BASE64.decode("W22ZaJ0SNY7soEsUEjb6gQ==").unwrap();
        let verifier = Verifier::new("pencil", &salt);
        assert_eq!(Verifier::parse(&verifier.to_string()), Some(verifier.clone()));
        let begin = |mechanism, message: &str, binding| {
            let own = "%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0";
            Exchange::begin(&verifier, mechanism, message.as_bytes(), binding, own)
        };
        let first = "n,,n=user,r=rOprNGfwEbeRWgbNEkqO";
        let exchange = begin(SCRAM, first, None).unwrap();
        assert_eq!(
            exchange.answer(),
            "r=rOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0,s=W22ZaJ0SNY7soEsUEjb6gQ==,i=4096"
        );
        let last = "c=biws,r=rOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0,\
                    p=dHzbZapWIk4jUhN+Ute9ytag9zjfMHgsqmmiz7AndVQ=";
        let proof = exchange.finish(last.as_bytes()).unwrap();
        assert_eq!(proof, "v=6rriTRBi23WpRR/wtup+mMhUZUn/dB5nLTJRsjl95G4=");

        let wrong = last.replace("p=dHz", "p=dHy");
        assert_eq!(begin(SCRAM, first, None).unwrap().finish(wrong.as_bytes()), None);
        // A client that could have used the binding was told that there is none.
        assert!(begin(SCRAM, &first.replacen('n', "y", 1), Some(&[1])).is_none());
        assert!(begin(SCRAM_PLUS, first, Some(&[1])).is_none());
    }
}
