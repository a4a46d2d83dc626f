//! Connection handshake: authenticates the peer and checks that it belongs to this cluster.
//!
//! A cluster's *incarnation* is a random ID that distinguishes clusters with the same name. It
//! changes when the cluster is recovered from quorum loss.
//!
//! An address does not identify a process. It may have been reassigned to another node, to another
//! cluster, or to a new cluster with the same name. Both sides therefore identify themselves before
//! any request is served:
//!
//! 1. If TLS is configured, the two sides complete a mutual TLS 1.3 handshake. Each side rejects a
//!    chain in which a certificate is revoked or expired.
//! 2. The dialler sends a [`Hello`] with its protocol versions, cluster name, cluster incarnation
//!    and identity, and the node that it expects to reach.
//! 3. If a shared secret is configured, the acceptor sends a challenge and the dialler replies with
//!    a proof. See [`super::secret`].
//! 4. The acceptor validates the hello. It replies with a [`ConnectionRejection`] or with its own
//!    hello, the *welcome*. If there is a secret, the acceptor then sends its own proof.
//! 5. The dialler validates the welcome.
//!
//! Neither side relies on the other's checks. Each verifies that the protocol ranges overlap, that
//! the cluster name and incarnation are compatible, that the certificate matches the hello, and
//! that [`super::Admission`] accepts the peer. A dialler that has a secret rejects an acceptor that
//! sends no challenge, so authentication cannot be downgraded. Without TLS or a secret, the hello
//! is unauthenticated and protects only against misconfiguration.
//!
//! Handshake frames are limited to [`HELLO_MAX`] bytes. The callers enforce the timeouts and limit
//! the number of concurrent incoming handshakes.

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio_rustls::{LazyConfigAcceptor, TlsConnector};

use rustls::pki_types::{CertificateDer, ServerName};
use rustls::server::Acceptor;

use crate::base::codec::{self, EnvelopeHeader, EnvelopeKind, HEADER};
use crate::base::{Error, NodeId, Result, Status};

use super::connection::RemoteIdentity;
use super::frame::HELLO_MAX;
use super::hello::{
    ConnectionClass, ConnectionRejection, ConnectionRejectionReason, Hello, Party, PartyRole,
    sanitized,
};
use super::secret::{Challenge, Proof, Prover, Secret};
use super::tls::{SignedCertificate, Tls};
use super::transport::Duplex;
use super::trust::CertificateUsage;
use super::{AllowedParties, NetCore, TransportSecurity, lock, protocol_check};

#[derive(Clone, Debug)]
pub(super) enum HandshakeError {
    Rejected(ConnectionRejection),
    Failed(Error),
}

impl HandshakeError {
    pub fn error(&self) -> Error {
        match self {
            HandshakeError::Rejected(rejection) => rejection.error(),
            HandshakeError::Failed(error) => error.clone(),
        }
    }
}

impl From<ConnectionRejection> for HandshakeError {
    fn from(rejection: ConnectionRejection) -> HandshakeError {
        HandshakeError::Rejected(rejection)
    }
}

impl From<Error> for HandshakeError {
    fn from(error: Error) -> HandshakeError {
        HandshakeError::Failed(error)
    }
}

type SecuredStream = (Box<dyn Duplex>, Option<SignedCertificate>);

/// Classifies a TLS handshake error. A TLS alert or an invalid certificate is a rejection, whereas
/// a broken connection is an ordinary failure.
fn tls_failure(address: &str, e: &std::io::Error) -> HandshakeError {
    let is_not_tls = matches!(
        e.get_ref().and_then(|cause| cause.downcast_ref()),
        Some(rustls::Error::InvalidMessage(rustls::InvalidMessage::InvalidContentType))
    );
    match e.kind() {
        _ if is_not_tls => ConnectionRejection::new(
            ConnectionRejectionReason::Certificate,
            format!("{address} does not use TLS; enable TLS on both sides or on neither"),
        )
        .into(),
        std::io::ErrorKind::InvalidData => ConnectionRejection::new(
            ConnectionRejectionReason::Certificate,
            format!("TLS handshake with {address} failed: {e}"),
        )
        .into(),
        _ => HandshakeError::Failed(Error::new(
            Status::Unavailable,
            format!("TLS handshake with {address} failed: {e}"),
        )),
    }
}

fn identity(
    shared: &NetCore,
    tls: &Tls,
    chain: Option<&[CertificateDer<'_>]>,
    usage: CertificateUsage,
) -> std::result::Result<Option<SignedCertificate>, HandshakeError> {
    let certificate = tls
        .verify(chain.unwrap_or_default(), usage)
        .map_err(|cause| ConnectionRejection::new(ConnectionRejectionReason::Certificate, cause))?;
    shared.check_peer(tls, &certificate)?;
    Ok(Some(certificate))
}

async fn read_frame(
    stream: &mut Box<dyn Duplex>,
    address: &str,
) -> std::result::Result<(u8, Vec<u8>), HandshakeError> {
    let failed = |e: std::io::Error| match e.kind() {
        std::io::ErrorKind::InvalidData => tls_failure(address, &e),
        _ => HandshakeError::Failed(Error::new(
            Status::Unavailable,
            format!("cannot read the handshake from {address}: {e}"),
        )),
    };
    let mut head = [0; HEADER];
    stream.read_exact(&mut head).await.map_err(failed)?;
    let malformed = |what: &str| {
        HandshakeError::from(ConnectionRejection::new(
            ConnectionRejectionReason::Malformed,
            format!("invalid handshake from {address}: {what}"),
        ))
    };
    if head.starts_with(b"HTTP/") {
        return Err(malformed("it is an HTTP server; use a member's listen address instead"));
    }
    let parsed = EnvelopeHeader::parse(&head).map_err(|e| malformed(e.message()))?;
    // Check the declared length before allocating: the peer may be unauthenticated.
    if parsed.length > HELLO_MAX - HEADER {
        return Err(malformed(&format!(
            "{} bytes exceeds the limit of {HELLO_MAX}",
            parsed.length
        )));
    }
    let mut frame = vec![0; HEADER + parsed.length];
    frame[..HEADER].copy_from_slice(&head);
    stream.read_exact(&mut frame[HEADER..]).await.map_err(failed)?;
    Ok((parsed.kind, frame))
}

async fn send_frame(stream: &mut Box<dyn Duplex>, frame: &[u8], address: &str) -> Result<()> {
    let failed = |e: std::io::Error| {
        Error::new(Status::Unavailable, format!("cannot send the handshake to {address}: {e}"))
    };
    stream.write_all(frame).await.map_err(failed)?;
    stream.flush().await.map_err(failed)
}

/// Checks that the peer's certificate is for our cluster and matches the identity in its hello.
fn check_certificate(
    own: &Hello,
    hello: &Hello,
    certificate: Option<&SignedCertificate>,
) -> std::result::Result<(), ConnectionRejection> {
    match certificate.map(|signed| &signed.identity) {
        Some(c) if c.cluster != own.cluster => Err(ConnectionRejection::new(
            ConnectionRejectionReason::Certificate,
            format!(
                "the certificate is for cluster {}, but this is cluster {}",
                sanitized(&c.cluster),
                sanitized(&own.cluster)
            ),
        )),
        Some(c) if c.party != hello.party => Err(ConnectionRejection::new(
            ConnectionRejectionReason::Certificate,
            format!(
                "the certificate is for {}, but the peer claims to be {}",
                c.party, hello.party
            ),
        )),
        _ => Ok(()),
    }
}

/// Runs the dialler's side of the handshake on `stream`. If `expected` is set, the peer must be
/// that node.
pub(super) async fn dial(
    shared: &NetCore,
    stream: Box<dyn Duplex>,
    address: &str,
    expected: Option<&NodeId>,
    class: ConnectionClass,
) -> std::result::Result<(Box<dyn Duplex>, RemoteIdentity), HandshakeError> {
    let (mut stream, certificate): SecuredStream = match &shared.security {
        TransportSecurity::Tls(tls) => {
            // rustls requires a server name, but our verifier ignores it. `check_certificate`
            // checks the peer's identity instead.
            let name = ServerName::IpAddress(std::net::IpAddr::from([127, 0, 0, 1]).into());
            let secured = TlsConnector::from(tls.client())
                .connect(name, stream)
                .await
                .map_err(|e| tls_failure(address, &e))?;
            let chain = secured.get_ref().1.peer_certificates();
            let certificate = identity(shared, tls, chain, CertificateUsage::Server)?;
            (Box::new(secured), certificate)
        }
        TransportSecurity::Loopback | TransportSecurity::Insecure => (stream, None),
    };
    let own = Hello { class, to: expected.map(|id| id.as_str().to_owned()), ..shared.own_hello() };
    let encoded_hello = own.encode(EnvelopeKind::NetHello)?;
    send_frame(&mut stream, &encoded_hello, address).await?;
    let (mut kind, mut frame) = read_frame(&mut stream, address).await?;
    let mut auth = None;
    if kind == EnvelopeKind::NetChallenge as u8 {
        let Some(secret) = &shared.settings.secret else {
            return Err(
                secret_rejection(address, "requires a shared secret; set secret_file").into()
            );
        };
        let Challenge { nonce } = codec::decode(EnvelopeKind::NetChallenge, &frame, HELLO_MAX)?;
        let own_nonce = lock(&shared.rng).secret()?;
        send_frame(
            &mut stream,
            &secret.prove(Prover::Dialler, nonce, &encoded_hello, own_nonce)?,
            address,
        )
        .await?;
        (kind, frame) = read_frame(&mut stream, address).await?;
        auth = Some((secret, own_nonce));
    }
    if kind == EnvelopeKind::NetRejection as u8 {
        let ConnectionRejection { reason, message } = ConnectionRejection::decode(&frame);
        return Err(ConnectionRejection::new(
            reason,
            format!("{address} rejected the connection: {message}"),
        )
        .into());
    }
    match auth {
        Some((secret, own_nonce)) => {
            let proof = read_proof(&mut stream, address).await?;
            if !secret.verify(Prover::Acceptor, own_nonce, &frame, &proof) {
                return Err(secret_rejection(
                    address,
                    "uses a different secret; check secret_file",
                )
                .into());
            }
        }
        None if shared.settings.secret.is_some() => {
            return Err(secret_rejection(
                address,
                "cannot be authenticated: it does not use the secret in secret_file",
            )
            .into());
        }
        None => {}
    }
    let hello = Hello::decode(EnvelopeKind::NetWelcome, &frame)?;
    let is_client = matches!(own.party, Party::Client(_));
    // Recovery changes the cluster incarnation, and a client must follow its cluster across that
    // change. Clients therefore skip the incarnation check here by passing 0, which matches any
    // incarnation. `pin_cluster` below checks the incarnation instead.
    Hello { incarnation: if is_client { 0 } else { own.incarnation }, ..own.clone() }
        .check_compatible(&hello)?;
    check_certificate(&own, &hello, certificate.as_ref())?;
    match (&hello.party, expected) {
        (Party::Client(_), _) if !shared.is_for_servers() => {
            return Err(ConnectionRejection::new(
                ConnectionRejectionReason::WrongNode,
                format!("expected a node at {address}, but found {}", hello.party),
            )
            .into());
        }
        (Party::Node(id), Some(expected)) if id != expected.as_str() => {
            return Err(ConnectionRejection::new(
                ConnectionRejectionReason::WrongNode,
                format!("expected node {expected} at {address}, but found node {id}"),
            )
            .into());
        }
        _ => {}
    }
    if hello.class != class {
        return Err(ConnectionRejection::new(
            ConnectionRejectionReason::Malformed,
            format!(
                "{} replied with traffic class {:?} instead of {class:?}",
                hello.party, hello.class
            ),
        )
        .into());
    }
    shared.admission.admit(&hello)?;
    if is_client && !shared.is_for_servers() {
        shared.pin_cluster(own.incarnation, &hello)?;
    }
    Ok((stream, RemoteIdentity { hello, address: address.to_owned(), certificate }))
}

fn secret_rejection(address: &str, cause: &str) -> ConnectionRejection {
    ConnectionRejection::new(ConnectionRejectionReason::Secret, format!("{address} {cause}"))
}

async fn read_proof(
    stream: &mut Box<dyn Duplex>,
    address: &str,
) -> std::result::Result<Proof, HandshakeError> {
    let (_, frame) = read_frame(stream, address).await?;
    codec::decode(EnvelopeKind::NetProof, &frame, HELLO_MAX).map_err(|e| {
        ConnectionRejection::new(ConnectionRejectionReason::Malformed, e.message().to_owned())
            .into()
    })
}

/// Challenges the dialler to prove that it knows the secret. On success, returns the dialler's
/// nonce, which this side must include in the HMAC of its own proof.
async fn challenge(
    shared: &NetCore,
    secret: &Secret,
    stream: &mut Box<dyn Duplex>,
    hello: &[u8],
    address: &str,
) -> std::result::Result<std::result::Result<u128, ConnectionRejection>, HandshakeError> {
    let nonce = lock(&shared.rng).secret()?;
    send_frame(stream, &codec::encode(EnvelopeKind::NetChallenge, &Challenge { nonce })?, address)
        .await?;
    let proof = read_proof(stream, address).await?;
    let is_valid = secret.verify(Prover::Dialler, nonce, hello, &proof);
    Ok(if is_valid {
        Ok(proof.nonce)
    } else {
        Err(secret_rejection(address, "presented a secret that does not match secret_file"))
    })
}

/// Runs the acceptor's side of the handshake: reads the hello and replies with a welcome or a
/// rejection. If `low_on_fds` is set, file descriptors are nearly exhausted and only members are
/// accepted. `advance` is called for each complete message before authentication.
pub(super) async fn accept(
    shared: &NetCore,
    stream: Box<dyn Duplex>,
    address: &str,
    (allowed, low_on_fds): (AllowedParties, bool),
    advance: impl Fn(),
) -> std::result::Result<(Box<dyn Duplex>, RemoteIdentity), HandshakeError> {
    let uses_tls = matches!(shared.security, TransportSecurity::Tls(_));
    let stream = protocol_check::check(stream, uses_tls).await?;
    let (mut stream, certificate): SecuredStream = match &shared.security {
        TransportSecurity::Tls(tls) => {
            let failed = |e| tls_failure(address, &e);
            let started =
                LazyConfigAcceptor::new(Acceptor::default(), stream).await.map_err(failed)?;
            advance();
            let secured = started.into_stream(tls.server()).await.map_err(failed)?;
            let chain = secured.get_ref().1.peer_certificates();
            let certificate = identity(shared, tls, chain, CertificateUsage::Client);
            let mut stream: Box<dyn Duplex> = Box::new(secured);
            if let Err(HandshakeError::Rejected(rejection)) = &certificate {
                // Without a reply, the dialler would mistake the rejection for an outage.
                drop(read_frame(&mut stream, address).await);
                drop(send_frame(&mut stream, &rejection.encode(), address).await);
                drop(stream.shutdown().await);
            }
            (stream, certificate?)
        }
        TransportSecurity::Loopback | TransportSecurity::Insecure => (stream, None),
    };
    let (_, frame) = read_frame(&mut stream, address).await?;
    advance();
    let auth = match &shared.settings.secret {
        Some(secret) => {
            Some((secret, challenge(shared, secret, &mut stream, &frame, address).await?))
        }
        None => None,
    };
    let validated = match &auth {
        Some((_, Err(rejection))) => Err(rejection.clone()),
        _ => validate_hello(shared, &frame, certificate.as_ref(), (allowed, low_on_fds)),
    };
    match validated {
        Ok((hello, own)) => {
            let welcome = Hello { class: hello.class, ..own }.encode(EnvelopeKind::NetWelcome)?;
            send_frame(&mut stream, &welcome, address).await?;
            if let Some((secret, Ok(nonce))) = auth {
                send_frame(
                    &mut stream,
                    &secret.prove(Prover::Acceptor, nonce, &welcome, 0)?,
                    address,
                )
                .await?;
            }
            Ok((stream, RemoteIdentity { hello, address: address.to_owned(), certificate }))
        }
        Err(rejection) => {
            send_frame(&mut stream, &rejection.encode(), address).await?;
            // Closing a socket with unread input sends a TCP reset, which could discard the
            // rejection. Closing is safe here, because all input has been read.
            drop(stream.shutdown().await);
            Err(rejection.into())
        }
    }
}

/// Keeps the connections between database servers apart from those of the cluster.
fn check_endpoint(shared: &NetCore, hello: &Hello) -> std::result::Result<(), ConnectionRejection> {
    let message = match (shared.is_for_servers(), hello.class == ConnectionClass::Server) {
        (true, false) => "this is a failsafe_listen address; use a member's listen address instead",
        (false, true) => "this is a member's address, not a failsafe_listen address",
        _ => return Ok(()),
    };
    Err(ConnectionRejection::new(ConnectionRejectionReason::NotAllowed, message))
}

/// Validates the dialler's hello. Returns that hello and the hello to send in reply.
fn validate_hello(
    shared: &NetCore,
    frame: &[u8],
    certificate: Option<&SignedCertificate>,
    (allowed, low_on_fds): (AllowedParties, bool),
) -> std::result::Result<(Hello, Hello), ConnectionRejection> {
    let hello = Hello::decode(EnvelopeKind::NetHello, frame)?;
    let mut own = shared.hello_for(&hello);
    own.check_compatible(&hello)?;
    if matches!(hello.party, Party::Client(_)) {
        // Reply with the current incarnation. The client may have sent an incarnation from before a
        // recovery. It then adopts the current incarnation, and from then on rejects members that
        // still have the old incarnation.
        own = shared.own_hello();
    }
    if let (Some(to), Party::Node(me)) = (&hello.to, &own.party)
        && to != me
    {
        return Err(ConnectionRejection::new(
            ConnectionRejectionReason::WrongNode,
            format!("this is node {me}, not {}", sanitized(to)),
        ));
    }
    check_certificate(&own, &hello, certificate)?;
    check_endpoint(shared, &hello)?;
    if allowed == AllowedParties::Nodes && hello.role == PartyRole::Client {
        return Err(ConnectionRejection::new(
            ConnectionRejectionReason::NotAllowed,
            format!(
                "this address accepts only nodes; clients must connect to {}",
                sanitized(&own.address)
            ),
        ));
    }
    if allowed == AllowedParties::Clients && hello.role != PartyRole::Client {
        return Err(ConnectionRejection::new(
            ConnectionRejectionReason::NotAllowed,
            "this address accepts only clients; nodes must connect to the address in `peers`",
        ));
    }
    // Members are exempt from the resource limits, so that clients cannot lock members out by using
    // up the connections.
    let is_member = shared.admission.is_member(&hello);
    if !is_member && low_on_fds {
        return Err(ConnectionRejection::new(
            ConnectionRejectionReason::Busy,
            format!("{} is low on file descriptors; raise its limit (ulimit -n)", own.party),
        ));
    }
    if !is_member && shared.is_full() {
        return Err(ConnectionRejection::new(
            ConnectionRejectionReason::Busy,
            format!(
                "the limit of {} connections has been reached",
                shared.settings.max_connections
            ),
        ));
    }
    if hello.party == own.party && hello.instance_id != own.instance_id {
        return Err(ConnectionRejection::new(
            ConnectionRejectionReason::DuplicateNode,
            format!("another process is already running as {}", own.party),
        ));
    }
    shared.admission.admit(&hello)?;
    if let (Party::Client(name), Some(_)) = (&hello.party, certificate) {
        shared.handler.admit_client(name)?;
    }
    Ok((hello, own))
}
