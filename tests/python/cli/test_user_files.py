"""Every kind of file that users supply works in every form in which people save it."""

from __future__ import annotations

import contextlib
import ctypes
import hashlib
import re
import ssl
import subprocess
import sys
import urllib.request
from collections.abc import Callable, Iterator
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

import native
import tenure
from certs import CertificateAuthority
from cluster import free_address
from etcdserver import EtcdServer
from paths import ROOT
from sentinelserver import SentinelServer
from shell import COMMAND, LONG_TIMEOUTS, SQL_COMMAND
from sqlserver import PASSWORD, SqlServer, user
from waiting import LIMIT

BOM = "\ufeff"
SECRET = "0123456789 abcdef"
# The first and the last line both matter, because those are the ones that editors spoil.
ACL = "web a lock\n# Größe\nweb * admin\n"


def untidy(text: str) -> bytes:
    """Returns the text as Notepad saves it after careless editing."""
    return (BOM + text.replace("\n", " \t\r\n") + "\r\n").encode()


FORMS: dict[str, Callable[[str], bytes]] = {
    "untidy": untidy,
    "plain": str.encode,
    "bom": lambda text: (BOM + text).encode(),
    "concatenated": lambda text: f"{BOM}\n{BOM}{text}".encode(),
    "crlf": lambda text: text.replace("\n", "\r\n").encode(),
    "cr": lambda text: text.replace("\n", "\r").encode(),
    "no final newline": lambda text: text.rstrip().encode(),
    "blank lines": lambda text: f"\n\n{text}\n\n".encode(),
}
REJECTED_FORMS: dict[str, tuple[Callable[[str], bytes], str]] = {
    "utf-16": (lambda text: text.encode("utf-16"), "UTF-8"),
    "utf-16 without bom": (lambda text: text.encode("utf-16-le"), "UTF-8"),
    "huge": (lambda text: text.encode() + b"\n" * (17 << 20), r"limit of \d+ [KM]iB"),
}


class Files:
    """Saves files in one form, and starts what reads them."""

    def __init__(self, root: Path, form: Callable[[str], bytes]) -> None:
        self.root, self.form, self.address = root, form, free_address()

    def save(self, text: str, name: str = "file") -> Path:
        path = self.root / name
        path.write_bytes(self.form(text))
        path.chmod(0o600)
        return path

    def resave(self, path: str | Path) -> Path:
        return self.save(Path(path).read_text(), Path(path).name)

    @contextlib.contextmanager
    def member(self, **settings: Any) -> Iterator[tenure.Node]:
        settings |= {"listen": self.address, "peers": {"a": self.address}}
        settings |= {"data_dir": self.root / "data", "request_timeout": LIMIT}
        with tenure.Node(node_id="a", **settings) as node:
            node.wait_ready(timeout=LIMIT)
            yield node

    def client(self, **settings: Any) -> tenure.Node:
        return tenure.connect(self.address, request_timeout=LIMIT, **settings)

    def sql_server(self, *options: object) -> SqlServer:
        cluster: Any = SimpleNamespace(addresses=[self.address])
        return SqlServer(cluster, *options)

    def authority(self) -> CertificateAuthority:
        return CertificateAuthority(self.root / "certs")


def run(*command: object, stdin: bytes = b"") -> str:
    words = list(map(str, command))
    result = subprocess.run(words, input=stdin, capture_output=True, timeout=LIMIT, check=False)
    assert result.returncode == 0, result.stderr.decode()
    return result.stdout.decode()


def settings_of_the_command(files: Files) -> None:
    config = files.save("cluster_id = mine\n# Größe\n")
    issued = run(*COMMAND, "cert", "init", "a", "--dir", files.root / "new", "--config", config)
    assert "tenure://mine/a" in issued


def settings_of_python(files: Files) -> None:
    config = files.save(f"connect = {files.address}\n# Größe\nnode_id = mine\n")
    with files.member(), tenure.connect(config=config, request_timeout=LIMIT) as client:
        assert client.node_id == "mine"


def settings_of_the_sql_script(files: Files) -> None:
    config = files.save("connect = a:1\n# Größe\nnode_id = mine\n")
    script = run(sys.executable, "-m", "tenure.sql", "--config", config)
    assert "'a:1'" in script
    assert "'mine'" in script


class Bytes(ctypes.Structure):
    _fields_ = (("ptr", ctypes.c_char_p), ("len", ctypes.c_size_t))


def settings_of_c(files: Files) -> None:
    """C++ and the PostgreSQL extension call the same function."""
    library = ctypes.CDLL(str(native.dev_prefix() / "lib/libtenure.so"))
    path = bytes(files.save("node_id = mine\n# Größe\n"))
    text, error = ctypes.c_char_p(), ctypes.create_string_buffer(256)
    status = library.tenure_config_read(Bytes(path, len(path)), ctypes.byref(text), None, error)
    assert status == 0, error.raw.replace(b"\0", b"").decode(errors="replace")
    assert b"node_id = mine" in map(bytes.rstrip, (text.value or b"").split(b"\n"))
    library.tenure_free(text)


def assert_acl_applies(files: Files, authority: CertificateAuthority) -> None:
    with files.client(**authority.client("web")) as client:
        client.acquire("a").release()
        with pytest.raises(tenure.errors.ForbiddenError):
            client.acquire("b")


def acl_file(files: Files) -> None:
    authority = files.authority()
    with files.member(acl_file=files.save(ACL), **authority.member("a")):
        assert_acl_applies(files, authority)


def acl_set(files: Files) -> None:
    authority = files.authority()
    options = [f"--set={name}={path}" for name, path in authority.client("web").items()]
    options += ["--connect", files.address, *LONG_TIMEOUTS]
    with files.member(**authority.member("a")):
        run(*COMMAND, "acl", "set", files.save(ACL), *options)
        assert_acl_applies(files, authority)


def cluster_certificates(files: Files) -> None:
    authority = files.authority()
    own = {name: files.resave(path) for name, path in authority.member("a").items()}
    with files.member(**own), files.client(**authority.client("web")) as client:
        client.acquire("a").release()


def revocation_list(files: Files) -> None:
    authority = files.authority()
    own = authority.member("a")
    digest = hashlib.sha256(ssl.PEM_cert_to_DER_cert(Path(own["tls_cert"]).read_text()))
    revoked = files.save(f"{digest.hexdigest()}  # Größe\n")
    with pytest.raises(tenure.Error) as raised, files.member(tls_revoked=revoked, **own):
        pass
    assert "revoked" in str(raised.value).replace(str(files.root), ""), raised.value


def certificate_authority(files: Files) -> None:
    run(*COMMAND, "cert", "init", "a", "--dir", files.root)
    files.resave(files.root / "ca.key")
    files.resave(files.root / "ca.pem")
    assert "tenure://tenure/b" in run(*COMMAND, "cert", "issue", "b", "--dir", files.root)


def cluster_secret(files: Files) -> None:
    plain = Files(files.root, str.encode).save(SECRET, "plain")
    with (
        files.member(secret_file=files.save(SECRET + "\n")),
        files.client(secret_file=plain) as own,
    ):
        own.acquire("a").release()


def bearer_token(files: Files) -> None:
    address, token = free_address(), files.save(SECRET + "\n")
    with tenure.Node(ops_listen=address, ops_token_file=token):
        headers = {"Authorization": f"Bearer {SECRET}"}
        request = urllib.request.Request(f"http://{address}/health/drain", b"", headers)
        urllib.request.urlopen(request, timeout=LIMIT).close()


def script(files: Files) -> None:
    text = files.form("SHOW LOCKS\n-- Größe\nSHOW WAITERS\n")
    with files.member():
        output = run(*COMMAND, "exec", "--connect", files.address, *LONG_TIMEOUTS, stdin=text)
    assert output == "no rows\n" * 2


def sentinel_password(files: Files) -> None:
    passwords = {
        "sentinel_password_file": files.save("one\n"),
        "sentinel_alternate_password_file": files.save("two\n", "alternate"),
    }
    with SentinelServer(**passwords) as server:  # type: ignore[arg-type]
        for password in "one", "two":
            server.wait_usable(password=password)


def sentinel_certificate(files: Files) -> None:
    own = files.authority().issue("sentinel")
    certificate, key = files.resave(own["tls_cert"]), files.resave(own["tls_key"])
    with SentinelServer(sentinel_tls_cert=certificate, sentinel_tls_key=key) as server:
        server.wait_usable(ssl=True, ssl_ca_certs=own["tls_ca"], ssl_check_hostname=False)


def sql_users(files: Files) -> None:
    users = files.save(user("viewer", "viewer") + "# Größe\n")
    with files.member(), files.sql_server("--users", users) as server:
        server.connect().close()


def sql_certificate(files: Files) -> None:
    own = files.authority().issue("sql")
    options = ["--users", Files(files.root, str.encode).save(user("viewer", "viewer"))]
    options += ["--tls-cert", files.resave(own["tls_cert"])]
    options += ["--tls-key", files.resave(own["tls_key"])]
    with files.member(), files.sql_server(*options) as server:
        server.connect(sslmode="verify-ca", sslrootcert=own["tls_ca"]).close()


def etcd_password(files: Files) -> None:
    password = files.save("secret\n")
    with EtcdServer(files.root) as server:
        server.start()
        server.require_password("app", "secret", "tenure/")
        login = {"etcd_user": "app", "etcd_password_file": password, "request_timeout": LIMIT}
        with tenure.Node(etcd=server.url, **login) as node:
            node.acquire("a").release()


KINDS = [
    *(settings_of_the_command, settings_of_python, settings_of_the_sql_script, settings_of_c),
    *(acl_file, acl_set, cluster_certificates, revocation_list, certificate_authority),
    *(cluster_secret, bearer_token, script, sentinel_password, sentinel_certificate),
    *(sql_users, sql_certificate, etcd_password),
]


def suite(kind: Callable[[Files], None], form: str) -> pytest.MarkDecorator:
    if kind is etcd_password:
        return pytest.mark.suite("etcd")
    return pytest.mark.suite("variants" if form == "untidy" else "slow")


@pytest.mark.parametrize(
    ("kind", "form"),
    [pytest.param(kind, form, marks=suite(kind, form)) for kind in KINDS for form in FORMS],
)
def test_file_takes_effect(tmp_path, kind, form):
    kind(Files(tmp_path, FORMS[form]))


@pytest.mark.suite("slow")
@pytest.mark.parametrize("form", REJECTED_FORMS)
# A cluster's secret may be any bytes, and the cause of a rejected token is only in the log.
@pytest.mark.parametrize("kind", [k for k in KINDS if k not in (cluster_secret, bearer_token)])
def test_unusable_file_is_rejected_with_the_cause(tmp_path, kind, form):
    save, cause = REJECTED_FORMS[form]
    with pytest.raises((AssertionError, tenure.Error), match=cause):
        kind(Files(tmp_path, save))


@pytest.mark.suite("variants")
def test_new_password_is_read_like_a_file(tmp_path):
    entry = run(*SQL_COMMAND, "add-user", "viewer", "viewer", stdin=untidy(PASSWORD + "\n"))
    files = Files(tmp_path, str.encode)
    with files.member(), files.sql_server("--users", files.save(entry)) as server:
        server.connect().close()


@pytest.mark.suite("variants")
def test_binary_secret_keeps_its_white_space(tmp_path):
    """Without its blank, either secret is one byte too short."""
    binary = Files(tmp_path, lambda _: b"\xff" * 15 + b" ")
    with binary.member(secret_file=binary.save("")) as node:
        node.acquire("a").release()
    text = Files(tmp_path, str.encode)
    with pytest.raises(tenure.Error, match="16 to 4096"):
        text.client(secret_file=text.save("x" * 15 + " "))


@pytest.mark.suite("variants")
def test_comment_in_a_revocation_list_may_have_any_encoding(tmp_path):
    revocation_list(Files(tmp_path, lambda text: text.encode("latin-1")))


def read_settings(tmp_path: Path, line: str) -> dict[str, str]:
    (tmp_path / "file").write_text(f"# First.\n{line}\n")
    return tenure._core.client_settings(str(tmp_path / "file"))


@pytest.mark.parametrize(
    ("line", "name", "value"),
    [
        ("session_ttl_ms = 5000  # five seconds", "session_ttl_ms", "5000"),
        ("session_ttl_ms = 5000#five", "session_ttl_ms", "5000"),
        ('session_ttl_ms = "5000" ; five', "session_ttl_ms", "5000"),
        ("gate.mode = \u201clog-only\u201d", "gate.mode", "log-only"),
        ("connect = 'a:1, b:2' # both", "connect", "a:1, b:2"),
        ('etcd = "http://a:1" // one', "etcd", "http://a:1"),
        ("node_id = a # this machine", "node_id", "a"),
        ("export connect=a:1", "connect", "a:1"),
        ('export TENURE_GATE_MODE="log-only"', "gate.mode", "log-only"),
        # What only resembles a comment or quotes stays.
        ("node_id = a#1", "node_id", "a#1"),
        ("etcd_prefix = //a;b#c/=d", "etcd_prefix", "//a;b#c/=d"),
        ("tls_ca = /Bob's files/$ca.pem", "tls_ca", "/Bob's files/$ca.pem"),
    ],
)
def test_line_has_one_meaning(tmp_path, line, name, value):
    assert read_settings(tmp_path, line) == {name: value}


@pytest.mark.parametrize(
    "line",
    [
        *("data_dir = data  # on the SSD", "data_dir = data# SSD", "data_dir = data ; SSD"),
        *("data_dir = #data", "data_dir = 'data'", 'data_dir = "a #b"', 'data_dir = ""'),
        *('etcd_prefix = "app/"', "cluster_id = prod\t# eu", 'node_id = "a"'),
        *("sentinel_password_file = off # public", 'join_token = "hidden"'),
        *("export data_dir=$HOME/data", "export data_dir=~/data"),
    ],
)
def test_ambiguous_line_is_rejected_and_named(tmp_path, line):
    name = line.split("=")[0].split()[-1]
    with pytest.raises(tenure.InvalidArgumentError, match=f"file, line 2: {name}: ") as raised:
        read_settings(tmp_path, line)
    assert "hidden" not in str(raised.value)


@pytest.mark.suite("variants")
def test_keywords_and_host_names_may_have_any_case(tmp_path):
    with tenure.Node(gate_start_open="TRUE") as node, node.gate("g").write():
        pass
    port = free_address().rpartition(":")[2]
    addresses = {"listen": f"LOCALHOST:{port}", "advertise": f"Localhost:{port}"}
    with tenure.Node(
        node_id="a", data_dir=tmp_path / "a", peers=f"a=localhost:{port}", **addresses
    ) as member:
        member.wait_ready(timeout=LIMIT)
        with tenure.connect(f"LocalHost:{port}", request_timeout=LIMIT) as client:
            client.acquire("a").release()


DIRECT_READ = re.compile(
    r"\bfs::read\(|read_to_(string|end)\(|\bFile::open\(|\.read_line\(|_pem_file|pem_file_iter"
    r"|stdin\(\)\.lines|\bfopen\(|AllocateFile|ifstream|\.read_bytes\(|sys\.stdin|\)\.read_text\((\)|encoding)"
)
TEST_CODE = re.compile(r"/(tests?|sim|fuzz|demo|testing|host_conformance)[/.]")
OTHER_READERS = {
    "src/base/user_file.rs": "the reader",
    "src/base/permissions.rs": "opens files for the reader",
    "programs/common/src/files.rs": "opens files for the reader",
    "src/base/platform/linux.rs": "/proc",
    "programs/cli/src/job/linux.rs": "/proc",
    "python/tenure/_runtime/program.py": "/proc",
    "src/node/clocks.rs": "the kernel's boot ID and the hypervisor's generation ID",
    "programs/cli/src/job/guard.rs": "a socket to its own child",
    "src/consensus/log/snapshot_file.rs": "a snapshot, which is binary and has no size limit",
    "programs/cli/src/commands/snapshot.rs": "a snapshot",
    "bindings/c/src/header_numbers.rs": "a test",
}


def test_nothing_bypasses_the_reader():
    readers = set()
    for folder in "src", "programs", "bindings", "include", "integrations", "python":
        for path in (ROOT / folder).rglob("*"):
            name = str(path.relative_to(ROOT))
            if path.suffix in (".rs", ".c", ".h", ".hpp", ".py") and not TEST_CODE.search(name):
                product = re.split(r"\nmod tests \{", path.read_text())[0]
                if DIRECT_READ.search(product):
                    readers.add(name)
    assert "src/base/user_file.rs" in readers
    assert readers <= OTHER_READERS.keys(), "use base::user_file::UserFile"


@pytest.mark.suite("variants")
@pytest.mark.parametrize("name", [" bob", " #bob", "\ufeffbob"])
def test_sql_user_that_would_load_under_another_name_is_rejected(name):
    with pytest.raises(AssertionError, match="not starting with"):
        run(*SQL_COMMAND, "add-user", name, "viewer", stdin=b"secret\n")
