"""A write gate: a database checks its lease before it acknowledges a write.

Its controller must follow docs/reference/heartbeats.md.
"""

import contextlib
import time

import tenure


def write(gate: tenure.Gate, log: list[tuple[int, str]], value: str) -> str:
    """Writes a value and returns the reply for the client."""
    try:
        with gate.write() as permit:
            log.append((permit.epoch, value))
    except tenure.DeniedError as denied:
        return f"rejected: {denied.reason}"
    except tenure.UncertainError:
        return "not acknowledged"
    return "acknowledged"


def main() -> None:
    """A controller grants a lease by heartbeats and later stops sending them."""
    log: list[tuple[int, str]] = []
    with tenure.Node(node_id="n1") as node, node.gate("writes") as gate:
        print("before the first heartbeat:", write(gate, log, "a"))

        receiver = gate.heartbeat_receiver()  # One for each connection from the controller.
        # A heartbeat may arrive late, so its lease counts from the previous heartbeat.
        # The first heartbeat has no previous one, so it is denied.
        with contextlib.suppress(tenure.DeniedError):
            receiver.receive("n1", version=6, ttl=4.0)
        receiver.receive("n1", version=6, ttl=4.0)
        print("lease granted in epoch", gate.require())
        print("with a lease:", write(gate, log, "b"))

        while gate.check():
            time.sleep(0.01)
        print("the heartbeats stopped:", write(gate, log, "c"))

        receiver.receive("n1", version=7, ttl=60.0)
        gate.drain(timeout=1.0)
        print("drained for a switchover:", write(gate, log, "d"))
    print("written:", log)


if __name__ == "__main__":
    main()
