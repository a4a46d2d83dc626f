//! The state and the commands of one connection. This module does no I/O.
//!
//! Clients recognize errors by their first words, so those are the same as in Redis.

use subtle::ConstantTimeEq;

use crate::credentials::Passwords;
use crate::discovery::{Discovery, REDIS_VERSION};
use crate::resp::{
    Protocol, Reply, arity_error, array, error, integer, keyword, map, quoted, status, string,
};
use crate::subscriptions::{Kind, Subscriptions};

const MAX_CLIENT_NAME_BYTES: usize = 1024;
const NO_AUTH: &str = "NOAUTH Authentication required.";
/// RESP2 cannot distinguish messages from replies, so a subscriber may send only these commands.
const SUBSCRIBER_COMMANDS: [&str; 7] =
    ["SUBSCRIBE", "PSUBSCRIBE", "UNSUBSCRIBE", "PUNSUBSCRIBE", "PING", "QUIT", "RESET"];

#[derive(Default)]
pub struct Session {
    id: i64,
    passwords: Option<Passwords>,
    name: Option<Vec<u8>>,
    pub protocol: Protocol,
    pub subscriptions: Subscriptions,
    pub is_authenticated: bool,
    /// Set by a request with a wrong password. The caller clears it.
    pub has_wrong_password: bool,
    pub has_quit: bool,
}

impl Session {
    pub fn new(id: i64, passwords: Option<Passwords>) -> Session {
        Session { id, is_authenticated: passwords.is_none(), passwords, ..Session::default() }
    }

    /// Executes a request, and returns its replies.
    pub fn execute(&mut self, request: &[Vec<u8>], discovery: Discovery<'_>) -> Vec<Reply> {
        let Some((command, arguments)) = request.split_first() else { return Vec::new() };
        self.dispatch(&keyword(command), arguments, discovery)
            .unwrap_or_else(|message| vec![error(&message)])
    }

    fn dispatch(
        &mut self,
        command: &str,
        arguments: &[Vec<u8>],
        discovery: Discovery<'_>,
    ) -> Result<Vec<Reply>, String> {
        if !self.is_authenticated && !matches!(command, "AUTH" | "HELLO" | "QUIT" | "RESET") {
            return Err(NO_AUTH.to_owned());
        }
        let is_resp2_subscriber =
            self.protocol == Protocol::Resp2 && !self.subscriptions.is_empty();
        if is_resp2_subscriber && !SUBSCRIBER_COMMANDS.contains(&command) {
            return Err(format!(
                "ERR Can't execute {}: a subscriber may only send {}",
                quoted(command.as_bytes()),
                SUBSCRIBER_COMMANDS.join(", ")
            ));
        }
        // Lettuce tries its next Sentinel only if the handshake fails.
        if matches!(command, "AUTH" | "HELLO" | "PING") {
            discovery.check_usable()?;
        }
        let reply = match (command, arguments) {
            ("SUBSCRIBE", [_, ..]) => return self.subscriptions.add(Kind::Channel, arguments),
            ("PSUBSCRIBE", [_, ..]) => return self.subscriptions.add(Kind::Pattern, arguments),
            ("UNSUBSCRIBE", _) => return Ok(self.subscriptions.remove(Kind::Channel, arguments)),
            ("PUNSUBSCRIBE", _) => return Ok(self.subscriptions.remove(Kind::Pattern, arguments)),
            ("SENTINEL", [subcommand, rest @ ..]) => discovery.sentinel(subcommand, rest)?,
            ("INFO", _) => discovery.info(arguments),
            ("ROLE", []) => discovery.role(),
            ("PING", [] | [_]) if is_resp2_subscriber => {
                array([string("pong"), string(arguments.concat())])
            }
            ("PING", []) => status("PONG"),
            ("PING" | "ECHO", [text]) => string(text),
            ("AUTH", [_]) if self.passwords.is_none() => error(
                "ERR AUTH <password> called without any password configured for the default user; \
                 set sentinel_password_file",
            ),
            ("AUTH", [password] | [_, password]) => {
                self.authenticate(password)?;
                status("OK")
            }
            ("HELLO", _) => self.hello(arguments)?,
            ("CLIENT", [subcommand, rest @ ..]) => self.client(subcommand, rest)?,
            ("RESET", []) => {
                *self = Session::new(self.id, self.passwords.clone());
                status("RESET")
            }
            ("QUIT", _) => {
                self.has_quit = true;
                status("OK")
            }
            (
                "SUBSCRIBE" | "PSUBSCRIBE" | "SENTINEL" | "ROLE" | "PING" | "ECHO" | "AUTH"
                | "CLIENT" | "RESET",
                _,
            ) => error(&arity_error(command)),
            _ => error(&format!(
                "ERR unknown command {}; this is a read-only Sentinel, so send data commands to \
                 the server that SENTINEL GET-MASTER-ADDR-BY-NAME returns",
                quoted(command.as_bytes())
            )),
        };
        Ok(vec![reply])
    }

    fn authenticate(&mut self, password: &[u8]) -> Result<(), String> {
        let differs = |expected: &Vec<u8>| expected.as_slice().ct_ne(password).into();
        if self.passwords.as_ref().is_some_and(|passwords| passwords.iter().all(differs)) {
            self.has_wrong_password = true;
            return Err("WRONGPASS invalid username-password pair or user is disabled.".to_owned());
        }
        self.is_authenticated = true;
        Ok(())
    }

    fn hello(&mut self, arguments: &[Vec<u8>]) -> Result<Reply, String> {
        let protocol = match arguments.first().map(Vec::as_slice) {
            None => self.protocol,
            Some(b"2") => Protocol::Resp2,
            Some(b"3") => Protocol::Resp3,
            Some(_) => return Err("NOPROTO unsupported protocol version; use 2 or 3".to_owned()),
        };
        let (mut password, mut name) = (None, None);
        let mut options = arguments.get(1..).unwrap_or_default();
        while let Some((option, values)) = options.split_first() {
            match (keyword(option).as_str(), values) {
                ("AUTH", [_, value, rest @ ..]) => (password, options) = (Some(value), rest),
                ("SETNAME", [value, rest @ ..]) => (name, options) = (Some(value), rest),
                _ => return Err(format!("ERR Syntax error in HELLO option {}", quoted(option))),
            }
        }
        match password {
            Some(password) => self.authenticate(password)?,
            None if !self.is_authenticated => return Err(NO_AUTH.to_owned()),
            None => {}
        }
        if let Some(name) = name {
            self.set_name(name)?;
        }
        self.protocol = protocol;
        Ok(map([
            ("server", string("redis")),
            ("version", string(REDIS_VERSION)),
            ("proto", integer(protocol as i64)),
            ("id", integer(self.id)),
            ("mode", string("sentinel")),
            ("modules", array([])),
        ]))
    }

    fn client(&mut self, subcommand: &[u8], arguments: &[Vec<u8>]) -> Result<Reply, String> {
        match (keyword(subcommand).as_str(), arguments) {
            ("ID", []) => Ok(integer(self.id)),
            ("GETNAME", []) => Ok(self.name.as_ref().map_or(Reply::Null, string)),
            ("SETNAME", [name]) => self.set_name(name).map(|()| status("OK")),
            ("SETINFO", [_, _]) => Ok(status("OK")),
            _ => Err(format!(
                "ERR unknown subcommand or wrong number of arguments for {}; this Sentinel \
                 supports CLIENT ID, GETNAME, SETNAME and SETINFO",
                quoted(subcommand)
            )),
        }
    }

    fn set_name(&mut self, name: &[u8]) -> Result<(), String> {
        if name.len() > MAX_CLIENT_NAME_BYTES {
            return Err(format!("ERR the client name exceeds {MAX_CLIENT_NAME_BYTES} bytes"));
        }
        self.name = (!name.is_empty()).then(|| name.to_vec());
        Ok(())
    }
}
