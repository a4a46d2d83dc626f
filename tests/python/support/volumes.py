"""Prepares volumes as the kubelet does. This needs root."""

from __future__ import annotations

import os
import shutil
import stat
import tempfile
from collections.abc import Mapping
from pathlib import Path


def create_disk(path: Path) -> Path:
    """Creates the root directory of a new ext4 file system."""
    path.mkdir()
    path.chmod(0o755)
    (path / "lost+found").mkdir(mode=0o700)
    return path


def apply_fs_group(volume: Path, group: int, *, read_only: bool = False) -> None:
    """Gives ``group`` access to everything in a volume. The kubelet does this at every mount."""
    for path in [volume, *volume.rglob("*")]:
        if not path.is_symlink():
            added = 0o440 if read_only else 0o660
            if path.is_dir():
                added |= stat.S_ISGID | 0o110
            os.chown(path, -1, group)
            path.chmod(stat.S_IMODE(path.stat().st_mode) | added)


def write_secret(volume: Path, files: Mapping[str, bytes], mode: int, group: int) -> None:
    """Creates or atomically updates a Secret volume.

    Each file is a link into ``..data``, which is a link to the directory of the current version.
    """
    volume.mkdir(exist_ok=True)
    version, current = Path(tempfile.mkdtemp(prefix="..", dir=volume)), volume / "..data"
    version.chmod(0o755)
    for name, content in files.items():
        (version / name).write_bytes(content)
        (version / name).chmod(mode)
    apply_fs_group(volume, group, read_only=True)
    previous = current.resolve() if current.exists() else None
    (volume / "..data_tmp").symlink_to(version.name)
    (volume / "..data_tmp").replace(current)
    for name in files:
        if not (volume / name).is_symlink():
            (volume / name).symlink_to(f"..data/{name}")
    if previous is not None:
        shutil.rmtree(previous)
