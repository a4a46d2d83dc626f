"""Runs compare.py under the conditions of a real cluster. Passes its arguments on.

Every connection has mutual TLS, every server has a disk of its own, and packets take time. The
servers run in a private network namespace.
"""

from __future__ import annotations

import os
import sys
from pathlib import Path

SYNC_US = 1_500
ROUND_TRIP_US = 500
DEVICE = "delay0"
# The servers have addresses in the upper half of the loopback network. A packet for one of them
# leaves through the device, and is delivered locally only when it comes back.
NETWORK = f"""
ip link set lo up
ip tuntap add {DEVICE} mode tun
ip link set {DEVICE} txqueuelen 10000 up
for setting in route_localnet=1 accept_local=1 rp_filter=0; do
  for device in all {DEVICE}; do
    echo "${{setting#*=}}" >"/proc/sys/net/ipv4/conf/$device/${{setting%=*}}"
  done
done
ip route add default dev {DEVICE} src 127.128.0.1 table 100
ip rule add priority 1 iif lo to 127.128.0.0/9 table 100
ip rule add priority 2 table local
ip rule delete priority 0
exec "$@"
"""


def main() -> None:
    namespace = ["unshare", "--net", *([] if os.geteuid() == 0 else ["--map-root-user"])]
    delay = [os.environ["TENURE_BENCH_DELAY"], DEVICE, str(ROUND_TRIP_US // 2), str(SYNC_US)]
    compare = [sys.executable, str(Path(__file__).with_name("compare.py")), "pairs", "--tls"]
    # The syncs write nothing, so the files need no real disk, which all servers would share.
    compare += ["--name", "cloud", "--data", "/dev/shm", "--callers", "blocking", *sys.argv[1:]]
    os.execvp("unshare", [*namespace, "sh", "-ec", NETWORK, "sh", *delay, *compare])


if __name__ == "__main__":
    main()
