//! Messages of PostgreSQL's protocol, version 3, as bytes.

use bytes::{Buf, BufMut, BytesMut};

/// Largest number of a version that is no version but a request.
const REQUESTS: u32 = 1234 << 16;

/// First message of a client.
#[derive(Debug, PartialEq, Eq)]
pub enum FirstMessage {
    /// It wants TLS.
    Encrypt,
    /// It wants the encryption of GSSAPI.
    EncryptByGss,
    /// It wants the statement of another connection to be cancelled.
    Cancel { number: i32, secret: Vec<u8> },
    /// It begins a session: the version is 3 and this.
    Startup { minor: u16, parameters: Vec<(String, String)> },
}

impl FirstMessage {
    /// Reads a message without its length. Returns `None` for other versions, and for bytes that
    /// are none.
    pub fn decode(mut body: &[u8]) -> Option<FirstMessage> {
        let version = body.try_get_u32().ok()?;
        Some(match version.checked_sub(REQUESTS) {
            Some(5679) => FirstMessage::Encrypt,
            Some(5680) => FirstMessage::EncryptByGss,
            Some(5678) => {
                FirstMessage::Cancel { number: body.try_get_i32().ok()?, secret: body.to_vec() }
            }
            _ => {
                let minor = (version >> 16 == 3).then_some(version as u16)?;
                let mut parameters = Vec::new();
                while !matches!(body, [] | [0, ..]) {
                    parameters.push((text(&mut body)?, text(&mut body)?));
                }
                FirstMessage::Startup { minor, parameters }
            }
        })
    }
}

/// Kind of thing that a name in a message belongs to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Target {
    Statement,
    Portal,
}

/// Later message of a client.
#[derive(Debug, PartialEq, Eq)]
pub enum ClientMessage {
    /// A password, or a step of an exchange about one.
    Password(Vec<u8>),
    Query(String),
    Parse {
        name: String,
        text: String,
        types: Vec<u32>,
    },
    Bind(Binding),
    Describe {
        target: Target,
        name: String,
    },
    /// `rows` is the most rows that are wanted; 0 for all.
    Execute {
        portal: String,
        rows: u32,
    },
    Close {
        target: Target,
        name: String,
    },
    Flush,
    Sync,
    /// Part of a `COPY`, which no statement begins.
    Copy,
    Terminate,
}

/// Parameters of a statement, and the forms of its results.
#[derive(Debug, PartialEq, Eq)]
pub struct Binding {
    pub portal: String,
    pub statement: String,
    pub parameter_formats: Vec<i16>,
    pub parameters: Vec<Option<Vec<u8>>>,
    pub result_formats: Vec<i16>,
}

impl ClientMessage {
    /// Reads a message of a kind without its length. Returns `None` for bytes that are none.
    pub fn decode(kind: u8, mut body: &[u8]) -> Option<ClientMessage> {
        let body = &mut body;
        let message = match kind {
            b'p' => {
                let data = body.to_vec();
                body.advance(data.len());
                ClientMessage::Password(data)
            }
            b'Q' => ClientMessage::Query(text(body)?),
            b'P' => ClientMessage::Parse {
                name: text(body)?,
                text: text(body)?,
                types: list(body, |body| body.try_get_u32().ok())?,
            },
            b'B' => ClientMessage::Bind(Binding {
                portal: text(body)?,
                statement: text(body)?,
                parameter_formats: list(body, |body| body.try_get_i16().ok())?,
                parameters: list(body, value)?,
                result_formats: list(body, |body| body.try_get_i16().ok())?,
            }),
            b'D' => ClientMessage::Describe { target: target(body)?, name: text(body)? },
            b'E' => {
                let (portal, rows) = (text(body)?, body.try_get_i32().ok()?);
                ClientMessage::Execute { portal, rows: rows.max(0) as u32 }
            }
            b'C' => ClientMessage::Close { target: target(body)?, name: text(body)? },
            b'H' => ClientMessage::Flush,
            b'S' => ClientMessage::Sync,
            b'X' => ClientMessage::Terminate,
            b'c' | b'd' | b'f' => return Some(ClientMessage::Copy),
            _ => return None,
        };
        body.is_empty().then_some(message)
    }
}

/// Takes a text that ends with a zero. Bytes that are not UTF-8 become the replacement character.
pub fn text(body: &mut &[u8]) -> Option<String> {
    let end = body.iter().position(|byte| *byte == 0)?;
    let text = String::from_utf8_lossy(&body[..end]).into_owned();
    body.advance(end + 1);
    Some(text)
}

/// Takes a number of elements, and them. Memory grows with what is there, not with the number.
fn list<T>(body: &mut &[u8], element: fn(&mut &[u8]) -> Option<T>) -> Option<Vec<T>> {
    let count = body.try_get_u16().ok()?;
    let mut elements = Vec::new();
    for _ in 0..count {
        elements.push(element(body)?);
    }
    Some(elements)
}

/// Takes a length and as many bytes; -1 is null.
pub fn value(body: &mut &[u8]) -> Option<Option<Vec<u8>>> {
    let length = body.try_get_i32().ok()?;
    if length == -1 {
        return Some(None);
    }
    let (value, rest) = body.split_at_checked(usize::try_from(length).ok()?)?;
    *body = rest;
    Some(Some(value.to_vec()))
}

fn target(body: &mut &[u8]) -> Option<Target> {
    match body.try_get_u8().ok()? {
        b'S' => Some(Target::Statement),
        b'P' => Some(Target::Portal),
        _ => None,
    }
}

/// Message of the server.
#[derive(Debug)]
pub enum ServerMessage<'m> {
    /// Step of the login: its number, and data.
    Authentication(u32, &'m [u8]),
    /// Number and secret of the connection, for requests to cancel.
    CancelKey(i32, &'m [u8]),
    /// Newest minor version, and the extensions that are unknown.
    Negotiate(u16, &'m [String]),
    Parameter(&'m str, &'m str),
    /// `I` outside a block, `T` inside, `E` after a failure inside.
    Ready(u8),
    /// Fields with their kinds.
    Error(&'m [(u8, &'m str)]),
    Notice(&'m [(u8, &'m str)]),
    ParameterTypes(&'m [u32]),
    Columns(&'m [Field<'m>]),
    /// Number of the values, and they with their lengths.
    Row(usize, &'m [u8]),
    Complete(&'m str),
    ParseComplete,
    BindComplete,
    CloseComplete,
    NoColumns,
    NoStatement,
    Suspended,
}

/// Column of a result.
#[derive(Debug)]
pub struct Field<'m> {
    pub name: &'m str,
    pub oid: u32,
    /// Length of the values, bytes; -1 for any.
    pub size: i16,
    pub format: i16,
}

impl ServerMessage<'_> {
    /// Adds the message to the output.
    pub fn encode(&self, output: &mut BytesMut) {
        let kind = match self {
            ServerMessage::Authentication(..) => b'R',
            ServerMessage::CancelKey(..) => b'K',
            ServerMessage::Negotiate(..) => b'v',
            ServerMessage::Parameter(..) => b'S',
            ServerMessage::Ready(_) => b'Z',
            ServerMessage::Error(_) => b'E',
            ServerMessage::Notice(_) => b'N',
            ServerMessage::ParameterTypes(_) => b't',
            ServerMessage::Columns(_) => b'T',
            ServerMessage::Row(..) => b'D',
            ServerMessage::Complete(_) => b'C',
            ServerMessage::ParseComplete => b'1',
            ServerMessage::BindComplete => b'2',
            ServerMessage::CloseComplete => b'3',
            ServerMessage::NoColumns => b'n',
            ServerMessage::NoStatement => b'I',
            ServerMessage::Suspended => b's',
        };
        output.put_u8(kind);
        let begin = output.len();
        output.put_u32(0);
        match self {
            ServerMessage::Authentication(step, data) => {
                output.put_u32(*step);
                output.put_slice(data);
            }
            ServerMessage::CancelKey(number, secret) => {
                output.put_i32(*number);
                output.put_slice(secret);
            }
            ServerMessage::Negotiate(minor, unknown) => {
                output.put_u32(3 << 16 | u32::from(*minor));
                output.put_u32(unknown.len() as u32);
                unknown.iter().for_each(|name| put_text(output, name));
            }
            ServerMessage::Parameter(name, value) => {
                put_text(output, name);
                put_text(output, value);
            }
            ServerMessage::Ready(status) => output.put_u8(*status),
            ServerMessage::Error(fields) | ServerMessage::Notice(fields) => {
                for (kind, text) in *fields {
                    output.put_u8(*kind);
                    put_text(output, text);
                }
                output.put_u8(0);
            }
            ServerMessage::ParameterTypes(types) => {
                output.put_u16(types.len() as u16);
                types.iter().for_each(|oid| output.put_u32(*oid));
            }
            ServerMessage::Columns(fields) => {
                output.put_u16(fields.len() as u16);
                for field in *fields {
                    put_text(output, field.name);
                    // It belongs to no table.
                    output.put_slice(&[0; 6]);
                    output.put_u32(field.oid);
                    output.put_i16(field.size);
                    output.put_i32(-1);
                    output.put_i16(field.format);
                }
            }
            ServerMessage::Row(count, values) => {
                output.put_u16(*count as u16);
                output.put_slice(values);
            }
            ServerMessage::Complete(tag) => put_text(output, tag),
            ServerMessage::ParseComplete
            | ServerMessage::BindComplete
            | ServerMessage::CloseComplete
            | ServerMessage::NoColumns
            | ServerMessage::NoStatement
            | ServerMessage::Suspended => {}
        }
        let length = (output.len() - begin) as u32;
        output[begin..begin + 4].copy_from_slice(&length.to_be_bytes());
    }
}

/// Adds a text with the zero that ends it. One inside would end it too early.
fn put_text(output: &mut BytesMut, text: &str) {
    output.extend(text.bytes().map(|byte| if byte == 0 { b'?' } else { byte }));
    output.put_u8(0);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_that_are_cut_off_are_none() {
        let bind = b"p\0s\0\0\x01\0\x01\0\x02\0\0\0\x01x\xff\xff\xff\xff\0\0";
        let binding = Binding {
            portal: "p".to_owned(),
            statement: "s".to_owned(),
            parameter_formats: vec![1],
            parameters: vec![Some(b"x".to_vec()), None],
            result_formats: Vec::new(),
        };
        assert_eq!(ClientMessage::decode(b'B', bind), Some(ClientMessage::Bind(binding)));
        for end in 0..bind.len() {
            assert_eq!(ClientMessage::decode(b'B', &bind[..end]), None);
        }
        assert_eq!(ClientMessage::decode(b'S', b"surplus"), None);
        assert_eq!(ClientMessage::decode(b'?', b""), None);
        assert_eq!(ClientMessage::decode(b'P', b"\0\0\xff\xff"), None);
    }

    #[test]
    fn the_first_message_begins_or_asks() {
        let pair = |name: &str, value: &str| (name.to_owned(), value.to_owned());
        let startup = FirstMessage::Startup { minor: 0, parameters: vec![pair("user", "ada")] };
        assert_eq!(FirstMessage::decode(b"\0\x03\0\0user\0ada\0\0"), Some(startup));
        assert_eq!(FirstMessage::decode(b"\x04\xd2\x16\x2f"), Some(FirstMessage::Encrypt));
        let cancel = FirstMessage::Cancel { number: 1, secret: vec![2, 3] };
        assert_eq!(FirstMessage::decode(b"\x04\xd2\x16\x2e\0\0\0\x01\x02\x03"), Some(cancel));
        assert_eq!(FirstMessage::decode(b"\0\x02\0\0"), None);
        assert_eq!(FirstMessage::decode(b"\0\x03\0\0user"), None);
    }
}
