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

from tenure.cli.common import CommandLineError
from tenure.cli.output import Output

_NEW_KEY = ("-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes")
_CA_DAYS = 3650
_DEFAULT_DAYS = 90
_WARNING_DAYS = 14
_SECONDS_PER_DAY = 86_400


def arguments(parser: argparse.ArgumentParser, shared: Sequence[argparse.ArgumentParser]) -> None:
    """Adds the command's arguments."""
    parser.epilog = (
        "Requires openssl. Anyone who has the CA key, ca.key, can gain access to the cluster: do "
        "not store it on the servers."
    )
    actions = parser.add_subparsers(dest="action", metavar="ACTION", required=True)
    for name, handler, text in (
        ("init", _init, "create the cluster's CA, and certificates for its initial members"),
        ("issue", _issue, "create or renew certificates"),
        ("check", _check, "show when certificates expire"),
    ):
        action = actions.add_parser(
            name, help=text, description=text[0].upper() + text[1:] + ".", parents=list(shared)
        )
        action.set_defaults(handler=handler)
        action.add_argument(
            "--dir", metavar="DIR", default="certs", help="certificate directory (default: certs)"
        )
        if name == "check":
            action.epilog = "Exit status 1: a certificate has expired or expires soon."
            action.add_argument(
                "--within",
                metavar="DAYS",
                type=int,
                default=_WARNING_DAYS,
                help=f"fail if a certificate expires within DAYS (default: {_WARNING_DAYS})",
            )
            continue
        action.add_argument(
            "names", metavar="NAME", nargs="*" if name == "init" else "+", help="node ID"
        )
        action.add_argument(
            "--cluster-id",
            metavar="NAME",
            default="tenure",
            help="the cluster_id setting (default: tenure)",
        )
        action.add_argument(
            "--days",
            metavar="DAYS",
            type=_days,
            default=_DEFAULT_DAYS,
            help=f"validity period (default: {_DEFAULT_DAYS})",
        )
        if name == "issue":
            action.add_argument(
                "--client",
                action="store_true",
                help="issue client certificates instead of member ones",
            )


def _days(text: str) -> int:
    if not text.isdecimal() or int(text) == 0:
        raise argparse.ArgumentTypeError(f"{text!r} is not a positive number of days")
    return int(text)


def run(args: argparse.Namespace, out: Output) -> int:
    """Runs the action."""
    return int(args.handler(args, out))


def _init(args: argparse.Namespace, out: Output) -> int:
    directory = Path(args.dir)
    directory.mkdir(parents=True, exist_ok=True)
    key, certificate = directory / "ca.key", directory / "ca.pem"
    for path in (key, certificate):
        if path.exists():
            raise CommandLineError(
                f"cannot create a CA: {path} already exists; use `tenure certs issue` to add "
                "certificates"
            )
    subject = f"/CN={args.cluster_id} CA"
    days = ("-days", str(_CA_DAYS))
    with _scratch(directory) as name:
        new_key, new_certificate = Path(name, "key"), Path(name, "pem")
        _openssl(
            "req",
            "-x509",
            *_NEW_KEY,
            *days,
            "-subj",
            subject,
            "-keyout",
            new_key,
            "-out",
            new_certificate,
        )
        _publish(new_certificate, certificate, new_key, key)
    out.value({"ca": str(certificate)}, f"{certificate}: CA certificate; private key in {key}")
    args.client = False
    return _issue(args, out)


def _issue(args: argparse.Namespace, out: Output) -> int:
    directory = Path(args.dir)
    for path in (directory / "ca.pem", directory / "ca.key"):
        if not path.exists():
            raise CommandLineError(
                f"cannot issue certificates: {path} is missing; run `tenure certs init` to create "
                "a CA"
            )
    for name in args.names:
        if not name or name.startswith(".") or "/" in name or name == "ca":
            raise CommandLineError(
                f"cannot issue a certificate for {name!r}: invalid or reserved file name"
            )
    kind = "client/" if args.client else ""
    uris = {name: f"tenure://{args.cluster_id}/{kind}{name}" for name in args.names}
    for name, uri in uris.items():
        certificate = directory / f"{name}.pem"
        if certificate.exists() and (old := _uri(certificate)) != uri:
            raise CommandLineError(
                f"cannot overwrite {certificate}: it belongs to {old}; choose another name or "
                "another --dir"
            )
    for name, uri in uris.items():
        settings = _sign(directory, name, uri, args.days)
        settings |= {"cluster_id": args.cluster_id, "node_id": name}
        config = directory / f"{name}.conf"
        config.write_text("".join(f"{key} = {value}\n" for key, value in settings.items()))
        out.value(
            {"node_id": name, "uri": uri, "config": str(config), "days": args.days},
            f"{config}: settings for {uri}, valid for {args.days} days",
        )
    return 0


def _uri(certificate: Path) -> str | None:
    """Returns the URI in a certificate's subject alternative name."""
    output = _openssl("x509", "-in", certificate, "-noout", "-ext", "subjectAltName")
    return output.partition("URI:")[2].partition("\n")[0] or None


def _sign(directory: Path, name: str, uri: str, days: int) -> dict[str, str]:
    """Creates a key and a signed certificate. Returns the TLS settings that refer to them."""
    key, certificate = directory / f"{name}.key", directory / f"{name}.pem"
    ca_options = ("-CA", directory / "ca.pem", "-CAkey", directory / "ca.key", "-CAcreateserial")
    with _scratch(directory) as scratch:
        new_key, new_certificate, request, extensions = (
            Path(scratch, part) for part in ("key", "pem", "csr", "ext")
        )
        extensions.write_text(
            f"subjectAltName = URI:{uri}\nextendedKeyUsage = serverAuth, clientAuth\n"
        )
        _openssl("req", "-new", *_NEW_KEY, "-subj", "/CN=node", "-keyout", new_key, "-out", request)
        output_options = ("-days", str(days), "-extfile", extensions, "-out", new_certificate)
        _openssl("x509", "-req", "-in", request, *ca_options, *output_options)
        _publish(new_certificate, certificate, new_key, key)
    files = {"tls_ca": directory / "ca.pem", "tls_cert": certificate, "tls_key": key}
    return {setting: str(path.resolve()) for setting, path in files.items()}


def _check(args: argparse.Namespace, out: Output) -> int:
    rows = []
    for path in sorted(Path(args.dir).glob("*.pem")):
        end = _openssl("x509", "-in", path, "-noout", "-enddate").partition("=")[2].strip()
        remaining = ssl.cert_time_to_seconds(end) - time.time()
        rows.append(
            {"file": str(path), "uri": _uri(path), "days_left": int(remaining // _SECONDS_PER_DAY)}
        )
    if not rows:
        raise CommandLineError(f"no certificates (*.pem) in {args.dir}")
    out.table(rows, ("file", "uri", "days_left"), "")
    return int(any(row["days_left"] < args.within for row in rows))


def _publish(new_certificate: Path, certificate: Path, new_key: Path, key: Path) -> None:
    """Replaces a certificate and its key.

    The two renames are not atomic together. That is safe, because a running node keeps using its
    old certificate and key until the two files match each other.
    """
    new_certificate.chmod(0o644)
    new_key.replace(key)
    new_certificate.replace(certificate)


def _scratch(directory: Path) -> tempfile.TemporaryDirectory[str]:
    """Returns a private temporary directory inside ``directory``.

    Files are written there and then renamed, so a partially written file is never visible.
    """
    return tempfile.TemporaryDirectory(prefix=".new-", dir=directory)


def _openssl(*argv: str | Path) -> str:
    """Runs openssl and returns its output. The files that it creates are private to this user."""
    previous_umask = os.umask(0o077)
    try:
        result = subprocess.run(  # noqa: S603  # No shell, and the program is fixed.
            ["openssl", *argv],  # noqa: S607  # Resolved through PATH.
            capture_output=True,
            text=True,
            check=False,
        )
    except FileNotFoundError:
        raise CommandLineError("cannot run openssl: it is not installed") from None
    finally:
        os.umask(previous_umask)
    if result.returncode != 0:
        raise OSError(f"openssl {argv[0]} failed: {result.stderr.strip()}")
    return result.stdout
