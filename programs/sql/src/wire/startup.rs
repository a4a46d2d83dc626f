//! TLS negotiation and authentication.

use std::collections::BTreeMap;
use std::io;
use std::net::{SocketAddr, TcpStream};
use std::time::{Duration, Instant};

use futures_util::StreamExt;
use pgwire::api::ClientInfo;
use pgwire::api::auth::protocol_negotiation;
use pgwire::api::auth::sasl::scram::ScramServerAuth;
use pgwire::api::auth::sasl::{SCRAM_SHA_256_METHOD, SCRAM_SHA_256_PLUS_METHOD};
use pgwire::error::{PgWireError, PgWireResult};
use pgwire::messages::startup::{Authentication, BackendKeyData, SecretKey};
use pgwire::messages::{PgWireBackendMessage, PgWireFrontendMessage, ProtocolVersion};
use pgwire::tokio::server::negotiate_tls;
use socket2::{SockRef, TcpKeepalive};
use tenure::base::pending::PendingConnection;
use tenure::base::{Rng, SystemRng};
use tenure::statements::UserClass;

use super::channel::{Channel, block_on, protocol_violation};
use super::clients::ClientEntry;
use super::server::Server;
use super::users::Verifier;
use crate::error::{Result, SqlError, unsupported};

/// Time limit from connecting to being authenticated.
const LOGIN_TIMEOUT: Duration = Duration::from_secs(30);
/// Message size limit before authentication, as in PostgreSQL.
const MAX_MESSAGE_BYTES: usize = 10_000;
/// Idle time before TCP keepalive probes start.
const KEEPALIVE: Duration = Duration::from_secs(60);

/// An authenticated user.
#[derive(Debug)]
pub struct Login {
    pub user: String,
    pub class: UserClass,
    pub database: String,
    /// Session parameters from the startup message.
    pub parameters: BTreeMap<String, String>,
}

/// Authenticates a connection. Returns `None` after a rejection or a cancel request.
pub fn handshake(
    server: &Server,
    entry: &ClientEntry,
    pending: PendingConnection<i32>,
    socket: TcpStream,
    peer: SocketAddr,
) -> io::Result<Option<(Channel, Login)>> {
    let deadline = Instant::now() + LOGIN_TIMEOUT;
    SockRef::from(&socket).set_tcp_keepalive(&TcpKeepalive::new().with_time(KEEPALIVE))?;
    socket.set_nonblocking(true)?;
    let certificate = server.certificate.as_ref().map(|files| files.current());
    let (acceptor, scram) = certificate.map(|c| (c.acceptor, c.scram)).unzip();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let started = block_on(&runtime, Some(deadline), async {
        let socket = tokio::net::TcpStream::from_std(socket)?;
        let Some(mut framed) = negotiate_tls::<()>(socket, acceptor).await? else {
            return Ok(None);
        };
        pending.advance();
        match framed.next().await.transpose().map_err(protocol_violation)? {
            Some(PgWireFrontendMessage::Startup(startup)) => {
                protocol_negotiation(&mut framed, &startup).await.map_err(protocol_violation)?;
                Ok(Some((framed, startup.parameters)))
            }
            Some(PgWireFrontendMessage::CancelRequest(request)) => {
                if !server.clients.cancel(request.pid, &request.secret_key.to_bytes()) {
                    let message = "rejected a cancel request: wrong key";
                    server.node.record_rejection("sql_cancel_key", Some(peer), message);
                }
                Ok(None)
            }
            _ => Ok(None),
        }
    })?;
    let Some((framed, parameters)) = started else { return Ok(None) };
    let (is_secure, version) = (framed.is_secure(), framed.protocol_version());
    let parts = framed.into_parts();
    let mut channel = Channel::new(runtime, parts.io, parts.read_buf);

    let secret = SystemRng::new().and_then(|mut rng| rng.secret());
    let mut secret =
        secret.map_err(|error| io::Error::other(error.to_string()))?.to_be_bytes().to_vec();
    if version == ProtocolVersion::PROTOCOL3_0 {
        secret.truncate(4);
    }
    let login = if scram.is_some() && !is_secure {
        Err(SqlError::new("28000", "cannot log in: the server requires TLS; use sslmode=require"))
    } else {
        let scram = scram.unwrap_or_default();
        log_in(server, peer, parameters, |verifier| {
            authenticate(&mut channel, &pending, &scram, verifier, deadline).is_ok()
        })
    };
    let login = login.and_then(|login| {
        let user = server.users.is_some().then_some(login.user.as_str());
        entry.log_in(secret.clone(), user).map(|()| login)
    });
    let error = match login {
        Ok(login) => {
            let key = BackendKeyData::new(entry.id(), SecretKey::Bytes(secret.into()));
            channel.send(PgWireBackendMessage::Authentication(Authentication::Ok))?;
            channel.send(PgWireBackendMessage::BackendKeyData(key))?;
            return Ok(Some((channel, login)));
        }
        Err(error) => error,
    };
    channel.close(&error);
    Ok(None)
}

fn log_in(
    server: &Server,
    peer: SocketAddr,
    mut parameters: BTreeMap<String, String>,
    verify_password: impl FnOnce(Verifier) -> bool,
) -> Result<Login> {
    if parameters.remove("replication").is_some_and(|on| !matches!(&*on, "" | "false" | "off")) {
        return unsupported("replication");
    }
    let Some(user) = parameters.remove("user").filter(|user| !user.is_empty()) else {
        return Err(SqlError::new("28000", "cannot log in: the startup message has no user name"));
    };
    let database = parameters.remove("database").unwrap_or_else(|| user.clone());
    let Some(users) = &server.users else {
        return Ok(Login { user, class: UserClass::Viewer, database, parameters });
    };
    let record = |message: &str| server.node.record_rejection("sql_password", Some(peer), message);
    let (class, verifier) = users.find(&user).map_err(|error| {
        record(&format!("invalid user file: {error}"));
        SqlError::new("28000", "cannot log in: the user file is unreadable; see the server log")
    })?;
    // The SCRAM exchange also runs for an unknown user, so that the client cannot tell which users
    // exist.
    let (true, Some(class)) = (verify_password(verifier), class) else {
        let message = format!("password authentication failed for user {user:?}");
        record(&message);
        return Err(SqlError::new("28P01", message));
    };
    Ok(Login { user, class, database, parameters })
}

/// Relays the messages of pgwire's SCRAM exchange.
fn authenticate(
    channel: &mut Channel,
    pending: &PendingConnection<i32>,
    scram: &ScramServerAuth,
    verifier: Verifier,
    deadline: Instant,
) -> PgWireResult<()> {
    let mut request = |step| {
        channel.send(PgWireBackendMessage::Authentication(step))?;
        channel.flush()?;
        pending.advance();
        match channel.read(MAX_MESSAGE_BYTES, Some(deadline))? {
            PgWireFrontendMessage::PasswordMessageFamily(response) => Ok(response),
            _ => Err(PgWireError::InvalidSASLState),
        }
    };
    let plus = scram.supports_channel_binding().then_some(SCRAM_SHA_256_PLUS_METHOD);
    let methods: Vec<String> =
        plus.into_iter().chain([SCRAM_SHA_256_METHOD]).map(Into::into).collect();
    let first = request(Authentication::SASL(methods.clone()))?.into_sasl_initial_response()?;
    let first = first.data.filter(|_| methods.contains(&first.auth_method)).unwrap_or_default();
    let (challenge, scram) = scram.on_client_first_message_with_secret(&first, verifier.into())?;
    let last = request(Authentication::SASLContinue(challenge.into()))?.into_sasl_response()?;
    let proof = Authentication::SASLFinal(scram.on_client_final_message(&last.data)?.into());
    Ok(channel.send(PgWireBackendMessage::Authentication(proof))?)
}
