//! Notifications for a systemd service of `Type=notify`; see sd_notify(3).

use std::time::{Duration, Instant};

use sd_notify::NotifyState;

/// Sends notifications to systemd. Does nothing unless systemd started this process.
pub struct ServiceManager {
    ping_interval: Option<Duration>,
    /// When the watchdog was last pinged, and the value of the `progress` counter at that time.
    last_ping: Option<(Instant, u64)>,
    is_ready: bool,
}

impl ServiceManager {
    pub fn new() -> ServiceManager {
        let ping_interval = sd_notify::watchdog_enabled().map(|timeout| timeout / 4);
        ServiceManager { ping_interval, last_ping: None, is_ready: false }
    }

    /// Reports that the service is ready. Further calls have no effect.
    pub fn ready(&mut self) {
        if !std::mem::replace(&mut self.is_ready, true) {
            notify(NotifyState::Ready);
        }
    }

    /// Pings the watchdog if a ping is due and `progress` has changed since the last ping.
    /// `progress` is a counter that a healthy member keeps advancing.
    pub fn ping_watchdog(&mut self, progress: u64) {
        let Some(interval) = self.ping_interval else { return };
        if self.last_ping.is_none_or(|(at, last)| at.elapsed() >= interval && last != progress) {
            self.last_ping = Some((Instant::now(), progress));
            notify(NotifyState::Watchdog);
        }
    }

    pub fn stopping(self) {
        notify(NotifyState::Stopping);
    }
}

fn notify(state: NotifyState<'_>) {
    // A failed notification must not stop the member.
    if let Err(error) = sd_notify::notify(&[state]) {
        tracing::warn!(%error, "cannot notify systemd");
    }
}
