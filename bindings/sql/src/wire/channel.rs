//! [`Channel`]: messages of one connection, in plain or encrypted.

use std::io::{self, ErrorKind, Read, Write};
use std::net::TcpStream;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::{Buf, BytesMut};
use rustls::{ServerConfig, ServerConnection, StreamOwned};
use socket2::{SockRef, TcpKeepalive};

use super::message::{ClientMessage, FirstMessage, ServerMessage};
use crate::engine::SqlError;

/// Longest message before the user is known, bytes.
pub const FIRST_MESSAGE_MAX: usize = 10_000;
/// Longest message of a user, bytes.
pub const MESSAGE_MAX: usize = 4 << 20;
/// Output that is collected before it is sent, bytes.
const OUTPUT: usize = 64 << 10;
/// Longest time in which a client takes some of the output.
const WRITE_TIMEOUT: Duration = Duration::from_secs(60);
/// Silence after which the system asks a client's machine whether it is still there.
const KEEPALIVE: Duration = Duration::from_secs(60);

/// Socket whose reads end at an instant.
#[derive(Debug)]
struct TimedSocket {
    socket: TcpStream,
    deadline: Option<Instant>,
}

impl Read for TimedSocket {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        loop {
            let left = self.deadline.map(|at| at.saturating_duration_since(Instant::now()));
            if left.is_some_and(|left| left.is_zero()) {
                return Err(ErrorKind::TimedOut.into());
            }
            self.socket.set_read_timeout(left)?;
            match self.socket.read(bytes) {
                Err(e) if matches!(e.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted) => {}
                done => return done,
            }
        }
    }
}

impl Write for TimedSocket {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.socket.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.socket.flush()
    }
}

#[derive(Debug)]
enum Transport {
    Plain(TimedSocket),
    Encrypted(Box<StreamOwned<ServerConnection, TimedSocket>>),
}

impl Transport {
    fn socket(&mut self) -> &mut TimedSocket {
        match self {
            Transport::Plain(socket) => socket,
            Transport::Encrypted(stream) => &mut stream.sock,
        }
    }

    fn reader(&mut self) -> &mut dyn Read {
        match self {
            Transport::Plain(socket) => socket,
            Transport::Encrypted(stream) => stream,
        }
    }

    fn writer(&mut self) -> &mut dyn Write {
        match self {
            Transport::Plain(socket) => socket,
            Transport::Encrypted(stream) => stream,
        }
    }
}

/// Connection of one client. Output is collected until [`Channel::flush`].
#[derive(Debug)]
pub struct Channel {
    transport: Transport,
    input: BytesMut,
    output: BytesMut,
}

fn invalid(error: impl std::fmt::Display) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, error.to_string())
}

impl Channel {
    /// Takes a connection that was just accepted.
    ///
    /// # Errors
    /// Those of the socket.
    pub fn new(socket: TcpStream) -> io::Result<Channel> {
        socket.set_nodelay(true)?;
        socket.set_write_timeout(Some(WRITE_TIMEOUT))?;
        SockRef::from(&socket).set_tcp_keepalive(&TcpKeepalive::new().with_time(KEEPALIVE))?;
        let transport = Transport::Plain(TimedSocket { socket, deadline: None });
        Ok(Channel { transport, input: BytesMut::new(), output: BytesMut::new() })
    }

    /// Sets the instant at which reads end with [`ErrorKind::TimedOut`].
    pub fn set_deadline(&mut self, deadline: Option<Instant>) {
        self.transport.socket().deadline = deadline;
    }

    /// Returns whether the client begins to encrypt without asking. Waits for its first byte.
    ///
    /// # Errors
    /// Those of the socket.
    pub fn begins_encrypted(&mut self) -> io::Result<bool> {
        /// First byte of a handshake of TLS.
        const HANDSHAKE: u8 = 0x16;
        let TimedSocket { socket, deadline } = self.transport.socket();
        let left = deadline.map(|at| at.saturating_duration_since(Instant::now()));
        socket.set_read_timeout(left.map(|left| left.max(Duration::from_millis(1))))?;
        let mut first = [0];
        Ok(socket.peek(&mut first)? == 1 && first[0] == HANDSHAKE)
    }

    /// Answers the client's handshake. Returns the protocol that both have agreed on, if any.
    ///
    /// # Errors
    /// Those of the handshake.
    pub fn encrypt(self, config: Arc<ServerConfig>) -> io::Result<(Channel, Option<Vec<u8>>)> {
        let Transport::Plain(mut socket) = self.transport else {
            return Err(invalid("the connection is encrypted already"));
        };
        let mut connection = ServerConnection::new(config).map_err(invalid)?;
        while connection.is_handshaking() {
            if connection.complete_io(&mut socket)? == (0, 0) {
                return Err(ErrorKind::UnexpectedEof.into());
            }
        }
        let protocol = connection.alpn_protocol().map(<[u8]>::to_vec);
        let transport = Transport::Encrypted(Box::new(StreamOwned::new(connection, socket)));
        Ok((Channel { transport, ..self }, protocol))
    }

    /// Returns whether the connection is encrypted.
    pub fn is_encrypted(&self) -> bool {
        matches!(self.transport, Transport::Encrypted(_))
    }

    /// Reads a message of the kind that comes first, and nothing beyond it: what follows may be
    /// encrypted. Returns `None` for a version that is not supported.
    ///
    /// # Errors
    /// [`ErrorKind::InvalidData`] for a length that no such message has; those of the socket.
    pub fn read_first(&mut self) -> io::Result<Option<FirstMessage>> {
        let mut length = [0; 4];
        self.transport.reader().read_exact(&mut length)?;
        let length = u32::from_be_bytes(length) as usize;
        if !(8..=FIRST_MESSAGE_MAX).contains(&length) {
            return Err(invalid("these bytes are not PostgreSQL's protocol"));
        }
        let mut body = vec![0; length - 4];
        self.transport.reader().read_exact(&mut body)?;
        Ok(FirstMessage::decode(&body))
    }

    /// Reads the next message of at most `length_max` bytes; `None` at the end of the connection.
    ///
    /// # Errors
    /// [`ErrorKind::InvalidData`] for what is no message, [`ErrorKind::TimedOut`], and others of
    /// the socket.
    pub fn read(&mut self, length_max: usize) -> io::Result<Option<ClientMessage>> {
        let mut bytes = [0; 8192];
        loop {
            if let [kind, a, b, c, d, ..] = self.input[..] {
                let length = u32::from_be_bytes([a, b, c, d]) as usize;
                if !(4..=length_max).contains(&length) {
                    let text = format!("a message of {length} bytes, limit {length_max}");
                    return Err(invalid(text));
                }
                if self.input.len() > length {
                    self.input.advance(5);
                    let message = ClientMessage::decode(kind, &self.input.split_to(length - 4));
                    let wrong = || invalid(format!("no message of kind {:?}", char::from(kind)));
                    return message.ok_or_else(wrong).map(Some);
                }
            }
            match self.transport.reader().read(&mut bytes)? {
                0 => return Ok(None),
                length => self.input.extend_from_slice(&bytes[..length]),
            }
        }
    }

    /// Adds a message to the output.
    ///
    /// # Errors
    /// Those of the socket.
    pub fn put(&mut self, message: &ServerMessage<'_>) -> io::Result<()> {
        message.encode(&mut self.output);
        if self.output.len() >= OUTPUT { self.flush() } else { Ok(()) }
    }

    /// Adds an error. `severity` is `ERROR`, or `FATAL` before the connection is closed.
    ///
    /// # Errors
    /// As [`Channel::put`].
    pub fn put_error(&mut self, severity: &str, error: &SqlError) -> io::Result<()> {
        let position = error.position.map(|position| position.to_string());
        let mut fields =
            vec![(b'S', severity), (b'V', severity), (b'C', error.state), (b'M', &error.message)];
        fields.extend(error.hint.as_deref().map(|hint| (b'H', hint)));
        fields.extend(position.as_deref().map(|position| (b'P', position)));
        self.put(&ServerMessage::Error(&fields))
    }

    /// Adds a warning.
    ///
    /// # Errors
    /// As [`Channel::put`].
    pub fn put_warning(&mut self, text: &str) -> io::Result<()> {
        let severity = "WARNING";
        let fields = [(b'S', severity), (b'V', severity), (b'C', "01000"), (b'M', text)];
        self.put(&ServerMessage::Notice(&fields))
    }

    /// Sends a byte that is no message.
    ///
    /// # Errors
    /// Those of the socket.
    pub fn send_byte(&mut self, byte: u8) -> io::Result<()> {
        self.transport.writer().write_all(&[byte])
    }

    /// Sends the output.
    ///
    /// # Errors
    /// Those of the socket.
    pub fn flush(&mut self) -> io::Result<()> {
        let writer = self.transport.writer();
        writer.write_all(&self.output)?;
        self.output.clear();
        writer.flush()
    }

    /// Sends an error after which the connection is closed. A client that is gone does not matter.
    pub fn end(&mut self, error: &SqlError) {
        if self.put_error("FATAL", error).and_then(|()| self.flush()).is_ok()
            && let Transport::Encrypted(stream) = &mut self.transport
        {
            stream.conn.send_close_notify();
            let _ = stream.flush();
        }
    }
}
