"""systemd notifications for ``Type=notify`` services; see sd_notify(3)."""

from __future__ import annotations

import contextlib
import os
import socket
import time


class ServiceManager:
    """Sends notifications to systemd. Does nothing unless systemd started this process."""

    def __init__(self) -> None:
        self._address = os.environ.pop("NOTIFY_SOCKET", "")
        # Ping four times per watchdog timeout. The interval is in seconds; 0 means no watchdog.
        self._interval = int(os.environ.pop("WATCHDOG_USEC", "0")) / 4e6
        self._next_ping = 0.0
        self._progress = -1
        self._is_ready = False

    def ready(self) -> None:
        """Reports that the service is ready. Further calls have no effect."""
        if not self._is_ready:
            self._is_ready = True
            self._send("READY=1")

    def ping_watchdog(self, progress: int) -> None:
        """Pings the watchdog if ``progress``, a counter that a healthy node advances, changed."""
        now = time.monotonic()
        if self._interval and now >= self._next_ping and progress != self._progress:
            self._next_ping, self._progress = now + self._interval, progress
            self._send("WATCHDOG=1")

    def stopping(self) -> None:
        """Reports that the service is shutting down."""
        self._send("STOPPING=1")

    def _send(self, message: str) -> None:
        if not self._address:
            return
        address = self._address
        if address.startswith("@"):  # An abstract address starts with a NUL byte.
            address = "\0" + address[1:]
        # A failed notification must not stop the member.
        with (
            contextlib.suppress(OSError),
            socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager,
        ):
            manager.sendto(message.encode(), address)
