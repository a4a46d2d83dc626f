//! Shared-secret authentication for plaintext connections. It keeps other users of the same machine
//! from connecting.
//!
//! Authentication is mutual challenge-response. Each side sends an HMAC-SHA256 over three values:
//! its role, a nonce chosen by the other side, and its own hello. The role is dialler for the side
//! that opened the connection, and acceptor for the other. The nonce prevents replay, and the role
//! prevents an attacker from sending a side's own proof back to that side. The secret itself is
//! never sent. Messages after the handshake are neither encrypted nor authenticated.

use std::fmt;
use std::path::Path;

use ring::hmac;

use crate::base::codec::{self, Decode, Encode, EnvelopeKind};
use crate::base::{Result, secret_file};

/// A shared secret. It never appears in logs, errors or status output.
pub struct Secret(hmac::Key);

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret")
    }
}

/// The side that produces a proof. One side's proof is not valid for the other side.
#[derive(Clone, Copy)]
pub(super) enum Prover {
    Dialler,
    Acceptor,
}

/// The acceptor's nonce, which the dialler must include in the HMAC of its proof.
#[derive(Encode, Decode)]
pub(super) struct Challenge {
    pub nonce: u128,
}

/// Proof that the sender knows the secret.
#[derive(Encode, Decode)]
pub(super) struct Proof {
    /// The sender's nonce, which the other side must include in the HMAC of its own proof.
    pub nonce: u128,
    mac: [u8; 32],
}

impl Secret {
    /// Reads the secret from a file.
    ///
    /// # Errors
    /// Same as [`secret_file::read`].
    pub fn read(path: &Path) -> Result<Secret> {
        secret_file::read(path).map(|bytes| Secret::new(&bytes))
    }

    pub(crate) fn new(bytes: &[u8]) -> Secret {
        Secret(hmac::Key::new(hmac::HMAC_SHA256, bytes))
    }

    fn message(prover: Prover, nonce: u128, hello: &[u8]) -> Vec<u8> {
        let mut message = vec![prover as u8];
        message.extend_from_slice(&nonce.to_le_bytes());
        message.extend_from_slice(hello);
        message
    }

    /// Builds the proof frame for `challenge`, the peer's nonce. `hello` is this side's encoded
    /// hello, and `nonce` is this side's nonce, which the peer must include in its own HMAC.
    ///
    /// # Errors
    /// Same as [`codec::encode`].
    pub(super) fn prove(
        &self,
        prover: Prover,
        challenge: u128,
        hello: &[u8],
        nonce: u128,
    ) -> Result<Vec<u8>> {
        let tag = hmac::sign(&self.0, &Secret::message(prover, challenge, hello));
        let mut mac = [0; 32];
        mac.copy_from_slice(tag.as_ref());
        codec::encode(EnvelopeKind::NetProof, &Proof { nonce, mac })
    }

    /// Verifies the `proof` of side `prover` against that side's `hello` and our `challenge`.
    pub(super) fn verify(
        &self,
        prover: Prover,
        challenge: u128,
        hello: &[u8],
        proof: &Proof,
    ) -> bool {
        hmac::verify(&self.0, &Secret::message(prover, challenge, hello), &proof.mac).is_ok()
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn proof_is_bound_to_side_nonce_and_hello() {
        let secret = Secret::new(b"0123456789abcdef");
        let frame = secret.prove(Prover::Dialler, 7, b"hello", 9).unwrap();
        let proof: Proof = codec::decode(EnvelopeKind::NetProof, &frame, 4096).unwrap();
        assert!(secret.verify(Prover::Dialler, 7, b"hello", &proof));
        assert!(!secret.verify(Prover::Acceptor, 7, b"hello", &proof));
        assert!(!secret.verify(Prover::Dialler, 8, b"hello", &proof));
        assert!(!secret.verify(Prover::Dialler, 7, b"hullo", &proof));
        assert!(!Secret::new(b"0123456789abcdeF").verify(Prover::Dialler, 7, b"hello", &proof));
    }
}
