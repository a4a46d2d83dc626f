"""Runs redis-benchmark against a Redis server with the module and one without. Prints medians.

Neither server has replicas, so that the module's cost is not diluted by that of replication.
"""

from __future__ import annotations

import contextlib
import subprocess
import sys
import tempfile
from pathlib import Path

from kvgate import free_port
from redis_benchmark import REQUESTS, Run, compare, measure, pin_server
from redis_group import call, create_group, module_options, server_command, wait_for

from tenure.testing import Cluster


def start(stack: contextlib.ExitStack, directory: Path, cluster: Cluster | None) -> Run:
    """Starts a server, which loads the module if there is a Tenure cluster."""
    port = free_port()
    address = f"127.0.0.1:{port}"
    command = server_command(address, directory)
    if cluster:
        command += module_options(address, node_id="a", connect=cluster.address)
    process = stack.enter_context(subprocess.Popen(command, stdout=subprocess.DEVNULL))
    stack.callback(process.kill)
    if cluster:
        create_group(cluster.connect(), ["a"])
    wait_for(lambda: call(address, "SET", "k", "v"), "a write")
    pin_server(process.pid)
    # Redis executes pipelines so fast that a run would otherwise be too short to time.
    return lambda args: measure(process.pid, port, args, REQUESTS * (8 if "-P" in args else 1))


def main() -> None:
    with contextlib.ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="tenure-redis-")))
        cluster = stack.enter_context(Cluster(directory, 1))
        module, stock = start(stack, directory, cluster), start(stack, directory, None)
        compare("redis: {}, with the module", module, "stock Redis", stock, int(sys.argv[1]))


if __name__ == "__main__":
    main()
