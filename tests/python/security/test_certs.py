"""``tenure cert``. The documentation tests start a cluster with its certificates."""

from __future__ import annotations

import json
import shutil
import stat
import subprocess

import pytest

from shell import tenure_command
from waiting import LIMIT

pytestmark = pytest.mark.suite("integration")


@pytest.fixture
def certs(tmp_path):
    """Runs an action in a temporary directory. Returns its exit status, stdout and stderr.

    ``PATH`` is empty, because the command must not need the openssl program.
    """

    def run(action, *arguments, **environment):
        directory = ["--dir", tmp_path / "certs"]
        result = tenure_command("cert", action, *directory, *arguments, PATH="", **environment)
        return result.returncode, result.stdout, result.stderr

    return run


def test_certificates_are_created_and_renewed(certs, tmp_path):
    assert certs("init", "a", "b", "--clients", "db")[0] == 0
    key = tmp_path / "certs/a.key"
    for name in ("a", "ca"):
        paths = [tmp_path / "certs" / f"{name}.{suffix}" for suffix in ("key", "pem")]
        assert [stat.S_IMODE(path.stat().st_mode) for path in paths] == [0o600, 0o644]
    first = key.read_bytes()
    assert certs("issue", "a", "--days", "9")[0] == 0
    assert key.read_bytes() != first
    assert certs("issue", "--client", "admin")[0] == 0
    status, output, _ = certs("check", "--json")
    days = {row["uri"]: row["days_left"] for row in map(json.loads, output.splitlines())}
    assert status == 1, "a certificate expires in nine days"
    assert days == {
        "tenure://tenure/a": 8,
        "tenure://tenure/b": 1824,
        "tenure://tenure/client/db": 1824,
        "tenure://tenure/client/admin": 1824,
        None: 3649,
    }
    assert certs("check", "--within", "5")[0] == 0


def test_existing_ca_is_not_overwritten(certs, tmp_path):
    assert certs("issue", "a")[0] == 64
    assert certs("init", "a", "--clients", "a")[0] == 64
    assert certs("init")[0] == 0
    status, _, error = certs("init", "a")
    assert (status, "exists" in error) == (64, True)
    assert certs("issue", "../a")[0] == 64
    assert sorted(path.name for path in (tmp_path / "certs").iterdir()) == ["ca.key", "ca.pem"]


def test_certificate_is_not_overwritten_by_another_identity(certs, tmp_path):
    assert certs("init", "a")[0] == 0
    before = (tmp_path / "certs/a.pem").read_bytes()
    status, _, error = certs("issue", "a", "--client")
    assert (status, "tenure://tenure/a" in error) == (64, True)
    assert (tmp_path / "certs/a.pem").read_bytes() == before


@pytest.mark.parametrize(
    "arguments", [["a", "b c"], ["a", "ca"], ["a", ""], ["a", "--cluster-id", "x/y"]]
)
def test_invalid_identity_is_rejected_before_anything_is_written(certs, tmp_path, arguments):
    status, _, error = certs("init", *arguments)
    assert (status, "cannot issue" in error) == (64, True)
    assert not (tmp_path / "certs").exists()


def test_settings_file_names_the_files_and_the_configured_cluster(certs, tmp_path):
    assert "tenure://prod/a," in certs("init", "a", TENURE_CLUSTER_ID="prod")[1]
    directory = (tmp_path / "certs").resolve()
    assert (directory / "a.conf").read_text().splitlines() == [
        f"tls_ca = {directory}/ca.pem",
        f"tls_cert = {directory}/a.pem",
        f"tls_key = {directory}/a.key",
        "cluster_id = prod",
        "node_id = a",
    ]


def test_key_of_another_ca_is_rejected(certs, tmp_path):
    assert certs("init", "a")[0] == 0
    shutil.copy(tmp_path / "certs/a.key", tmp_path / "certs/ca.key")
    status, _, error = certs("issue", "b")
    assert (status, "ca.key is not the key of a certificate in" in error) == (1, True)


def test_certificates_interoperate_with_openssl(certs, tmp_path):
    """Issues from a CA that openssl created, and from one that the command created."""
    directory = tmp_path / "certs"

    def openssl(line):
        subprocess.run(["openssl", *line.split()], cwd=directory, check=True, timeout=LIMIT)

    verify = "verify -purpose sslserver -CAfile ca.pem a.pem"
    assert certs("init", "a")[0] == 0
    openssl(verify)
    openssl("req -x509 -newkey rsa:2048 -nodes -subj /CN=other -keyout ca.key -out ca.pem")
    assert certs("issue", "a")[0] == 0
    openssl(verify)
