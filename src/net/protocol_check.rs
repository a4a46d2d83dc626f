//! Detects a peer that uses the wrong protocol for a port, and replies with an explanation.
//!
//! The first byte of a connection distinguishes TLS, plain-text Tenure and HTTP. The response is a
//! fixed text, so it reveals nothing to an unauthenticated peer.

use std::time::Duration;

use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};

use super::frame::HELLO_MAX;
use super::handshake::HandshakeError;
use super::hello::{ConnectionRejection, ConnectionRejectionReason};
use super::transport::Duplex;
use crate::base::{Error, Status};

/// The content type of a TLS handshake record.
const TLS_HANDSHAKE: u8 = 0x16;
/// The first byte of every plain-text Tenure message.
const PLAIN_TEXT_FIRST_BYTE: u8 = b'T';
/// How long to wait for a rejected peer to close the connection.
const LINGER: Duration = Duration::from_millis(250);
const HTTP_RESPONSE: &[u8] = b"HTTP/1.1 400 Bad Request\r\nContent-Type: text/plain\r\n\
    Connection: close\r\n\r\n\
    This port serves the Tenure cluster protocol. Send HTTP requests to the ops_listen address.\n";

/// Waits for the first byte of an incoming connection. Rejects a peer that uses the wrong protocol.
/// Otherwise returns the stream, with that byte still unread.
pub(super) async fn check(
    stream: Box<dyn Duplex>,
    uses_tls: bool,
) -> Result<Box<dyn Duplex>, HandshakeError> {
    // The one-byte buffer is only for peeking. `BufReader` bypasses its buffer for any read of at
    // least the buffer's size, so later reads are not slowed down.
    let mut stream = BufReader::with_capacity(1, stream);
    let received = stream.fill_buf().await.map_err(|error| {
        Error::new(Status::Unavailable, format!("cannot read the handshake: {error}"))
    })?;
    let rejection = |reason, message| {
        let rejection = ConnectionRejection::new(reason, message);
        (rejection.encode(), rejection)
    };
    let (response, rejection) = match received.first() {
        Some(&PLAIN_TEXT_FIRST_BYTE) if uses_tls => rejection(
            ConnectionRejectionReason::Certificate,
            "this port requires TLS, but the connection is plain text; set tls_ca, tls_cert and \
             tls_key on the connecting side",
        ),
        Some(&TLS_HANDSHAKE) if !uses_tls => rejection(
            ConnectionRejectionReason::Certificate,
            "the connection uses TLS, but this port is plain text",
        ),
        // The first letters of HTTP methods, such as DELETE, GET and POST.
        Some(b'D' | b'G' | b'H' | b'O' | b'P') => {
            let message = "received an HTTP request; send it to the ops_listen address";
            let rejection = ConnectionRejection::new(ConnectionRejectionReason::Malformed, message);
            (HTTP_RESPONSE.to_vec(), rejection)
        }
        _ => return Ok(Box::new(stream)),
    };
    drop(tokio::time::timeout(LINGER, respond(stream, &response)).await);
    Err(rejection.into())
}

async fn respond(mut stream: impl Duplex, response: &[u8]) -> std::io::Result<u64> {
    stream.write_all(response).await?;
    stream.shutdown().await?;
    // Closing a socket that has unread input sends a TCP reset, which could discard the response.
    tokio::io::copy(&mut stream.take(HELLO_MAX as u64), &mut tokio::io::sink()).await
}
