//! Linux watchdog device, which resets the machine unless it is fed in time. Opening the device
//! starts its timer, and any write feeds it, that is, restarts the timer. Writing `V` and then
//! closing the last descriptor disarms the device (Documentation/watchdog/watchdog-api.rst).
//!
//! A device can be open only once, so the gates of a node share it. It is armed while any of them
//! may have a write in flight, and is fed only while all of those are open.

#![allow(unsafe_code)]

use std::collections::HashMap;
use std::ffi::CString;
use std::fs::OpenOptions;
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::sync::{Arc, Mutex};

use crate::base::close_on_fork::CloseOnFork;
use crate::base::descriptor::{Descriptor, move_above_stdio};
use crate::base::sync::lock;
use crate::base::{Error, Result};

/// The watchdog devices of a node, by path.
#[derive(Default)]
pub(super) struct WatchdogDevices(Mutex<HashMap<String, Arc<Mutex<Device>>>>);

impl WatchdogDevices {
    /// Returns a gate's share of the device at `path`.
    ///
    /// # Errors
    /// Fails if the device is missing or forbidden, so that a standby does not learn of that only
    /// in a failover.
    pub(super) fn share(&self, path: &str) -> Result<Watchdog> {
        check_writable(path).map_err(|error| unusable(path, &error))?;
        let new = || Device { path: path.to_owned(), open: None, armed: 0, closed: 0 };
        let mut devices = lock(&self.0);
        let device = devices.entry(path.to_owned()).or_insert_with(|| Arc::new(new().into()));
        Ok(Watchdog { device: device.clone(), need: Need::None })
    }
}

/// Does not open the device, which would arm it.
fn check_writable(path: &str) -> io::Result<()> {
    let path = CString::new(path)?;
    // Before Linux 5.8, rustix's `accessat` fails in a process that has changed its effective IDs.
    // SAFETY: the path is NUL-terminated and outlives the call.
    match unsafe { libc::faccessat(libc::AT_FDCWD, path.as_ptr(), libc::W_OK, libc::AT_EACCESS) } {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}

fn unusable(path: &str, error: &io::Error) -> Error {
    Error::io(format_args!("cannot use {path} as gate.watchdog_device"), error)
}

struct Device {
    path: String,
    /// A forked child must not keep the device open, or the parent could not disarm it.
    open: Option<(CloseOnFork, Descriptor)>,
    /// Number of gates that need the device, and of those among them that have closed.
    armed: usize,
    closed: usize,
}

impl Device {
    fn feed(&mut self) -> io::Result<()> {
        let (_, descriptor) = match &mut self.open {
            Some(open) => open,
            unopened => {
                let mut options = OpenOptions::new();
                let file = options.write(true).custom_flags(libc::O_NONBLOCK).open(&self.path)?;
                let file = move_above_stdio(file.into())?;
                unopened.insert((CloseOnFork::new(&file), Descriptor::new(file.into())?))
            }
        };
        if self.closed == 0 { descriptor.get()?.write_all(b"\0") } else { Ok(()) }
    }

    fn disarm(&mut self) {
        if let Some(open) = self.open.take()
            && let Err(error) = open.1.get().and_then(|mut device| device.write_all(b"V"))
        {
            tracing::error!(path = self.path, %error, "cannot disarm the watchdog device");
        }
    }
}

/// What one gate needs of the device.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Need {
    /// The gate is closed, and no write is in flight.
    None,
    /// The gate is open.
    Feeding,
    /// The gate has closed, and the machine must be reset unless its writes finish.
    Countdown,
}

/// A gate's share of a watchdog device.
pub(super) struct Watchdog {
    device: Arc<Mutex<Device>>,
    need: Need,
}

impl Watchdog {
    pub(super) fn is_armed(&self) -> bool {
        self.need != Need::None
    }

    /// Arms the device or restarts its timer. Called before the gate opens, and while it is open.
    ///
    /// # Errors
    /// The gate must not be open after an error, because nothing protects its writes.
    pub(super) fn feed(&mut self) -> Result<()> {
        let before = self.need;
        self.set_need(Need::Feeding);
        let mut device = lock(&self.device);
        let fed = device.feed().map_err(|error| unusable(&device.path, &error));
        drop(device);
        fed.inspect_err(|_| self.set_need(before))
    }

    /// Keeps the other gates from feeding the device. Called while the gate is closed.
    pub(super) fn starve(&mut self) {
        if self.is_armed() {
            self.set_need(Need::Countdown);
        }
    }

    /// Called once the gate has drained or has been shut down, when it no longer wants a reset.
    pub(super) fn disarm(&mut self) {
        self.set_need(Need::None);
    }

    fn set_need(&mut self, need: Need) {
        let before = std::mem::replace(&mut self.need, need);
        let mut device = lock(&self.device);
        device.armed += usize::from(need != Need::None);
        device.armed -= usize::from(before != Need::None);
        device.closed += usize::from(need == Need::Countdown);
        device.closed -= usize::from(before == Need::Countdown);
        if device.armed == 0 {
            device.disarm();
        }
    }
}
