//! From the first byte of a connection to a user.

use std::io;
use std::time::{Duration, Instant};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use tenure::admin::UserClass;
use tenure::base::{Rng, SystemRng};

use super::channel::{Channel, FIRST_MESSAGE_MAX};
use super::clients::{ClientEntry, USERS_MAX};
use super::message::{ClientMessage, FirstMessage, ServerMessage, text, value};
use super::scram::{Exchange, SCRAM, SCRAM_PLUS, Verifier};
use super::server::Server;
use super::tls::PROTOCOL;
use crate::engine::SqlError;
use crate::report;

/// Longest time from the first byte to a user.
const LOGIN_TIMEOUT: Duration = Duration::from_secs(30);
/// Newest minor version of the protocol. There is no 3.1.
const NEWEST: u16 = 2;
/// Steps of a login, by their numbers in the protocol.
const LOGGED_IN: u32 = 0;
const SASL: u32 = 10;
const SASL_CONTINUE: u32 = 11;
const SASL_FINAL: u32 = 12;

/// A user who may go on.
#[derive(Debug)]
pub struct Login {
    pub user: String,
    pub class: UserClass,
    pub database: String,
    /// Parameters that the client sets for the session.
    pub parameters: Vec<(String, String)>,
}

/// Finds out who the client is. Returns `None` if the connection has ended, as after a request to
/// cancel.
///
/// # Errors
/// Those of the connection.
pub fn begin(
    server: &Server,
    entry: &ClientEntry,
    mut channel: Channel,
) -> io::Result<Option<(Channel, Login)>> {
    channel.set_deadline(Some(Instant::now() + LOGIN_TIMEOUT));
    let certificate = server.certificate.as_ref().map(|files| files.current());
    if channel.begins_encrypted()? {
        let Some(certificate) = &certificate else { return Ok(None) };
        let (encrypted, protocol) = channel.encrypt(certificate.config.clone())?;
        channel = encrypted;
        // Without a name for the protocol, other programs could be talked into speaking it.
        if protocol.as_deref() != Some(PROTOCOL) {
            return Ok(None);
        }
    }
    let (minor, parameters) = loop {
        match channel.read_first()? {
            Some(FirstMessage::Encrypt) => {
                match certificate.as_ref().filter(|_| !channel.is_encrypted()) {
                    Some(certificate) => {
                        channel.send_byte(b'S')?;
                        channel = channel.encrypt(certificate.config.clone())?.0;
                    }
                    None => channel.send_byte(b'N')?,
                }
            }
            Some(FirstMessage::EncryptByGss) => channel.send_byte(b'N')?,
            Some(FirstMessage::Cancel { number, secret }) => {
                server.clients.cancel(number, &secret);
                return Ok(None);
            }
            Some(FirstMessage::Startup { minor, parameters }) => break (minor, parameters),
            None => {
                let text = "unsupported version of the protocol: 3.0 and 3.2 are supported";
                channel.end(&SqlError::new("0A000", text));
                return Ok(None);
            }
        }
    };
    let refused = |mut channel: Channel, state, text: String| {
        channel.end(&SqlError::new(state, text));
        Ok(None)
    };
    if certificate.is_some() && !channel.is_encrypted() {
        let text = "this server wants encrypted connections: sslmode=require";
        return refused(channel, "28000", text.to_owned());
    }
    let (extensions, mut parameters): (Vec<_>, Vec<_>) =
        parameters.into_iter().partition(|(name, _)| name.starts_with("_pq_."));
    let spoken = if minor < NEWEST { 0 } else { NEWEST };
    if spoken != minor || !extensions.is_empty() {
        let unknown: Vec<String> = extensions.into_iter().map(|(name, _)| name).collect();
        channel.put(&ServerMessage::Negotiate(spoken, &unknown))?;
    }
    let mut take = |name: &str| {
        let at = parameters.iter().position(|(known, _)| known == name)?;
        Some(parameters.swap_remove(at).1)
    };
    if take("replication").is_some_and(|value| !matches!(value.as_str(), "" | "false" | "off")) {
        return refused(channel, "0A000", "there is no replication here".to_owned());
    }
    let Some(user) = take("user").filter(|user| !user.is_empty()) else {
        return refused(channel, "28000", "the connection names no user".to_owned());
    };
    let database = take("database").unwrap_or_else(|| user.clone());
    let class = match &server.users {
        None => Some(UserClass::Viewer),
        Some(users) => match users.find(&user) {
            Ok((class, verifier)) => {
                let binding = certificate.filter(|_| channel.is_encrypted());
                let binding = binding.and_then(|certificate| certificate.binding);
                let knows = knows_password(&mut channel, &verifier, binding.as_deref())?;
                class.filter(|_| knows)
            }
            Err(error) => {
                report(format_args!("no user can log in: {error}"));
                let text = "the server cannot read its file of users: its log says why";
                return refused(channel, "28000", text.to_owned());
            }
        },
    };
    let Some(class) = class else {
        report(format_args!("a login as {user:?} was refused"));
        let text = format!("password authentication failed for user {user:?}");
        return refused(channel, "28P01", text);
    };
    let mut secret = nonce()?.to_vec();
    // Clients of version 3.0 have a secret of four bytes.
    secret.truncate(if spoken == 0 { 4 } else { secret.len() });
    if !entry.log_in(secret.clone()) {
        return refused(channel, "53300", format!("there are {USERS_MAX} connections already"));
    }
    channel.put(&ServerMessage::Authentication(LOGGED_IN, &[]))?;
    channel.put(&ServerMessage::CancelKey(entry.number(), &secret))?;
    Ok(Some((channel, Login { user, class, database, parameters })))
}

fn nonce() -> io::Result<[u8; 16]> {
    let mut system = SystemRng::new().map_err(|e| io::Error::other(e.to_string()))?;
    Ok(system.next_u128().to_be_bytes())
}

/// Carries out the exchange about the password. Returns false for a wrong one.
fn knows_password(
    channel: &mut Channel,
    verifier: &Verifier,
    binding: Option<&[u8]>,
) -> io::Result<bool> {
    let offered = match binding {
        Some(_) => format!("{SCRAM_PLUS}\0{SCRAM}\0\0"),
        None => format!("{SCRAM}\0\0"),
    };
    let Some(first) = ask(channel, SASL, offered.as_bytes())? else { return Ok(false) };
    let mut first = &first[..];
    let Some((mechanism, Some(message))) = text(&mut first).zip(value(&mut first)) else {
        return Ok(false);
    };
    let own = BASE64.encode(nonce()?);
    let exchange = Exchange::begin(verifier, &mechanism, &message, binding, &own);
    let Some(exchange) = exchange else { return Ok(false) };
    let last = ask(channel, SASL_CONTINUE, exchange.answer().as_bytes())?;
    let Some(proof) = last.and_then(|last| exchange.finish(&last)) else { return Ok(false) };
    channel.put(&ServerMessage::Authentication(SASL_FINAL, proof.as_bytes()))?;
    Ok(true)
}

/// Sends a step of the exchange. Returns the client's answer, or `None` if it says something else.
fn ask(channel: &mut Channel, step: u32, data: &[u8]) -> io::Result<Option<Vec<u8>>> {
    channel.put(&ServerMessage::Authentication(step, data))?;
    channel.flush()?;
    Ok(match channel.read(FIRST_MESSAGE_MAX)? {
        Some(ClientMessage::Password(answer)) => Some(answer),
        _ => None,
    })
}
