"""Certificates are verified before use, rechecked on open connections, and reported in time."""

from __future__ import annotations

import contextlib
import hashlib
import re
import shutil
import signal
import ssl
import urllib.request
from pathlib import Path

import pytest
from failsafe_group import (
    SESSION_TTL,
    DisturbedError,
    let_pass,
    local_state,
    repeat_after_stall,
    running,
    settle,
)
from model_group import poll

import tenure
from certs import CertificateAuthority, TlsCluster, openssl
from cluster import Cluster, free_address
from programs import Program
from sentinelserver import SentinelServer
from shell import COMMAND, SQL_COMMAND, STATUS_TIMEOUT, run_until, start, tenure_command
from sqlserver import user
from waiting import LIMIT, scaled, wait_for_refusal, wait_until

pytestmark = pytest.mark.suite("variants")

SERVERS = {"node": [*COMMAND, "node"], "sql": SQL_COMMAND}


def flags(settings):
    return [f"--set={name}={value}" for name, value in settings.items()]


def first_certificate(path):
    return "".join(Path(path).read_text().partition("-----END CERTIFICATE-----\n")[:2])


def fingerprint(path):
    return hashlib.sha256(ssl.PEM_cert_to_DER_cert(first_certificate(path))).hexdigest()


def intermediate(ca, **options):
    return CertificateAuthority(ca.root, "intermediate", parent=ca, **options)


class Member:
    """A ``tenure node`` that is the only member, with its own copy of the TLS files."""

    def __init__(self, root):
        self.ca = CertificateAuthority(root / "certs")
        self.address, self.ops = free_address(), free_address()
        self.files = {f"tls_{name}": root / name for name in ("ca", "cert", "key", "revoked")}
        self.files["tls_revoked"].touch()
        self.install(self.ca.member("a"))
        self.arguments = ["node", "--dev", "--node-id=a", f"--data-dir={root}/a"]
        self.arguments += flags({**self.files, "listen": self.address, "ops_listen": self.ops})
        self.start()

    def start(self):
        self.program = Program([*COMMAND, *self.arguments])
        self.program.line()

    def install(self, files):
        for name, path in files.items():
            shutil.copy(path, self.files[name])

    def reload(self):
        self.program.signal(signal.SIGHUP)

    def trust(self, *others):
        self.files["tls_ca"].write_text("".join(ca.anchor.read_text() for ca in (self.ca, *others)))
        self.reload()

    def metrics(self):
        with urllib.request.urlopen(f"http://{self.ops}/metrics", timeout=LIMIT) as response:
            return response.read().decode()

    def has_alert(self, rule, node):
        return f'tenure_alert_active{{id="{rule}",node="{node}"' in self.metrics()

    def wait_for_status(self, text):
        admin = flags({"connect": self.address, "node_id": "admin", **self.ca.client("admin")})
        run_until(
            lambda result: text in " ".join(result.stdout.split()),
            "status",
            *STATUS_TIMEOUT,
            *admin,
        )

    @contextlib.contextmanager
    def client(self, files):
        node = tenure.connect(
            self.address,
            node_id="db",
            **{**files, "tls_ca": shutil.copy(self.files["tls_ca"], self.ca.root)},
        )
        try:
            wait_for_access(node)
            yield node
        finally:
            with contextlib.suppress(tenure.Error):
                node.close(timeout=0.1)


def has_access(node):
    try:
        return node.holder("k") is None
    except (tenure.errors.RefusedError, tenure.UnavailableError):
        return False


def wait_for_access(node):
    wait_until(lambda: has_access(node))


@pytest.fixture
def member(tmp_path):
    member = Member(tmp_path)
    yield member
    member.program.kill()


def without_issuer(ca):
    files = intermediate(ca).member("a")
    Path(files["tls_cert"]).write_text(first_certificate(files["tls_cert"]))
    return files


def revoked(ca):
    files = ca.member("a")
    (ca.root / "revoked").write_text(fingerprint(files["tls_cert"]))
    return {**files, "tls_revoked": ca.root / "revoked"}


def stranger(ca, **options):
    return CertificateAuthority(ca.root / "stranger", **options)


def encrypted_key(ca, *options):
    files, encrypted = ca.member("a"), ca.root / "encrypted.key"
    openssl(
        "pkey",
        "-aes128",
        "-passout",
        "pass:secret",
        *options,
        "-in",
        files["tls_key"],
        "-out",
        str(encrypted),
    )
    return {**files, "tls_key": encrypted}


def signed_with_sha512(ca):
    files, signed = ca.member("a"), ca.root / "sha512.pem"
    issuer = ("-CA", str(ca.certificate), "-CAkey", str(ca.certificate.with_suffix(".key")))
    request, name = str(ca.root / "request"), "subjectAltName=URI:tenure://tenure/a"
    openssl("req", "-new", "-key", files["tls_key"], "-subj", "/CN=a", "-out", request)
    options = ("-in", request, "-extfile", "/dev/stdin", "-out", str(signed))
    openssl("x509", "-req", "-sha512", *issuer, *options, stdin=name)
    return {**files, "tls_cert": signed}


FAULTS = {
    "encrypted-key": (encrypted_key, "the private key is encrypted"),
    "old-encrypted-key": (lambda ca: encrypted_key(ca, "-traditional"), "key is encrypted"),
    "sha512": (signed_with_sha512, "unsupported signature algorithm"),
    "other-ca": (
        lambda ca: {**stranger(ca).member("a"), "tls_ca": ca.anchor},
        "not signed by a CA",
    ),
    "own-ca-removed": (lambda ca: {"tls_ca": stranger(ca).anchor}, "not signed by a CA"),
    "no-intermediate": (without_issuer, "intermediate certificate is missing"),
    "expired": (lambda ca: ca.member("a", days=-1), "the certificate has expired"),
    "expired-intermediate": (
        lambda ca: intermediate(ca, days=-1).member("a"),
        "intermediate certificate has expired",
    ),
    "expired-ca": (lambda ca: stranger(ca, days=-1).member("a"), "CA certificate has expired"),
    "future": (lambda ca: ca.member("a", start=1), "check the clocks"),
    "client-only": (lambda ca: ca.member("a", usage="clientAuth"), "does not allow serverAuth"),
    "server-only": (lambda ca: ca.member("a", usage="serverAuth"), "does not allow clientAuth"),
    "other-key": (lambda ca: {"tls_key": ca.member("a")["tls_key"]}, "does not match"),
    "other-role": (lambda ca: ca.client("a"), "is for client a"),
    "revoked": (revoked, "has been revoked"),
}


@pytest.mark.parametrize("fault", FAULTS)
def test_faulty_files_are_rejected_on_reload_and_at_startup(member, fault):
    make, cause = FAULTS[fault]
    member.install(make(member.ca))
    member.reload()
    # The command's new connection proves that the previous files are still in use.
    member.wait_for_status(cause)
    assert member.has_alert("certificate_reload", "a")
    member.program.kill()
    restart = tenure_command(*member.arguments)
    assert (restart.returncode, cause in restart.stderr) == (1, True), restart


def test_renewed_client_is_never_refused_for_its_old_certificate(member):
    files = member.ca.client("db")
    old = shutil.copytree(member.ca.root, member.ca.root.with_name("old"))
    with member.client(files) as client:
        member.ca.client("db")
        member.files["tls_revoked"].write_text(fingerprint(old / "client-db.pem"))
        member.reload()
        stale = {name: old / Path(path).name for name, path in files.items()}
        with tenure.connect(member.address, node_id="db", **stale) as other:
            # The member admits this client until it has handled the signal.
            wait_until(lambda: not has_access(other))
            wait_for_refusal(other)
            other.close(timeout=LIMIT)
        client.acquire("k", timeout=LIMIT).release()


def test_client_needs_server_usage_only_if_it_listens(member):
    files = member.ca.client("db", usage="clientAuth")
    with member.client(files), pytest.raises(tenure.errors.RefusedError, match="serverAuth"):
        tenure.connect(member.address, node_id="db", failsafe_listen=free_address(), **files)


def listener_command(server, files):
    certificate, key = files["tls_cert"], files["tls_key"]
    if server == "sentinel":
        return SentinelServer(sentinel_tls_cert=certificate, sentinel_tls_key=key).command
    options = [f"--tls-cert={certificate}", f"--tls-key={key}", f"--connect={free_address()}"]
    return [*SQL_COMMAND, "serve", *options, f"--listen={free_address()}"]


@pytest.mark.parametrize("server", ["sql", "sentinel"])
def test_other_listeners_verify_their_certificates(tmp_path, server):
    ca = CertificateAuthority(tmp_path)

    def wrong_issuer(ca):
        files = without_issuer(ca)
        with open(files["tls_cert"], "a") as chain:
            chain.write(ca.anchor.read_text())
        return files

    names = ("expired", "expired-intermediate", "future", "client-only", "encrypted-key")
    faults = [FAULTS[name] for name in names]
    for make, cause in [*faults, (wrong_issuer, "not signed by")]:
        result = tenure_command(program=listener_command(server, make(ca)))
        assert (result.returncode, cause in result.stderr) == (1, True), result


@pytest.mark.parametrize("server", ["sql", "sentinel"])
def test_other_listeners_warn_before_their_certificates_expire(tmp_path, server):
    files = intermediate(CertificateAuthority(tmp_path), days=13).member("a")
    with start(program=listener_command(server, files)) as process:
        try:
            warning = "the intermediate certificate of the listener expires within 312 h"
            assert any(warning in line for line in process.stderr)
        finally:
            process.terminate()


def test_etcd_client_verifies_its_certificate(tmp_path):
    files = CertificateAuthority(tmp_path).client("db", days=-1)
    with pytest.raises(tenure.InvalidArgumentError, match=r"tls_cert: .* expired"):
        tenure.Node(etcd=f"https://{free_address()}", **files)


@pytest.mark.parametrize("change", ["removed", "removed-beside-a-faulty-key", "revoked"])
def test_connected_client_loses_access_with_its_issuer(member, change):
    issuer = intermediate(stranger(member.ca))
    member.trust(issuer)
    with member.client(issuer.client("db")) as client:
        if change == "removed-beside-a-faulty-key":
            member.files["tls_key"].write_text("")
        if change == "revoked":
            member.files["tls_revoked"].write_text(fingerprint(issuer.certificate))
            member.reload()
        else:
            member.trust()
        wait_until(lambda: not has_access(client))
        wait_for_refusal(client)


@pytest.mark.suite("slow")
def test_client_leaves_a_member_of_a_removed_ca(member):
    issuer = stranger(member.ca)
    member.trust(issuer)
    with member.client(issuer.client("db")) as client:
        shutil.copy(issuer.anchor, member.ca.root / "ca")
        wait_until(lambda: not has_access(client))
        assert "UnknownIssuer" in str(wait_for_refusal(client))


@pytest.mark.suite("slow")
def test_server_closes_its_links_to_a_server_of_a_removed_ca(tmp_path):
    with TlsCluster(tmp_path, 1, timing={}) as cluster, running(tmp_path, cluster, "ab") as group:
        other, first = stranger(cluster.ca), cluster.ca.anchor.read_text()
        cluster.ca.anchor.write_text(first + other.anchor.read_text())
        cluster.restart_all()
        group["a"].settings.update(other.client("a"), tls_ca=str(cluster.ca.anchor))
        group["b"].settings["tls_ca"] = str(shutil.copy(cluster.ca.anchor, tmp_path / "b.pem"))
        group.form("sync")
        settle(group)
        (tmp_path / "b.pem").write_text(first)
        poll(lambda: "has been removed from tls_ca" in group["b"].output.read_text(), "b rechecks")
        poll(lambda: local_state(group, "a") == "unarmed", "the promises end")


@pytest.mark.suite("slow")
def test_member_warns_of_a_client_until_it_renews(member):
    with member.client(member.ca.client("db", days=13)):
        member.wait_for_status("The certificate of client db expires in 13 days")
        assert member.has_alert("certificate_expires", "db")
        member.ca.client("db", days=15)
        metric = r'tenure_client_certificate_expiry_seconds{node="db"} (\S+)'
        poll(
            lambda: any(float(s) > 14 * 86400 for s in re.findall(metric, member.metrics())),
            "db renews",
        )
        wait_until(lambda: not member.has_alert("certificate_expires", "db"))


@pytest.mark.suite("slow")
@pytest.mark.parametrize("link", ["certificate", "intermediate certificate", "CA certificate"])
def test_expiry_ends_access_and_the_status_gives_the_cause(member, link):
    def days(of):
        return scaled(20) / 86400 if of == link else 30

    root = stranger(member.ca, days=days("CA certificate"))
    issuer = intermediate(root, days=days("intermediate certificate"))
    member.trust(issuer)
    files = issuer.client("db", days=days("certificate"))
    with member.client(files) as client:
        poll(lambda: not has_access(client), "the certificate expires")
        member.wait_for_status(f"The {link} of client db has expired")
        assert f"the {link} has expired" in str(wait_for_refusal(client))
        # A member that has never admitted the client knows the cause too.
        member.program.kill()
        member.start()
        member.wait_for_status(f"The {link} of client db has expired")
        renewed = member.ca.client("db")
        for name in ("tls_key", "tls_cert"):
            shutil.copy(renewed[name], files[name])
        wait_for_access(client)
        wait_until(lambda: not member.has_alert("certificate_expires", "db"))


@pytest.mark.parametrize("leaf", [{}, {"start": -0.1, "days": 0.9}], ids=["long", "short"])
def test_member_warns_of_its_ca(member, leaf):
    """A short-lived certificate expires before its CA, but must not hide the CA."""
    member.ca = stranger(member.ca, days=5)
    member.install(member.ca.member("a", **leaf))
    member.reload()
    member.wait_for_status("The CA certificate of a expires in 5 days")


def test_short_lived_certificates_warn_only_once_their_renewal_is_late(member):
    renewable, late = {"start": -2 / 3, "days": 1 / 3}, {"start": -0.8, "days": 0.2}
    member.install(member.ca.member("a", **late))
    member.reload()
    wait_until(lambda: member.has_alert("certificate_expires", "a"))
    member.install(member.ca.member("a", **renewable))
    member.reload()
    wait_until(lambda: not member.has_alert("certificate_expires", "a"))
    with (
        member.client(member.ca.client("db", **renewable)),
        tenure.connect(member.address, **member.ca.client("late", **late)),
    ):
        wait_until(lambda: member.has_alert("certificate_expires", "late"))
        assert not member.has_alert("certificate_expires", "db")


@pytest.mark.parametrize("server", SERVERS)
def test_sighup_reloads_a_server(tmp_path, server):
    ca, users = CertificateAuthority(tmp_path), tmp_path / "users"
    users.touch(0o600)
    users.write_text(user("viewer", "viewer"))
    client = ["serve", f"--connect={free_address()}", *flags(ca.client("a"))]
    options = {
        "node": ["--dev", "--set=ops_listen=off", *flags(ca.member("a"))],
        "sql": [*client, f"--users={users}"],
    }
    arguments = [*options[server], "--set=node_id=a", "--listen", free_address()]
    with start(*arguments, program=SERVERS[server]) as process:
        try:
            assert process.stdout.readline()
            # The files are unchanged, so only the signal can cause a reload.
            for _ in range(2):
                process.send_signal(signal.SIGHUP)
                assert any("reloaded the TLS files" in line for line in process.stderr)
        finally:
            process.terminate()
        assert process.wait(LIMIT) == 0


@pytest.mark.suite("slow")
@repeat_after_stall
def test_turning_tls_on_pauses_writes_only_while_the_servers_restart(tmp_path):
    """Follows "Turn TLS on" in docs/operations/cluster.md."""
    ca = CertificateAuthority(tmp_path / "certs")
    with Cluster(tmp_path, timing={}) as cluster, running(tmp_path, cluster, "abc") as group:
        group.form("sync")
        for process in cluster:
            process.settings.update(ca.member(process.name))
        for name in group.names:
            group[name].settings.update(ca.client(name))
        before = settle(group)
        group.operator.close()
        failed = group.unacknowledged[before.primary]
        cluster.restart_all()
        group.operator = tenure.connect(cluster.addresses, node_id="admin", **ca.client("admin"))
        let_pass(SESSION_TTL)
        if group.unacknowledged[before.primary] != failed:
            raise DisturbedError("writes failed before the servers restarted")
        assert local_state(group, before.primary) == "in_use"
        group.kill(group.names)
        group.start(group.names)
        assert settle(group).epoch > before.epoch
        assert group.lost() == []
