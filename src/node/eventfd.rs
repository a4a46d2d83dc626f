//! The descriptor that the host polls for events. It never occupies descriptors 0 to 2.
//!
//! It is one end of a socket pair. An eventfd(2) would endanger a host that closes it and reuses
//! the number. All eventfds share one inode, so [`Descriptor`] cannot tell them apart. They also
//! need write(2), which succeeds on a file that takes the number just after the check.

use std::fs::File;
use std::io;
use std::os::fd::RawFd;
use std::os::unix::net::UnixStream;

use rustix::net::{RecvFlags, SendFlags};

use crate::base::descriptor::{Descriptor, move_above_stdio};
use crate::base::{Error, Result};

pub(super) struct EventFd {
    reader: Descriptor,
    writer: Descriptor,
}

impl EventFd {
    pub(super) fn new() -> Result<EventFd> {
        let own = |socket: UnixStream| {
            socket.set_nonblocking(true)?;
            Descriptor::new(File::from(move_above_stdio(socket.into())?))
        };
        let create = || -> io::Result<EventFd> {
            let (reader, writer) = UnixStream::pair()?;
            Ok(EventFd { reader: own(reader)?, writer: own(writer)? })
        };
        create().map_err(|e| Error::io("cannot create the event descriptor", &e))
    }

    pub(super) fn raw(&self) -> RawFd {
        self.reader.raw()
    }

    /// Makes the descriptor readable. `lower` empties the socket's buffer between any two calls, so
    /// the buffer cannot fill up. This therefore fails only if the host has closed a descriptor.
    pub(super) fn raise(&self) {
        if let Ok(writer) = self.writer.get() {
            send_byte(writer);
        }
    }

    /// Makes the descriptor unreadable again.
    pub(super) fn lower(&self) {
        if let Ok(reader) = self.reader.get() {
            receive_byte(reader);
        }
    }

    #[cfg(test)]
    #[expect(unsafe_code, reason = "the host gets only the number")]
    pub(super) fn is_readable(fd: RawFd) -> bool {
        // SAFETY: the caller's node keeps the descriptor open.
        let socket = unsafe { std::os::fd::BorrowedFd::borrow_raw(fd) };
        rustix::net::recv(socket, &mut [0u8], RecvFlags::PEEK).is_ok()
    }
}

/// Ignores errors. Raises no SIGPIPE if the host has closed the other end.
fn send_byte(socket: &File) {
    // rustix does not name this flag on macOS.
    _ = rustix::net::send(socket, &[1], SendFlags::from_bits_retain(libc::MSG_NOSIGNAL as u32));
}

/// Ignores errors.
fn receive_byte(socket: &File) {
    _ = rustix::net::recv(socket, &mut [0u8], RecvFlags::empty());
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use std::io::{Seek, Write};

    #[test]
    fn file_that_takes_the_number_after_the_check_is_unchanged() {
        let mut file = tempfile::tempfile().unwrap();
        file.write_all(b"host").unwrap();
        file.rewind().unwrap();
        send_byte(&file);
        receive_byte(&file);
        assert_eq!(io::read_to_string(file).unwrap(), "host");
    }
}
