"""What the Sentinel clients on one machine of a `RedisGroup` know about the primary."""

from __future__ import annotations

import contextlib
import threading

import redis
from redis_group import GROUP, NAMES, RedisGroup, connect

POLL_INTERVAL_S = 0.05
# The words of each event that are the new primary's host and port. The Sentinel that leads a
# failover answers with that address from the promotion on, but announces the switch only later.
EVENTS = {"+switch-master": slice(3, 5), "+promoted-slave": slice(2, 4)}


class Discovery:
    """Follows the primary until ``stopped`` is set, once the caller has started the ``threads``.

    It subscribes to every Sentinel, and learns of a failover as soon as one of them would answer
    with the new primary. No client can be faster. A Sentinel on the other side of a partition is
    heard only after the partition.
    """

    def __init__(self, group: RedisGroup, machine: str, stopped: threading.Event) -> None:
        self._group, self._machine, self._stopped = group, machine, stopped
        self.primary: str | None = None
        self.threads = [
            threading.Thread(target=self._run, args=sentinel, daemon=True)
            for sentinel in zip(NAMES, group.sentinels, strict=False)
        ]

    def reaches(self, machine: str) -> bool:
        isolated = self._group.network.isolated
        return (machine in isolated) == (self._machine in isolated)

    def _run(self, machine: str, address: str) -> None:
        # The proxies cannot tell on which machine a client is, so the clients bypass them.
        network = self._group.network
        private = {network.public[name]: network.private[name] for name in network.public}
        while not self._stopped.wait(POLL_INTERVAL_S):
            with contextlib.suppress(redis.RedisError):
                self._listen(machine, private.get(address, address))

    def _listen(self, machine: str, address: str) -> None:
        with connect(address) as events, connect(address) as queries:
            # Subscribe before asking, so that no switch falls in between.
            events.send_command("SUBSCRIBE", *EVENTS)
            events.read_response()
            queries.send_command("SENTINEL", "GET-MASTER-ADDR-BY-NAME", GROUP)
            if not (primary := queries.read_response()):
                return
            self._follow(machine, *primary)
            while not self._stopped.is_set():
                if events.can_read(POLL_INTERVAL_S):
                    kind, channel, text = events.read_response()
                    if kind == "message":
                        self._follow(machine, *text.split()[EVENTS[channel]])

    def _follow(self, informant: str, host: str, port: str) -> None:
        while not self.reaches(informant):
            if self._stopped.wait(POLL_INTERVAL_S):
                return
        public = self._group.network.public
        (self.primary,) = (name for name in NAMES if public[name] == f"{host}:{port}")
