"""The certificates of :class:`tenure.testing.Cluster`, which the ``tenure`` command issues."""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path

from tenure.errors import InvalidArgumentError


class Certificates:
    """A CA in ``directory``, with certificates for ``members``. An existing one is reused."""

    def __init__(self, directory: Path, cluster_id: str | None, members: Sequence[str]) -> None:
        self._directory = directory
        self._options = [] if cluster_id is None else [f"--cluster-id={cluster_id}"]
        if not directory.exists():
            self._run("init")
            # Any client of a test may administer its cluster.
            (directory / "default.acl").unlink()
            self._run("issue", *members)

    def config(self, name: str) -> Path:
        """Returns the settings file of a member or a client. A new client gets a certificate."""
        path = self._directory / f"{name}.conf"
        if not path.exists():
            self._run("issue", "--client", "--", name)
        return path

    def _run(self, command: str, *arguments: str) -> None:
        options = [f"--dir={self._directory}", *self._options]
        result = subprocess.run(  # noqa: S603
            [sys.executable, "-m", "tenure", "cert", command, *options, *arguments],
            capture_output=True,
            text=True,
            check=False,
            # The variables may describe another cluster.
            env={name: value for name, value in os.environ.items() if name[:7] != "TENURE_"},
        )
        if result.returncode:
            raise InvalidArgumentError(result.stderr.strip())
