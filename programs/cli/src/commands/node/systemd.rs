//! Notifications for a systemd service of `Type=notify`; see sd_notify(3).

use std::ffi::OsStr;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::time::{Duration, Instant};
use std::{env, io, process};

/// Sends notifications to systemd. Does nothing unless systemd started this process.
pub struct ServiceManager {
    ping_interval: Option<Duration>,
    /// When the watchdog was last pinged, and the value of the `progress` counter at that time.
    last_ping: Option<(Instant, u64)>,
    is_ready: bool,
}

impl ServiceManager {
    pub fn new() -> ServiceManager {
        let ping_interval = watchdog_timeout().map(|timeout| timeout / 4);
        ServiceManager { ping_interval, last_ping: None, is_ready: false }
    }

    /// Reports that the service is ready. Further calls have no effect.
    pub fn ready(&mut self) {
        if !std::mem::replace(&mut self.is_ready, true) {
            notify("READY=1\n");
        }
    }

    /// Pings the watchdog if a ping is due and `progress` has changed since the last ping.
    /// `progress` is a counter that a healthy member keeps advancing.
    pub fn ping_watchdog(&mut self, progress: u64) {
        let Some(interval) = self.ping_interval else { return };
        if self.last_ping.is_none_or(|(at, last)| at.elapsed() >= interval && last != progress) {
            self.last_ping = Some((Instant::now(), progress));
            notify("WATCHDOG=1\n");
        }
    }

    pub fn stopping(self) {
        notify("STOPPING=1\n");
    }
}

/// See sd_watchdog_enabled(3).
fn watchdog_timeout() -> Option<Duration> {
    let is_own = env::var("WATCHDOG_PID").map_or(true, |pid| pid.parse() == Ok(process::id()));
    let micros = env::var("WATCHDOG_USEC").ok()?.parse().ok()?;
    is_own.then(|| Duration::from_micros(micros))
}

fn notify(state: &str) {
    let Some(socket) = env::var_os("NOTIFY_SOCKET") else { return };
    let send = |to: SocketAddr| UnixDatagram::unbound()?.send_to_addr(state.as_bytes(), &to);
    // A failed notification must not stop the member.
    if let Err(error) = address(&socket).and_then(send) {
        tracing::warn!(%error, "cannot notify systemd");
    }
}

/// A leading `@` stands for Linux's abstract namespace.
fn address(socket: &OsStr) -> io::Result<SocketAddr> {
    #[cfg(target_os = "linux")]
    if let Some(name) = socket.as_encoded_bytes().strip_prefix(b"@") {
        use std::os::linux::net::SocketAddrExt;
        return SocketAddr::from_abstract_name(name);
    }
    SocketAddr::from_pathname(socket)
}
