"""``tenure cert``. The documentation tests start a cluster with its certificates."""

from __future__ import annotations

import json
import stat

import pytest

from tenure.cli import main

pytestmark = pytest.mark.suite("integration")


@pytest.fixture
def certs(tmp_path, capsys):
    """Runs a subcommand in a temporary directory. Returns its exit status, stdout and stderr."""

    def run(action, *arguments):
        status = main(["cert", action, "--dir", str(tmp_path / "certs"), *arguments])
        return status, *capsys.readouterr()

    return run


def test_certificates_are_created_and_renewed(certs, tmp_path):
    assert certs("init", "a", "b")[0] == 0
    key = tmp_path / "certs/a.key"
    assert stat.S_IMODE(key.stat().st_mode) == 0o600
    first = key.read_bytes()
    assert certs("issue", "a", "--days", "9")[0] == 0
    assert key.read_bytes() != first
    assert certs("issue", "--client", "admin")[0] == 0
    status, output, _ = certs("check", "--json")
    days = {row["uri"]: row["days_left"] for row in map(json.loads, output.splitlines())}
    assert status == 1, "a certificate expires in nine days"
    assert days == {
        "tenure://tenure/a": 8,
        "tenure://tenure/b": 89,
        "tenure://tenure/client/admin": 89,
        None: 3649,
    }
    assert certs("check", "--within", "5")[0] == 0


def test_existing_ca_is_not_overwritten(certs, tmp_path):
    assert certs("issue", "a")[0] == 64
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


def test_missing_openssl_is_reported(certs, monkeypatch):
    monkeypatch.setenv("PATH", "")
    status, _, error = certs("init")
    assert (status, error) == (64, "tenure: cannot run openssl: it is not installed\n")
