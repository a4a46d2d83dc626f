"""Creates a cluster's certificates with openssl, as docs/operations/cluster.md shows."""

from __future__ import annotations

import os
import subprocess
from pathlib import Path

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


class CertificateAuthority:
    """Certificate authority that keeps its files and the certificates it issues in a directory."""

    def __init__(self, root: Path, name: str = "ca") -> None:
        root.mkdir(parents=True, exist_ok=True)
        self.root = root
        self.certificate = root / f"{name}.pem"
        self._key = root / f"{name}.key"
        openssl(
            *(
                "req",
                "-x509",
                "-newkey",
                "ec",
                "-pkeyopt",
                "ec_paramgen_curve:P-256",
                "-nodes",
                "-days",
                "3650",
            ),
            *("-subj", f"/CN={name}", "-keyout", str(self._key), "-out", str(self.certificate)),
        )

    def issue(self, name: str, *uris: str, days: int = 30) -> dict[str, str]:
        """Issues a certificate with these URI SANs and returns the TLS settings that use it.

        Replaces any files issued earlier under ``name``: first the key, then the certificate.
        """
        key, request, certificate, extensions = (
            self.root / f"{name}.{suffix}" for suffix in ("key", "csr", "pem", "ext")
        )
        new_key, new_certificate = self.root / f"{name}.key.new", self.root / f"{name}.pem.new"
        alternatives = ",".join(f"URI:{uri}" for uri in uris)
        usage = "extendedKeyUsage = serverAuth, clientAuth\n"
        extensions.write_text(usage + (f"subjectAltName = {alternatives}\n" if uris else ""))
        openssl(
            *("req", "-new", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes"),
            *("-subj", f"/CN={name}", "-keyout", str(new_key), "-out", str(request)),
        )
        openssl(
            *(
                "x509",
                "-req",
                "-in",
                str(request),
                "-CA",
                str(self.certificate),
                "-CAkey",
                str(self._key),
                "-CAcreateserial",
            ),
            *("-days", str(days), "-extfile", str(extensions), "-out", str(new_certificate)),
        )
        new_key.chmod(0o600)
        os.replace(new_key, key)
        os.replace(new_certificate, certificate)
        return {"tls_ca": str(self.certificate), "tls_cert": str(certificate), "tls_key": str(key)}

    def member(self, node: str, days: int = 30) -> dict[str, str]:
        return self.issue(node, f"tenure://tenure/{node}", days=days)

    def client(self, name: str) -> dict[str, str]:
        return self.issue(f"client-{name}", f"tenure://tenure/client/{name}")


class TlsCluster(Cluster):
    """Cluster whose members have certificates from one CA."""

    def __init__(self, root: Path, count: int = 3, **settings: object) -> None:
        super().__init__(root, count, **settings)
        self.ca = CertificateAuthority(root / "certs")

    def start_member(self, name: str, address: str, **settings: object) -> Member:
        return super().start_member(name, address, **{**self.ca.member(name), **settings})
