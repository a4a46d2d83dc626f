"""Locations of the repository and of its build output."""

from __future__ import annotations

import os
import re
from pathlib import Path

ROOT = Path(__file__).resolve().parents[3]
TARGET = Path(os.environ.get("CARGO_TARGET_DIR", ROOT / "target")).resolve()
DEV_BUILD = TARGET / "debug"
"""Output of ``make python``: the development profile and feature set."""
DIST_BUILD = TARGET / "dist"
"""Output of ``make test-all PARTS=dist``: the library as it is published."""
MINIMAL_BUILD = TARGET / "dist-minimal"
"""Output of ``make test-all PARTS=dist``: the published library without the ``cluster`` feature."""

ABI_VERSION = int(re.findall(r"ABI_VERSION (\d+)", (ROOT / "include/tenure/base.h").read_text())[0])
