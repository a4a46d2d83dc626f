//! Linux watchdog device, which resets the machine unless it is fed in time. Any write feeds the
//! device, that is, restarts its timer. Writing `V` before closing disarms the device
//! (Documentation/watchdog/watchdog-api.rst).

use std::fs::OpenOptions;
use std::io::{self, Write};
use std::os::fd::AsRawFd;
use std::os::unix::fs::OpenOptionsExt;

use crate::base::descriptor::Descriptor;

/// A gate's watchdog. Opening the device starts its timer, so the device is not opened until the
/// first call of `feed`.
#[derive(Debug)]
pub(super) struct Watchdog {
    path: String,
    device: Option<Descriptor>,
    failed: bool,
}

impl Watchdog {
    pub(super) fn new(path: &str) -> Watchdog {
        Watchdog { path: path.to_owned(), device: None, failed: false }
    }

    fn open(&self) -> io::Result<Descriptor> {
        let device =
            OpenOptions::new().write(true).custom_flags(libc::O_NONBLOCK).open(&self.path)?;
        // Descriptors 0 to 2 are reserved for the host's standard streams. If the device got such a
        // descriptor, duplicate it: `try_clone` always returns a higher descriptor.
        Descriptor::new(if device.as_raw_fd() > 2 { device } else { device.try_clone()? })
    }

    /// Restarts the device's timer. Called while the gate is open. Logs only the first of
    /// consecutive failures.
    pub(super) fn feed(&mut self) {
        let fed = match &mut self.device {
            Some(device) => device.get().and_then(|mut device| device.write_all(b"\0")),
            None => self.open().and_then(|device| {
                device.get()?.write_all(b"\0")?;
                self.device = Some(device);
                Ok(())
            }),
        };
        match fed {
            Ok(()) => self.failed = false,
            Err(error) if !std::mem::replace(&mut self.failed, true) => {
                tracing::error!(path = self.path, %error, "cannot feed the watchdog device");
            }
            Err(_) => {}
        }
    }

    /// Disarms and closes the device. Called once the gate has drained or has been shut down, when
    /// a machine reset is no longer wanted.
    pub(super) fn disarm(&mut self) {
        if let Some(device) = self.device.take()
            && let Err(error) = device.get().and_then(|mut device| device.write_all(b"V"))
        {
            tracing::error!(path = self.path, %error, "cannot disarm the watchdog device");
        }
    }
}
