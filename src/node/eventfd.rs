//! The descriptor that the host polls for events. It never occupies descriptors 0 to 2.
//!
//! It is one end of a socket pair. An eventfd(2) would endanger a host that closes it and reuses
//! the number. All eventfds share one inode, so [`Descriptor`] cannot tell them apart. They also
//! need write(2), which succeeds on a file that takes the number just after the check.

#![allow(unsafe_code)]

use std::fs::File;
use std::io;
use std::os::fd::{AsRawFd, RawFd};
use std::os::unix::net::UnixStream;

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
    pub(super) fn is_readable(fd: RawFd) -> bool {
        let mut poll = libc::pollfd { fd, events: libc::POLLIN, revents: 0 };
        // SAFETY: passes one valid `pollfd` and a count of 1.
        unsafe { libc::poll(&mut poll, 1, 0) == 1 }
    }
}

/// Ignores errors. Raises no SIGPIPE if the host has closed the other end.
fn send_byte(socket: &File) {
    let byte = [1u8];
    // SAFETY: the buffer has the stated length, and outlives the call.
    unsafe { libc::send(socket.as_raw_fd(), byte.as_ptr().cast(), 1, libc::MSG_NOSIGNAL) };
}

/// Ignores errors.
fn receive_byte(socket: &File) {
    let mut byte = [0u8];
    // SAFETY: the buffer is writable, and has the stated length.
    unsafe { libc::recv(socket.as_raw_fd(), byte.as_mut_ptr().cast(), 1, 0) };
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
