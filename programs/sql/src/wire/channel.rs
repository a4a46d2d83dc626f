//! Blocking message I/O with size limits and timeouts.

use std::io::{self, ErrorKind};
use std::time::{Duration, Instant};

use bytes::{BufMut, BytesMut};
use pgwire::error::ErrorInfo;
use pgwire::messages::{DecodeContext, PgWireBackendMessage, PgWireFrontendMessage};
use pgwire::tokio::server::MaybeTls;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::runtime::Runtime;

use crate::error::SqlError;

/// Size of the chunks in which the socket is read and written.
const BUFFER_BYTES: usize = 64 << 10;
/// How long a client may take to accept one buffer of output.
const WRITE_TIMEOUT: Duration = Duration::from_secs(60);

/// A connection after the startup message. Output is buffered until [`Channel::flush`].
pub struct Channel {
    stream: MaybeTls,
    runtime: Runtime,
    context: DecodeContext,
    input: BytesMut,
    output: BytesMut,
}

pub fn protocol_violation(error: impl ToString) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, error.to_string())
}

/// Runs an I/O operation on this thread. Fails with [`ErrorKind::TimedOut`] at the deadline.
pub fn block_on<T>(
    runtime: &Runtime,
    deadline: Option<Instant>,
    operation: impl Future<Output = io::Result<T>>,
) -> io::Result<T> {
    runtime.block_on(async {
        match deadline {
            Some(deadline) => tokio::time::timeout_at(deadline.into(), operation).await?,
            None => operation.await,
        }
    })
}

impl Channel {
    /// `input` holds the bytes that were received after the startup message.
    pub fn new(runtime: Runtime, stream: MaybeTls, input: BytesMut) -> Channel {
        let mut context = DecodeContext::default();
        context.awaiting_frontend_ssl = false;
        context.awaiting_frontend_startup = false;
        Channel { stream, runtime, context, input, output: BytesMut::new() }
    }

    /// Reads a message. If the message is malformed or longer than `max_bytes`, the call fails with
    /// [`ErrorKind::InvalidData`].
    pub fn read(
        &mut self,
        max_bytes: usize,
        deadline: Option<Instant>,
    ) -> io::Result<PgWireFrontendMessage> {
        loop {
            let decoded = PgWireFrontendMessage::decode(&mut self.input, &self.context);
            if let Some(message) = decoded.map_err(protocol_violation)? {
                return Ok(message);
            }
            let Some(capacity @ 1..) = max_bytes.checked_sub(self.input.len()) else {
                return Err(protocol_violation(format!("message exceeds {max_bytes} bytes")));
            };
            self.input.reserve(capacity.min(BUFFER_BYTES));
            let mut input = (&mut self.input).limit(capacity);
            if block_on(&self.runtime, deadline, self.stream.read_buf(&mut input))? == 0 {
                return Err(ErrorKind::UnexpectedEof.into());
            }
        }
    }

    pub fn send(&mut self, message: PgWireBackendMessage) -> io::Result<()> {
        let start = self.output.len();
        if let Err(error) = message.encode(&mut self.output) {
            self.output.truncate(start);
            return Err(protocol_violation(error));
        }
        if self.output.len() >= BUFFER_BYTES { self.flush() } else { Ok(()) }
    }

    pub fn send_error(&mut self, severity: &str, error: &SqlError) -> io::Result<()> {
        let mut fields = fields(severity, error.code, &error.message);
        fields.hint = error.hint().map(str::to_owned);
        self.send(PgWireBackendMessage::ErrorResponse(fields.into()))?;
        // A pipelining client may wait for the error before it sends `Sync`.
        self.flush()
    }

    pub fn send_warning(&mut self, message: &str) -> io::Result<()> {
        self.send(PgWireBackendMessage::NoticeResponse(fields("WARNING", "01000", message).into()))
    }

    pub fn flush(&mut self) -> io::Result<()> {
        for chunk in self.output.split().chunks(BUFFER_BYTES) {
            block_on(&self.runtime, Some(Instant::now() + WRITE_TIMEOUT), async {
                self.stream.write_all(chunk).await?;
                self.stream.flush().await
            })
            // Change the error kind to `Other`. The session would otherwise report a write timeout
            // (`TimedOut`) as an idle-in-transaction timeout.
            .map_err(io::Error::other)?;
        }
        Ok(())
    }

    /// Sends a fatal error and closes the connection. The client may already be gone.
    pub fn close(mut self, error: &SqlError) {
        if self.send_error("FATAL", error).is_ok() {
            let deadline = Instant::now() + WRITE_TIMEOUT;
            let _ = block_on(&self.runtime, Some(deadline), self.stream.shutdown());
        }
    }
}

fn fields(severity: &str, code: &str, message: &str) -> ErrorInfo {
    // Escape zero bytes, because the protocol ends a field at the first zero byte.
    let message = format!("{:.2000}", message.replace('\0', "\\0"));
    let mut fields = ErrorInfo::new(severity.to_owned(), code.to_owned(), message);
    fields.severity_nonlocalized = Some(severity.to_owned());
    fields
}
