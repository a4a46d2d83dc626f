"""Members and clients over TLS: a process is identified by its certificate alone."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

import tenure
from certs import CertificateAuthority, TlsCluster
from cluster import (
    FAIL_FAST,
    PATIENT,
    TIMING,
    Member,
    acquired,
    connected,
    free_address,
    read_holder,
)
from waiting import LIMIT, wait_for_refusal, wait_until

pytestmark = pytest.mark.suite("integration")


def test_members_and_clients_use_tls(tmp_path: Path) -> None:
    with TlsCluster(tmp_path, **PATIENT) as cluster:
        view = cluster[0].view()["net"]
        assert view["security"] == "tls"
        assert 29 * 86400 < view["certificate_expires_s"] <= 30 * 86400
        assert cluster[0].status()["unsafe_options"] == []
        with connected(cluster, node_id="web", **cluster.ca.client("web")) as client:
            with client.lock("k") as grant:
                assert cluster[1].holder("k")["token"] == grant.token
                assert cluster[2].try_acquire("k") is None
            cluster.kill(cluster.leader())
            with client.lock("k") as grant:
                assert grant.token > 0


def test_invalid_certificate_is_rejected_at_startup(tmp_path: Path) -> None:
    ca = CertificateAuthority(tmp_path / "certs")
    address = free_address()
    settings = {
        **TIMING,
        "node_id": "n0",
        "data_dir": tmp_path / "n0",
        "listen": address,
        "peers": {"n0": address},
    }
    for files, message in [
        (ca.member("n1"), "certificate is for"),
        (ca.issue("foreign", "tenure://other/n0"), "of cluster other"),
        (ca.issue("plain"), "no subject alternative name"),
        (ca.issue("two", "tenure://tenure/n0", "tenure://tenure/n1"), "more than one"),
        (ca.client("n0"), "certificate is for"),
        (ca.issue("late", "tenure://tenure/n0", days=0), "expired"),
    ]:
        with pytest.raises(tenure.errors.RefusedError, match=message):
            tenure.Node(**settings, **files)
    good = ca.member("n0")
    os.chmod(good["tls_key"], 0o644)
    with pytest.raises(tenure.errors.RefusedError, match="other users have access"):
        tenure.Node(**settings, **good)
    os.chmod(good["tls_key"], 0o600)
    with pytest.raises(tenure.errors.RefusedError, match="does not match the certificate"):
        tenure.Node(**settings, **{**good, "tls_key": ca.member("n5")["tls_key"]})
    with pytest.raises(tenure.InvalidArgumentError, match="insecure"):
        tenure.Node(**settings, **good, insecure=True)
    with tenure.Node(**settings, **good) as node:
        node.wait_ready(timeout=LIMIT)
        with pytest.raises(tenure.errors.RefusedError, match="certificate is for"):
            tenure.connect(address, node_id="app", **ca.client("web"))


def test_untrusted_clients_and_members_are_rejected(tmp_path: Path) -> None:
    with TlsCluster(tmp_path, **FAIL_FAST) as cluster:
        token = acquired(cluster[0], "k", ttl=600)
        untrusted_ca = CertificateAuthority(tmp_path / "stranger")

        def rejections() -> int:
            return sum(sum(member.view()["net"]["rejected"].values()) for member in cluster)

        for files in ({}, untrusted_ca.client("web")):
            before = rejections()
            with tenure.connect(
                cluster.addresses, node_id="web", request_timeout=0.5, **files
            ) as client:
                wait_until(lambda before=before: rejections() > before, "the rejection is counted")
                wait_for_refusal(client)
        # A member with a certificate from another CA cannot communicate. It rejoins once it has a
        # trusted certificate again.
        cluster.kill(2)
        cluster.members[2] = cluster.start_member(
            "n2", cluster.addresses[2], **untrusted_ca.member("n2")
        )
        cluster[2].opened.result(LIMIT)
        with pytest.raises(tenure.UnavailableError):
            cluster[2].holder("k")
        assert read_holder(cluster[1], "k")["token"] == token
        cluster.kill(2)
        cluster.members[2] = cluster.start_member("n2", cluster.addresses[2])
        cluster[2].wait_ready(timeout=LIMIT)
        assert read_holder(cluster[2], "k")["token"] == token


@pytest.mark.suite("slow")
def test_renewed_certificates_are_reloaded_without_a_restart(tmp_path: Path) -> None:
    with TlsCluster(tmp_path, **PATIENT) as cluster:
        token = acquired(cluster[0], "k", ttl=600)
        ca = cluster.ca
        # With the key missing, the old pair stays in use and the status reports the error.
        (tmp_path / "certs" / "n0.key").rename(tmp_path / "certs" / "n0.old")
        wait_until(lambda: cluster[0].view()["net"]["reload_error"], "the reload error is reported")
        assert cluster[0].holder("k")["token"] == token
        for name in cluster.names:
            ca.member(name, days=365)

        def has_reloaded(member: Member) -> bool:
            net = member.view()["net"]
            return net["certificate_expires_s"] > 300 * 86400 and net["reload_error"] is None

        for member in cluster:
            wait_until(
                lambda member=member: has_reloaded(member),
                f"{member.name} has reloaded its certificate",
            )
        cluster.kill(1)
        cluster.restart(1)
        assert cluster[1].holder("k")["token"] == token
        assert acquired(cluster[2], "other") > token


def test_plaintext_outside_loopback_requires_the_insecure_option(tmp_path: Path) -> None:
    # Other test processes use lower ports, at addresses that 0.0.0.0 includes.
    port = 20000 + os.getpid() % 10000
    settings = {
        **TIMING,
        "node_id": "n0",
        "data_dir": tmp_path / "n0",
        "listen": f"0.0.0.0:{port}",
        "peers": {"n0": f"127.0.0.1:{port}"},
    }
    with pytest.raises(tenure.InvalidArgumentError, match="insecure"):
        tenure.Node(**settings)
    with pytest.raises(tenure.InvalidArgumentError, match="insecure"):
        tenure.connect("192.0.2.1:7001")
    with tenure.Node(**settings, insecure=True) as node:
        node.wait_ready(timeout=LIMIT)
        assert node.status()["cluster"]["net"]["security"] == "insecure"
        assert any(mode.startswith("insecure=true") for mode in node.status()["unsafe_options"])
