"""``tenure cert``. The documentation tests start a cluster with its certificates."""

from __future__ import annotations

import json
import os
import re
import shlex
import shutil
import stat
import subprocess
from pathlib import Path

import pytest

import tenure
from certs import CertificateAuthority
from cluster import PATIENT, free_address
from shell import LONG_TIMEOUTS, tenure_command, values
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
    status, output, _ = certs("check", "--json")
    days = {row["uri"]: row["days_left"] for row in map(json.loads, output.splitlines())}
    assert status == 0, "a new certificate is not due, however short its lifetime"
    assert days == {
        "tenure://tenure/a": 8,
        "tenure://tenure/b": 1824,
        "tenure://tenure/client/db": 1824,
        "tenure://tenure/client/admin": 1824,
        None: 3649,
    }
    assert [certs("check", "--within", within)[0] for within in (5, 14)] == [0, 1]


@pytest.mark.parametrize(
    ("start", "days", "status"), [(-0.6, 0.4, 0), (-0.8, 0.2, 1), (-300, 15, 0), (-300, 13, 1)]
)
def test_check_fails_once_a_certificate_is_due(certs, tmp_path, start, days, status):
    CertificateAuthority(tmp_path / "certs").member("a", start=start, days=days)
    assert certs("check")[0] == status


def test_existing_ca_is_not_overwritten(certs, tmp_path):
    assert certs("issue", "a")[0] == 64
    assert certs("init", "a", "--clients", "a")[0] == 64
    assert certs("init")[0] == 0
    status, _, error = certs("init", "a")
    assert (status, "exists" in error) == (64, True)
    assert certs("issue", "../a")[0] == 64
    assert {path.stem for path in (tmp_path / "certs").iterdir()} == {"admin", "ca", "default"}


def test_certificate_is_not_overwritten_by_another_identity(certs, tmp_path):
    assert certs("init", "a")[0] == 0
    before = (tmp_path / "certs/a.pem").read_bytes()
    status, _, error = certs("issue", "a", "--client")
    assert (status, "tenure://tenure/a" in error) == (64, True)
    assert (tmp_path / "certs/a.pem").read_bytes() == before
    status, _, error = certs("issue", "admin")
    assert (status, "pass --client" in error) == (64, True)
    (foreign := tmp_path / "certs/web.key").write_text("of the web server")
    assert (certs("issue", "web")[0], foreign.read_text()) == (64, "of the web server")


def test_edited_files_are_never_overwritten(certs, tmp_path):
    (directory := tmp_path / "certs").mkdir()
    edited = [directory / name for name in ("default.acl", "a.conf", "admin.conf", "b.conf")]
    for path in edited:
        path.write_text("# mine\n")
    for arguments in ("init a", "issue b"):
        status, _, notes = certs(*arguments.split())
        assert (status, "acl_file = " in notes) == (0, True), "the missing settings are shown"
    for arguments in ("issue a b", "issue --client admin"):
        assert certs(*arguments.split())[::2] == (0, "")
    assert {path.read_text() for path in edited} == {"# mine\n"}


def test_renewed_key_keeps_its_owner_and_group_access(certs, tmp_path):
    assert certs("init", "a")[0] == 0
    (key := tmp_path / "certs/a.key").chmod(0o640)
    if os.geteuid() == 0:
        os.chown(key, 1234, 5678)
    before = key.stat()
    assert certs("issue", "a")[0] == 0
    for field in ("st_uid", "st_gid", "st_mode"):
        assert getattr(key.stat(), field) == getattr(before, field)


@pytest.mark.parametrize(
    ("line", "clients"),
    [
        ("init m --clients a b", None),
        ("init --clients a m", None),
        ("init m --clients a,b --days 9 c", None),
        ("issue m --client a", None),
        ("init m n --clients a,admin --clients b", {"a", "b"}),
        ("init --clients a --days 9 m", {"a"}),
        ("issue --client a b", {"a", "b"}),
        ("issue a b --client", {"a", "b"}),
        ("issue m n", set()),
    ],
)
def test_command_line_must_show_which_names_are_clients(certs, tmp_path, line, clients):
    if line.startswith("issue"):
        assert certs("init")[0] == 0
    status, _, error = certs(*line.split())
    if clients is None:
        assert (status, "cannot tell which names are clients" in error) == (64, True)
        assert not (tmp_path / "certs/m.pem").exists()
    else:
        assert set(re.findall(r"/client/(\w+)", certs("check")[1])) == clients | {"admin"}


def test_new_member_gets_an_acl_only_if_the_cluster_was_created_with_one(certs, tmp_path):
    directory = tmp_path / "certs"
    assert certs("init")[0] == certs("issue", "a")[0] == 0
    (directory / "default.acl").unlink()
    assert certs("issue", "b")[0] == 0
    names = [path.stem for path in directory.iterdir() if "acl_file =" in path.read_text()]
    assert names == ["a"]


def test_only_admin_administers_a_new_cluster(certs, tmp_path):
    assert certs("init", "a", "--clients", "web")[0] == 0
    address, directory = free_address(), tmp_path / "certs"
    lines = (directory / "a.conf").read_text().splitlines()
    member = dict(line.split(" = ") for line in lines)
    member |= {"data_dir": tmp_path / "a", "listen": address, "peers": {"a": address}}

    def connect(name):
        return tenure.connect(address, config=directory / f"{name}.conf", **PATIENT)

    def check_web():
        for statement in ("CREATE TABLE IF NOT EXISTS t AS 'a'", "SHOW LOCKS", "SHOW SCHEDULES"):
            web.admin.execute(statement)
        with web.lock("k", timeout=LIMIT), pytest.raises(tenure.ForbiddenError):
            web.admin.execute("RELEASE LOCK k")
        with pytest.raises(tenure.ForbiddenError):
            web.admin.set_acl("* * admin")

    with tenure.Node(**member, **PATIENT), connect("web") as web, connect("admin") as admin:
        check_web()
        save = ("snapshot", "save", tmp_path / "copy", "--connect", address, *LONG_TIMEOUTS)
        for name, status in (("web", 1), ("admin", 0)):
            saved = tenure_command(*save, "--config", directory / f"{name}.conf")
            assert saved.returncode == status, saved
        admin.admin.set_acl("admin * admin\nweb web/ lock")
        # The file would let `web` take any lock.
        for text in ("# client prefix permissions\n", "\n", "web quota 50%"):
            with pytest.raises(tenure.InvalidArgumentError, match="acl remove"):
                admin.admin.set_acl(text)
        with pytest.raises(tenure.ForbiddenError):
            web.acquire("k", timeout=LIMIT)
        admin.admin.set_acl("")
        check_web()
        admin.admin.set_acl("web quota 50%")
        check_web()


@pytest.mark.parametrize(
    "arguments",
    [
        *(["a", name] for name in ("b c", "ca", "")),
        ["admin"],
        *(["a", "--cluster-id", name] for name in ("x/y", "#1", '"prod"')),
    ],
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
        f"acl_file = {directory}/default.acl",
        f"ops_read_token_file = {directory}/a.token",
    ]


def test_members_share_a_private_token_that_a_renewal_keeps(certs, tmp_path):
    assert certs("init", "a", "b")[0] == 0
    files = sorted((tmp_path / "certs").glob("*.token"))
    assert [(file.name, file.stat().st_mode & 0o077) for file in files] == [
        ("a.token", 0),
        ("b.token", 0),
    ]
    (token,) = {file.read_text() for file in files}
    assert certs("issue", "a")[0] == 0
    assert files[0].read_text() == token


def test_key_of_another_ca_is_rejected(certs, tmp_path):
    assert certs("init", "a")[0] == 0
    shutil.copy(tmp_path / "certs/a.key", tmp_path / "certs/ca.key")
    status, _, error = certs("issue", "b")
    assert (status, "ca.key is not the key of a certificate in" in error) == (1, True)


def openssl(directory, line):
    directory.mkdir(exist_ok=True)
    subprocess.run(["openssl", *shlex.split(line)], cwd=directory, check=True, timeout=LIMIT)


def check_member(directory):
    """Both openssl and a member accept the certificate of ``a``."""
    openssl(directory, "verify -purpose sslserver -CAfile ca.pem a.pem")
    settings = dict(line.split(" = ") for line in (directory / "a.conf").read_text().splitlines())
    address = free_address()
    settings |= {"data_dir": directory / "data", "listen": address, "peers": {"a": address}}
    with tenure.Node(**settings, **PATIENT) as member:
        member.wait_ready(timeout=LIMIT)


def test_own_ca_interoperates_with_openssl(certs, tmp_path):
    assert certs("init", "a")[0] == 0
    check_member(tmp_path / "certs")


SEC1 = "ecparam -genkey -name prime256v1"


@pytest.mark.parametrize(
    ("generate", "options"),
    [
        (SEC1, "-subj /CN=ca"),
        ("ecparam -genkey -noout -name secp384r1", "-subj /CN=ca"),
        ("genrsa -traditional", "-subj /CN=ca"),
        ("genpkey -algorithm rsa", "-subj /CN=ca"),
        ("genpkey -algorithm ed25519", "-subj /CN=ca"),
        ("genpkey -algorithm ed25519", "-subj /DC=com/DC=example/CN=ca"),
        (SEC1, "-subj /OU=a/O=b/OU=c/emailAddress=d@example.com"),
        (SEC1, "-utf8 -multivalue-rdn -subj /O=Zürich+OU=b/CN=ca"),
        (
            SEC1,
            "-subj /CN=ca -addext subjectKeyIdentifier=none -addext authorityKeyIdentifier=none",
        ),
    ],
)
def test_ca_of_another_tool_signs(certs, tmp_path, generate, options):
    directory = tmp_path / "certs"
    openssl(directory, f"{generate} -out ca.key")
    openssl(directory, f"req -x509 -days 3650 -key ca.key -out ca.pem {options}")
    assert certs("issue", "a")[0] == certs("check")[0] == 0
    check_member(directory)


def test_certificate_that_a_node_would_reject_replaces_nothing(certs, tmp_path):
    directory = tmp_path / "certs"
    assert certs("init", "a")[0] == 0
    CertificateAuthority(directory, days=-1)
    before = {path: path.read_bytes() for path in directory.iterdir()}
    status, _, error = certs("issue", "a", "b")
    assert (status, "the CA certificate has expired" in error) == (1, True)
    assert {path: path.read_bytes() for path in directory.iterdir()} == before


def test_directory_that_a_settings_file_cannot_name_is_rejected(tmp_path):
    result = tenure_command("cert", "init", "--dir", tmp_path / "certs #2")
    assert (result.returncode, "as tls_ca" in result.stderr) == (64, True)
    assert not list(tmp_path.iterdir())


def test_check_finds_what_a_node_would_reject(certs, tmp_path):
    ca = CertificateAuthority(directory := tmp_path / "certs")
    ca.member("good")
    ca.client("good", usage="clientAuth")
    ca.issue("web-server", "https://example.com", usage="serverAuth")
    CertificateAuthority(directory, "intermediate", parent=ca).member("indirect")
    os.remove(ca.member("keyless")["tls_key"])
    assert certs("check")[0] == 0

    ca.member("usage", usage="clientAuth")
    ca.member("early", start=1)
    ca.issue("twice", "https://example.com", "tenure://tenure/a", "tenure://tenure/b")
    shutil.copy(directory / "good.key", ca.member("mixed")["tls_key"])
    CertificateAuthority(directory, "other").member("foreign")
    status, output, _ = certs("check", "--json")
    problems = {Path(row["file"]).stem: row["problem"] for row in values(output) if row["problem"]}
    causes = {
        "usage": "does not allow serverAuth",
        "early": "not valid for another",
        "twice": "more than one",
        "mixed": "does not match",
        "foreign": "not signed by a CA",
    }
    assert (status, problems.keys()) == (1, causes.keys())
    assert all(cause in problems[name] for name, cause in causes.items()), problems


def test_check_needs_no_ca(certs, tmp_path):
    """The Helm chart checks one certificate at a time."""
    assert certs("init", "a")[0] == 0
    (tmp_path / "certs/ca.pem").unlink()
    assert certs("check")[0] == 0
