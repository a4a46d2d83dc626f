"""A path keeps its meaning when the host changes its directory, and its links stay links."""

from __future__ import annotations

import contextlib
import hashlib
import http.client
import os
import ssl
import sys
from pathlib import Path

import pytest

import tenure
from certs import CertificateAuthority
from cluster import PATIENT, free_address
from shell import tenure_command
from waiting import LIMIT, wait_until

pytestmark = pytest.mark.suite("integration")


@pytest.fixture(autouse=True)
def start_in_a_directory(tmp_path, monkeypatch):
    (tmp_path / "start").mkdir()
    monkeypatch.chdir(tmp_path / "start")


def publish(directory, **files):
    """Replaces the files under ``directory/current`` by changing a link, as Kubernetes does."""
    version = directory / str(len(list(directory.iterdir())))
    version.mkdir()
    for name, text in files.items():
        (version / name).touch(0o600)
        (version / name).write_text(text)
    (directory / "next").symlink_to(version.name)
    (directory / "next").replace(directory / "current")


@contextlib.contextmanager
def wandering_member(ca, **settings):
    """Opens a member with relative paths, and then leaves and removes the working directory."""
    address, start = free_address(), Path.cwd()
    settings |= {name: os.path.relpath(path) for name, path in ca.member("a").items()}
    settings |= {"data_dir": "../data", "listen": address, "peers": {"a": address}}
    with tenure.Node(node_id="a", **settings, **PATIENT) as node:
        os.chdir("/")
        start.rmdir()
        node.wait_ready(timeout=LIMIT)
        yield address


def test_token_rotates_after_a_change_of_directory(tmp_path):
    def status(token):
        headers = {"Authorization": f"Bearer {token}"}
        with contextlib.closing(http.client.HTTPConnection(ops, timeout=LIMIT)) as connection:
            connection.request("GET", "/status", headers=headers)
            return connection.getresponse().status

    ca, ops, tokens = CertificateAuthority(tmp_path / "certs"), free_address(), ["a" * 32, "b" * 32]
    publish(tmp_path, token=tokens[0])
    with wandering_member(ca, ops_listen=ops, ops_token_file="../current/token"):
        assert list(map(status, tokens)) == [200, 401]
        publish(tmp_path, token=tokens[1])
        assert list(map(status, tokens)) == [401, 200]


@pytest.mark.suite("slow")
def test_revocation_applies_after_a_change_of_directory(tmp_path):
    def refusal():
        try:
            client.holder("k")
        except tenure.errors.RefusedError as error:
            return error

    ca = CertificateAuthority(tmp_path / "certs")
    files = ca.client("web")
    publish(tmp_path, revoked="")
    with (
        wandering_member(ca, tls_revoked="../current/revoked") as address,
        tenure.connect(address, **files) as client,
    ):
        client.wait_ready(timeout=LIMIT)
        certificate = ssl.PEM_cert_to_DER_cert(Path(files["tls_cert"]).read_text())
        publish(tmp_path, revoked=hashlib.sha256(certificate).hexdigest())
        assert "revoked" in str(wait_until(refusal))


@pytest.mark.parametrize("of_node", [True, False])
def test_watchdog_device_is_found_after_a_change_of_directory(of_node):
    (device := Path("watchdog").absolute()).touch()
    with tenure.Node(gate_watchdog_device="watchdog" if of_node else None) as node:
        gate = node.gate("writes", watchdog_device=None if of_node else "watchdog")
        os.chdir("/")
        gate.hold("primary")
        wait_until(device.read_bytes, "the gate feeds the device")


def test_only_a_relative_path_needs_the_working_directory(tmp_path):
    (tmp_path / "start").rmdir()
    with pytest.raises(tenure.Error, match=r"^data_dir: cannot find the working directory"):
        tenure.Node(data_dir="data")
    tenure.Node(data_dir=tmp_path / "data").close()


def test_written_settings_keep_their_links(tmp_path):
    publish(tmp_path)
    assert tenure_command("cert", "init", "--dir", "../current").returncode == 0
    assert f"tls_ca = {tmp_path}/current/ca.pem" in (tmp_path / "current/admin.conf").read_text()
    script = tenure_command(
        "--connect=127.0.0.1:1",
        "--set=tls_ca=../current/ca.pem",
        program=[sys.executable, "-m", "tenure.sql"],
    )
    assert f"('tls_ca', '{tmp_path}/current/ca.pem')" in script.stdout
