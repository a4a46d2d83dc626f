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

/// The value of `CLIENT REPLY`.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Replies {
    #[default]
    On,
    Off,
    SkipNext,
}

#[derive(Default)]
pub struct Session {
    id: i64,
    passwords: Option<Passwords>,
    name: Option<Vec<u8>>,
    replies: Replies,
    /// Whether `CLIENT TRACKING` is on. A Sentinel has no keys, so it has nothing to invalidate.
    is_tracking: bool,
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
        let is_skipped = self.replies == Replies::SkipNext;
        if is_skipped {
            self.replies = Replies::On;
        }
        let replies = self.dispatch(&keyword(command), arguments, discovery);
        if is_skipped || self.replies != Replies::On {
            return Vec::new();
        }
        replies.unwrap_or_else(|message| vec![error(&message)])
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
        let first = arguments.first().map(|word| keyword(word)).unwrap_or_default();
        let redirect = integer(if self.is_tracking { 0 } else { -1 });
        match (keyword(subcommand).as_str(), first.as_str(), arguments) {
            ("ID", _, []) => return Ok(integer(self.id)),
            ("GETNAME", _, []) => return Ok(self.name.as_ref().map_or(Reply::Null, string)),
            ("INFO", _, []) => {
                let name = self.name.as_deref().unwrap_or_default().escape_ascii();
                let protocol = self.protocol as i64;
                return Ok(string(format!("id={} name={name} db=0 resp={protocol}\n", self.id)));
            }
            ("GETREDIR", _, []) => return Ok(redirect),
            ("TRACKINGINFO", _, []) => {
                let flags = array([string(if self.is_tracking { "on" } else { "off" })]);
                return Ok(map([
                    ("flags", flags),
                    ("redirect", redirect),
                    ("prefixes", array([])),
                ]));
            }
            ("SETNAME", _, [name]) => self.set_name(name)?,
            ("TRACKING", "ON" | "OFF", _) => self.is_tracking = first == "ON",
            ("REPLY", "ON", [_]) => self.replies = Replies::On,
            ("REPLY", "OFF", [_]) => self.replies = Replies::Off,
            ("REPLY", "SKIP", [_]) if self.replies == Replies::On => {
                self.replies = Replies::SkipNext;
            }
            // These concern keys, memory limits and redirection, none of which a Sentinel has.
            // Clients send them to every server, and some give up after an error.
            ("CACHING", "YES" | "NO", [_])
            | ("NO-EVICT" | "NO-TOUCH", "ON" | "OFF", [_])
            | ("CAPA", _, [_, ..])
            | ("SETINFO", _, [_, _]) => {}
            _ => {
                return Err(format!(
                    "ERR unknown subcommand or wrong arguments for {}; this Sentinel supports only \
                     the CLIENT commands that concern the caller's own connection",
                    quoted(subcommand)
                ));
            }
        }
        Ok(status("OK"))
    }

    fn set_name(&mut self, name: &[u8]) -> Result<(), String> {
        if name.len() > MAX_CLIENT_NAME_BYTES {
            return Err(format!("ERR the client name exceeds {MAX_CLIENT_NAME_BYTES} bytes"));
        }
        self.name = (!name.is_empty()).then(|| name.to_vec());
        Ok(())
    }
}
