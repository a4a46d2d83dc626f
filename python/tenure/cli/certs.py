"""``tenure certs``: creates a cluster's TLS certificates and shows when they expire."""

from __future__ import annotations

import argparse
import os
import ssl
import subprocess
import tempfile
import time
from collections.abc import Sequence
from pathlib import Path

from tenure.cli.common import Usage
from tenure.cli.output import Output

_NEW_KEY = ("-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes")
_AUTHORITY_DAYS = 3650
_DAYS = 90
_SOON_DAYS = 14
_DAY = 86_400


def arguments(parser: argparse.ArgumentParser, shared: Sequence[argparse.ArgumentParser]) -> None:
    """Adds the command's arguments."""
    parser.epilog = (
        "Needs the program openssl. The authority's key, ca.key, lets anybody into the cluster: "
        "keep it away from the servers."
    )
    actions = parser.add_subparsers(dest="action", metavar="ACTION", required=True)
    for name, does, text in (
        ("init", _init, "create the cluster's authority, and certificates for its first members"),
        ("issue", _issue, "create or renew certificates"),
        ("check", _check, "show when certificates expire"),
    ):
        action = actions.add_parser(
            name, help=text, description=text[0].upper() + text[1:] + ".", parents=list(shared)
        )
        action.set_defaults(does=does)
        action.add_argument(
            "--dir", metavar="DIR", default="certs", help="where the files are (default: certs)"
        )
        if name == "check":
            action.epilog = "Exit status 1: a certificate has expired or expires soon."
            action.add_argument(
                "--within",
                metavar="DAYS",
                type=int,
                default=_SOON_DAYS,
                help=f"what counts as soon (default: {_SOON_DAYS})",
            )
            continue
        action.add_argument(
            "names", metavar="NAME", nargs="*" if name == "init" else "+", help="id of a node"
        )
        action.add_argument(
            "--cluster-id", metavar="NAME", default="tenure", help="as the setting cluster_id"
        )
        action.add_argument(
            "--days",
            metavar="DAYS",
            type=_days,
            default=_DAYS,
            help=f"how long they are good for (default: {_DAYS})",
        )
        if name == "issue":
            action.add_argument(
                "--client", action="store_true", help="for clients, which are no members"
            )


def _days(text: str) -> int:
    if not text.isdecimal() or int(text) == 0:
        raise argparse.ArgumentTypeError(f"{text!r} is no number of days")
    return int(text)


def run(given: argparse.Namespace, out: Output) -> int:
    """Runs the action."""
    return int(given.does(given, out))


def _init(given: argparse.Namespace, out: Output) -> int:
    folder = Path(given.dir)
    folder.mkdir(parents=True, exist_ok=True)
    key, certificate = folder / "ca.key", folder / "ca.pem"
    for path in (key, certificate):
        if path.exists():
            raise Usage(f"{path} exists: a cluster has one authority; `issue` uses it")
    subject = f"/CN={given.cluster_id} authority"
    days = ("-days", str(_AUTHORITY_DAYS))
    with _scratch(folder) as name:
        new_key, new = Path(name, "key"), Path(name, "pem")
        _openssl(
            "req", "-x509", *_NEW_KEY, *days, "-subj", subject, "-keyout", new_key, "-out", new
        )
        _publish(new, certificate, new_key, key)
    out.value({"authority": str(certificate)}, f"{certificate}: the authority; its key is {key}")
    given.client = False
    return _issue(given, out)


def _issue(given: argparse.Namespace, out: Output) -> int:
    folder = Path(given.dir)
    for path in (folder / "ca.pem", folder / "ca.key"):
        if not path.exists():
            raise Usage(f"{path} is missing: `tenure certs init` creates an authority")
    for name in given.names:
        if not name or name.startswith(".") or "/" in name or name == "ca":
            raise Usage(f"{name!r} cannot be the name of a file here")
    kind = "client/" if given.client else ""
    uris = {name: f"tenure://{given.cluster_id}/{kind}{name}" for name in given.names}
    for name, uri in uris.items():
        certificate = folder / f"{name}.pem"
        if certificate.exists() and (old := _uri(certificate)) != uri:
            raise Usage(f"{certificate} is that of {old}: choose another name or another --dir")
    for name, uri in uris.items():
        settings = _sign(folder, name, uri, given.days)
        settings |= {"cluster_id": given.cluster_id, "node_id": name}
        config = folder / f"{name}.conf"
        config.write_text("".join(f"{key} = {value}\n" for key, value in settings.items()))
        out.value(
            {"node_id": name, "uri": uri, "config": str(config), "days": given.days},
            f"{config}: settings of {uri}, good for {given.days} days",
        )
    return 0


def _uri(certificate: Path) -> str | None:
    """Returns the name in a certificate."""
    said = _openssl("x509", "-in", certificate, "-noout", "-ext", "subjectAltName")
    return said.partition("URI:")[2].partition("\n")[0] or None


def _sign(folder: Path, name: str, uri: str, days: int) -> dict[str, str]:
    """Creates a key and its certificate. Returns the settings with their files."""
    key, certificate = folder / f"{name}.key", folder / f"{name}.pem"
    authority = ("-CA", folder / "ca.pem", "-CAkey", folder / "ca.key", "-CAcreateserial")
    with _scratch(folder) as scratch:
        new_key, new, request, extensions = (
            Path(scratch, end) for end in ("key", "pem", "csr", "ext")
        )
        extensions.write_text(
            f"subjectAltName = URI:{uri}\nextendedKeyUsage = serverAuth, clientAuth\n"
        )
        _openssl("req", "-new", *_NEW_KEY, "-subj", "/CN=node", "-keyout", new_key, "-out", request)
        signed = ("-days", str(days), "-extfile", extensions, "-out", new)
        _openssl("x509", "-req", "-in", request, *authority, *signed)
        _publish(new, certificate, new_key, key)
    files = {"tls_ca": folder / "ca.pem", "tls_cert": certificate, "tls_key": key}
    return {setting: str(path.resolve()) for setting, path in files.items()}


def _check(given: argparse.Namespace, out: Output) -> int:
    rows = []
    for path in sorted(Path(given.dir).glob("*.pem")):
        end = _openssl("x509", "-in", path, "-noout", "-enddate").partition("=")[2].strip()
        left = ssl.cert_time_to_seconds(end) - time.time()
        rows.append({"file": str(path), "uri": _uri(path), "days_left": int(left // _DAY)})
    if not rows:
        raise Usage(f"{given.dir} has no certificates (*.pem)")
    out.table(rows, ("file", "uri", "days_left"), "")
    return int(any(row["days_left"] < given.within for row in rows))


def _publish(new: Path, certificate: Path, new_key: Path, key: Path) -> None:
    """Replaces a certificate and its key. A running node keeps its old pair until both files fit
    each other.
    """
    new.chmod(0o644)
    new_key.replace(key)
    new.replace(certificate)


def _scratch(folder: Path) -> tempfile.TemporaryDirectory[str]:
    """Returns a folder that only this user can read. Files are renamed from there, so that none is
    seen half written.
    """
    return tempfile.TemporaryDirectory(prefix=".new-", dir=folder)


def _openssl(*words: str | Path) -> str:
    """Runs openssl, and returns what it prints. Its new files are readable for this user only."""
    before = os.umask(0o077)
    try:
        done = subprocess.run(  # noqa: S603  # No shell, and no word is a command.
            ["openssl", *words],  # noqa: S607  # The user's own, wherever it is installed.
            capture_output=True,
            text=True,
            check=False,
        )
    except FileNotFoundError:
        raise Usage("the program openssl is not installed") from None
    finally:
        os.umask(before)
    if done.returncode != 0:
        raise OSError(f"openssl {words[0]} has failed: {done.stderr.strip()}")
    return done.stdout
