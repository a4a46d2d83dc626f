//! Decodes requests and encodes replies.
//!
//! redis-protocol's decoder recurses into nested arrays without a limit, and waits for a string of
//! any declared length. It is therefore given one argument at a time, after a check of its header.

use std::io;

use redis_protocol::resp2::types::{OwnedFrame as Resp2, Resp2Frame};
pub use redis_protocol::resp3::types::OwnedFrame as Reply;
use redis_protocol::resp3::types::Resp3Frame;
use redis_protocol::{resp2, resp3};

pub const MAX_REQUEST_BYTES: usize = 16 * 1024;
/// Maximum number of words in a request, including the command's name.
const MAX_WORDS: usize = 128;
/// Maximum number of a client's bytes that an error repeats.
const MAX_QUOTED_BYTES: usize = 64;

/// A command's name and arguments. An empty request gets no reply.
pub type Request = Vec<Vec<u8>>;
/// A value and its encoded length; `None` if more input is needed.
type Decoded<T> = Result<Option<(T, usize)>, String>;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Protocol {
    #[default]
    Resp2 = 2,
    Resp3 = 3,
}

/// Decodes the first request of `input`.
///
/// # Errors
/// Fails if the request is malformed or too large. The next request cannot then be found.
pub fn decode(input: &[u8]) -> Decoded<Request> {
    let input = &input[..input.len().min(MAX_REQUEST_BYTES)];
    match if input.starts_with(b"*") { decode_array(input) } else { decode_inline(input) }? {
        None if input.len() == MAX_REQUEST_BYTES => {
            Err(format!("the request exceeds {MAX_REQUEST_BYTES} bytes"))
        }
        decoded => Ok(decoded),
    }
}

fn decode_array(input: &[u8]) -> Decoded<Request> {
    let Some((count, mut end)) = decode_header(input, b'*', MAX_WORDS)? else { return Ok(None) };
    let mut request = Request::new();
    for _ in 0..count {
        let rest = &input[end..];
        if decode_header(rest, b'$', MAX_REQUEST_BYTES)?.is_none() {
            return Ok(None);
        }
        match resp2::decode::decode(rest) {
            Ok(None) => return Ok(None),
            Ok(Some((Resp2::BulkString(word), length))) if rest[..length].ends_with(b"\r\n") => {
                request.push(word);
                end += length;
            }
            _ => return Err("a string does not have its declared length".to_owned()),
        }
    }
    Ok(Some((request, end)))
}

/// Decodes a line such as `$5`.
fn decode_header(input: &[u8], marker: u8, limit: usize) -> Decoded<usize> {
    let invalid = || {
        let marker = char::from(marker);
        Err(format!("expected '{marker}' and a length from 0 to {limit}, got {}", quoted(input)))
    };
    let Some((&first, rest)) = input.split_first() else { return Ok(None) };
    let (digits, rest) = rest.split_at(rest.iter().take_while(|b| b.is_ascii_digit()).count());
    match (rest, String::from_utf8_lossy(digits).parse()) {
        _ if first != marker => invalid(),
        ([] | [b'\r'], _) => Ok(None),
        ([b'\r', b'\n', after @ ..], Ok(length)) if length <= limit => {
            Ok(Some((length, input.len() - after.len())))
        }
        _ => invalid(),
    }
}

/// Decodes a line of text, as sent by a person or by a load balancer's health check.
fn decode_inline(input: &[u8]) -> Decoded<Request> {
    let end = input.iter().position(|&byte| byte == b'\n');
    let line = input[..end.unwrap_or(input.len())].trim_ascii();
    // Do not wait for the end of the line: a TLS handshake, for example, may never send one.
    if line.first().is_some_and(|byte| !byte.is_ascii_alphabetic()) {
        return Err(format!("expected an array or an inline command, got {}", quoted(line)));
    }
    let Some(end) = end else { return Ok(None) };
    match shlex::bytes::split(line) {
        Some(request) if request.len() <= MAX_WORDS => Ok(Some((request, end + 1))),
        Some(_) => Err(format!("the request exceeds {MAX_WORDS} words")),
        None => Err("unbalanced quotes in the request".to_owned()),
    }
}

/// Encodes consecutive replies.
pub fn encode(replies: Vec<Reply>, protocol: Protocol) -> io::Result<Vec<u8>> {
    let mut output = Vec::new();
    for reply in replies {
        let start = output.len();
        let length = match protocol {
            Protocol::Resp2 => {
                let reply = to_resp2(reply);
                output.resize(start + reply.encode_len(false), 0);
                resp2::encode::encode(&mut output[start..], &reply, false)
            }
            Protocol::Resp3 => {
                output.resize(start + reply.encode_len(false), 0);
                resp3::encode::complete::encode(&mut output[start..], &reply, false)
            }
        };
        output.truncate(start + length.map_err(|error| io::Error::other(error.to_string()))?);
    }
    Ok(output)
}

fn to_resp2(reply: Reply) -> Resp2 {
    match reply {
        Reply::SimpleString { data, .. } => Resp2::SimpleString(data),
        Reply::SimpleError { data, .. } => Resp2::Error(data),
        Reply::BlobString { data, .. } => Resp2::BulkString(data),
        Reply::Number { data, .. } => Resp2::Integer(data),
        Reply::Array { data, .. } | Reply::Push { data, .. } => {
            Resp2::Array(data.into_iter().map(to_resp2).collect())
        }
        Reply::Map { data, .. } => {
            Resp2::Array(data.into_iter().flat_map(<[Reply; 2]>::from).map(to_resp2).collect())
        }
        _ => Resp2::Null,
    }
}

/// Returns a command's name or a keyword in capitals.
pub fn keyword(word: &[u8]) -> String {
    String::from_utf8_lossy(word).to_ascii_uppercase()
}

/// Quotes a client's input for an error message.
pub fn quoted(input: &[u8]) -> String {
    format!("'{}'", input[..input.len().min(MAX_QUOTED_BYTES)].escape_ascii())
}

/// Returns the error for a known command with the wrong number of arguments.
pub fn arity_error(command: &str) -> String {
    format!("ERR wrong number of arguments for '{}' command", command.to_ascii_lowercase())
}

pub fn status(text: &str) -> Reply {
    Reply::SimpleString { data: text.into(), attributes: None }
}

pub fn error(message: &str) -> Reply {
    Reply::SimpleError { data: message.replace(['\r', '\n'], " "), attributes: None }
}

pub fn string(data: impl AsRef<[u8]>) -> Reply {
    Reply::BlobString { data: data.as_ref().to_vec(), attributes: None }
}

pub fn integer(data: i64) -> Reply {
    Reply::Number { data, attributes: None }
}

pub fn array(items: impl IntoIterator<Item = Reply>) -> Reply {
    Reply::Array { data: Vec::from_iter(items), attributes: None }
}

pub fn push(items: impl IntoIterator<Item = Reply>) -> Reply {
    Reply::Push { data: Vec::from_iter(items), attributes: None }
}

pub fn map(fields: impl IntoIterator<Item = (&'static str, Reply)>) -> Reply {
    let data = fields.into_iter().map(|(name, value)| (string(name), value)).collect();
    Reply::Map { data, attributes: None }
}
