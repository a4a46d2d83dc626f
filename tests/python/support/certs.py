"""Creates a cluster's certificates with openssl, as docs/operations/cluster.md shows."""

from __future__ import annotations

import os
import subprocess
import tempfile
import time
from pathlib import Path
from typing import Any

from cluster import Cluster, Member
from waiting import LIMIT


def openssl(*arguments: str, stdin: str = "") -> None:
    subprocess.run(
        ["openssl", *arguments],
        input=stdin,
        text=True,
        check=True,
        capture_output=True,
        timeout=LIMIT,
    )


_CA_CONFIG = """
[ca]
default_ca = ca
database = {work}/index
new_certs_dir = {work}
rand_serial = yes
default_md = sha256
policy = policy
x509_extensions = extensions
[policy]
commonName = supplied
[extensions]
{extensions}
"""


class CertificateAuthority:
    """Certificate authority that keeps its files and the certificates it issues in a directory.

    With a ``parent``, it is an intermediate CA. Periods are in days from now, and may be fractions.
    """

    def __init__(
        self,
        root: Path,
        name: str = "ca",
        days: float = 3650,
        parent: CertificateAuthority | None = None,
    ) -> None:
        root.mkdir(parents=True, exist_ok=True)
        self.root = root
        self.certificate = root / f"{name}.pem"
        self.anchor: Path = parent.anchor if parent else self.certificate
        extensions = "basicConstraints = critical, CA:true\nkeyUsage = keyCertSign"
        (parent or self)._sign(self.certificate, extensions, -30, days)

    def _sign(self, target: Path, extensions: str, start: float, end: float) -> None:
        def date(days: float) -> str:
            return time.strftime("%y%m%d%H%M%SZ", time.gmtime(time.time() + days * 86400))

        with tempfile.TemporaryDirectory(dir=self.root) as work:
            key, request, signed, config = (
                f"{work}/{name}" for name in ("key", "csr", "pem", "cnf")
            )
            Path(work, "index").touch()
            Path(config).write_text(_CA_CONFIG.format(work=work, extensions=extensions))
            openssl(
                *("req", "-new", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes"),
                *("-subj", f"/CN={target.stem}", "-keyout", key, "-out", request),
            )
            issuer = [
                f"-cert={self.certificate}",
                f"-keyfile={self.certificate.with_suffix('.key')}",
            ]
            openssl(
                *("ca", "-batch", "-notext", "-config", config, "-in", request, "-out", signed),
                *("-startdate", date(start), "-enddate", date(end)),
                *(["-selfsign", "-keyfile", key] if target == self.certificate else issuer),
            )
            if self.certificate != self.anchor:
                Path(signed).write_text(Path(signed).read_text() + self.certificate.read_text())
            os.chmod(key, 0o600)
            os.replace(key, target.with_suffix(".key"))
            os.replace(signed, target)

    def issue(
        self,
        name: str,
        *uris: str,
        start: float = -30,
        days: float = 30,
        usage: str = "serverAuth, clientAuth",
    ) -> dict[str, str]:
        """Issues a certificate with these URI SANs and returns the TLS settings that use it.

        Replaces any files issued earlier under ``name``: first the key, then the certificate.
        """
        extensions = f"extendedKeyUsage = {usage}\n"
        if uris:
            extensions += "subjectAltName = " + ",".join(f"URI:{uri}" for uri in uris)
        certificate, key = self.root / f"{name}.pem", self.root / f"{name}.key"
        self._sign(certificate, extensions, start, days)
        return {"tls_ca": str(self.anchor), "tls_cert": str(certificate), "tls_key": str(key)}

    def member(self, node: str, **options: Any) -> dict[str, str]:
        return self.issue(node, f"tenure://tenure/{node}", **options)

    def client(self, name: str, **options: Any) -> dict[str, str]:
        return self.issue(f"client-{name}", f"tenure://tenure/client/{name}", **options)


class TlsCluster(Cluster):
    """Cluster whose members have certificates from one CA."""

    def __init__(self, root: Path, count: int = 3, **settings: object) -> None:
        super().__init__(root, count, **settings)
        self.ca = CertificateAuthority(root / "certs")

    def start_member(self, name: str, address: str, **settings: object) -> Member:
        return super().start_member(name, address, **{**self.ca.member(name), **settings})
