//! The descriptor that the host polls for events. It never occupies descriptors 0 to 2.

use std::fs::File;
use std::io::{self, Read, Write};
use std::os::fd::RawFd;

use crate::base::descriptor::{Descriptor, move_above_stdio};
use crate::base::{Error, Result, platform};

pub(super) struct EventFd {
    reader: Descriptor,
    /// The descriptor to write to. `None` if writes also go to `reader`, as with a Linux eventfd.
    writer: Option<Descriptor>,
}

impl EventFd {
    pub(super) fn new() -> Result<EventFd> {
        let own = |fd| Descriptor::new(File::from(move_above_stdio(fd)?));
        let create = || -> io::Result<EventFd> {
            let ends = platform::event_ends()?;
            Ok(EventFd { reader: own(ends.reader)?, writer: ends.writer.map(own).transpose()? })
        };
        create().map_err(|e| Error::io("cannot create the event descriptor", &e))
    }

    pub(super) fn raw(&self) -> RawFd {
        self.reader.raw()
    }

    /// Makes the descriptor readable. Errors are ignored. `lower` empties the descriptor's buffer
    /// between any two writes, so the buffer cannot fill up. A write therefore fails only if the
    /// host has closed the descriptor.
    pub(super) fn raise(&self) {
        // Check the reader first: a write to a socket whose peer is closed raises SIGPIPE.
        let Ok(reader) = self.reader.get() else { return };
        let writer = self.writer.as_ref().map_or(Ok(reader), Descriptor::get);
        let _ = writer.and_then(|mut fd| fd.write(&1u64.to_ne_bytes()));
    }

    /// Makes the descriptor unreadable again.
    pub(super) fn lower(&self) {
        let _ = self.reader.get().and_then(|mut fd| fd.read(&mut [0u8; 8]));
    }

    #[cfg(test)]
    #[allow(unsafe_code)]
    pub(super) fn is_readable(fd: RawFd) -> bool {
        let mut poll = libc::pollfd { fd, events: libc::POLLIN, revents: 0 };
        // SAFETY: passes one valid `pollfd` and a count of 1.
        unsafe { libc::poll(&mut poll, 1, 0) == 1 }
    }
}
