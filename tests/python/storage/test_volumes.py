"""File checks accept the volumes that Kubernetes provides, and reject unsafe permissions."""

from __future__ import annotations

import json
import os
import subprocess
import tempfile
from pathlib import Path

import pytest

from certs import CertificateAuthority
from cluster import free_address
from machine import needs_root, small_disk
from volumes import apply_fs_group, create_disk, write_secret
from waiting import LIMIT

pytestmark = pytest.mark.suite("faults")

USER, FS_GROUP, STRANGER = 1000, 2000, 3000
TOKEN = "0123456789abcdef"
NODE = f"""
import json, os, sys, tenure
user, settings = int(sys.argv[1]), json.loads(sys.argv[2])
tenure.Node().close()  # Imports everything while the interpreter's files are still readable.
os.setgroups([{FS_GROUP}]); os.setgid(user); os.setuid(user)
try:
    with tenure.Node(node_id="a", request_timeout={LIMIT}, **settings) as node:
        with node.lock("k") as grant:
            result = {{"token": grant.token, "unsafe_options": node.status()["unsafe_options"]}}
        drain = node.ops("/health/drain", "DELETE", {{"Authorization": "Bearer {TOKEN}"}})
        result["drain"] = drain.status
except tenure.Error as error:
    result = {{"error": str(error)}}
print(json.dumps(result))
"""


@pytest.fixture
def root():
    """Directory that every user can enter, but only root can write to."""
    needs_root("changing the user")
    with tempfile.TemporaryDirectory() as name:
        os.chmod(name, 0o755)
        yield Path(name)


@pytest.fixture
def run_node(program):
    def run(user=USER, **settings):
        result = program(NODE, str(user), json.dumps(settings, default=str))
        assert result.returncode == 0, result.stderr
        return json.loads(result.stdout)

    return run


def member_settings():
    address = free_address()
    return {"listen": address, "peers": f"a={address}"}


def secret_settings(root, mode, use_tls):
    """Mounts a Secret with the files that a member reads, and returns their settings."""
    files = {"ops_token_file": TOKEN.encode(), "acl_file": b"admin * admin\n"}
    if use_tls:
        issued = CertificateAuthority(root / "ca").member("a")
        files |= {name: Path(path).read_bytes() for name, path in issued.items()}
        files["tls_revoked"] = b""
    else:
        files["secret_file"] = TOKEN.encode()
    write_secret(root / "secret", files, mode, FS_GROUP)
    return {name: root / "secret" / name for name in files}


@pytest.mark.parametrize("subdirectory", ["", "data"])
@pytest.mark.parametrize(
    ("mode", "has_fs_group"),
    [(0o755, True), (0o777, False), (0o777, True), (0o1777, False)],
    ids=["disk with fsGroup", "emptyDir", "emptyDir with fsGroup", "emptyDir in memory"],
)
def test_member_restarts_on_a_volume(root, run_node, mode, has_fs_group, subdirectory):
    volume, settings, tokens = create_disk(root / "volume"), member_settings(), []
    volume.chmod(mode)
    for _ in range(2):
        if has_fs_group:
            apply_fs_group(volume, FS_GROUP)
        result = run_node(data_dir=volume / subdirectory, **settings)
        assert result.get("unsafe_options") == [], result
        tokens.append(result["token"])
    assert tokens[0] < tokens[1]


def test_root_accepts_a_world_writable_directory_only_as_a_mount_point(root, run_node):
    with small_disk(root / "mounted", 256):
        assert "error" not in run_node(0, data_dir=root / "mounted")
    create_disk(root / "plain").chmod(0o777)
    assert "chmod go-w" in run_node(0, data_dir=root / "plain")["error"]


@pytest.mark.parametrize("parent_mode", [0o755, 0o711])
def test_standalone_node_reports_that_it_cannot_detect_a_wipe(root, run_node, parent_mode):
    root.chmod(parent_mode)
    volume = create_disk(root / "volume")
    apply_fs_group(volume, FS_GROUP)
    (option,) = run_node(data_dir=volume)["unsafe_options"]
    assert option.startswith("data_dir_create=true")
    assert run_node(data_dir=volume, data_dir_create=False)["unsafe_options"] == []


@pytest.mark.parametrize(
    ("name", "owner", "group", "mode", "message"),
    [
        ("", USER, USER, 0o777, "other users have access"),
        ("", USER, STRANGER, 0o770, f"group {STRANGER} has access"),
        ("", STRANGER, FS_GROUP, 0o770, f"owned by user {STRANGER}"),
        ("identity", STRANGER, FS_GROUP, 0o660, f"owned by user {STRANGER}"),
        ("state.redb", USER, USER, 0o666, "other users have access"),
    ],
)
def test_data_that_another_user_can_modify_is_rejected(
    root, run_node, name, owner, group, mode, message
):
    volume = create_disk(root / "volume")
    volume.chmod(0o777)
    assert "error" not in run_node(data_dir=volume)
    os.chown(volume / name, owner, group)
    (volume / name).chmod(mode)
    assert f"{volume / name}: {message}" in run_node(data_dir=volume)["error"]


@pytest.mark.parametrize("use_tls", [True, False])
@pytest.mark.parametrize("mode", [0o400, 0o440, 0o640], ids=oct)
def test_member_reads_its_files_from_a_secret_volume(root, run_node, mode, use_tls):
    apply_fs_group(create_disk(root / "volume"), FS_GROUP)
    files = secret_settings(root, mode, use_tls)
    result = run_node(data_dir=root / "volume", **member_settings(), **files)
    assert result.get("drain") == 200, result


@pytest.mark.parametrize(
    ("setting", "mode"),
    [
        *((secret, 0o644) for secret in ("tls_key", "secret_file", "ops_token_file")),
        *((trusted, 0o666) for trusted in ("tls_ca", "tls_cert", "tls_revoked", "acl_file")),
    ],
)
def test_file_that_other_users_can_access_is_rejected(root, run_node, setting, mode):
    apply_fs_group(create_disk(root / "volume"), FS_GROUP)
    files = secret_settings(root, 0o440, use_tls=setting != "secret_file")
    files[setting].chmod(mode)
    result = run_node(data_dir=root / "volume", **member_settings(), **files)
    if setting == "ops_token_file":
        assert result["drain"] == 403
    else:
        assert f"cannot use {files[setting]}: other users have access" in result["error"]


@pytest.mark.parametrize("is_directory_fixed", [False, True])
def test_error_names_the_owner_of_a_directory_that_root_has_written(
    root, run_node, is_directory_fixed
):
    (parent := root / "state").mkdir()
    os.chown(parent, USER, USER)
    settings = {"data_dir": parent / "a", **member_settings()}
    assert "token" in run_node(user=0, **settings)
    if is_directory_fixed:
        os.chown(parent / "a", USER, USER)
    cause, remedy = run_node(**settings)["error"].split("; run ")
    assert "is owned by root" in cause
    subprocess.run(remedy.split()[:4], check=True)
    assert "token" in run_node(**settings)


@pytest.mark.parametrize("setting", ["tls_key", "secret_file"])
def test_error_names_the_owner_of_a_secret_that_root_has_written(root, run_node, setting):
    apply_fs_group(create_disk(root / "data"), FS_GROUP)
    files = secret_settings(root, 0o440, use_tls=setting == "tls_key")
    files[setting].chmod(0o600)
    settings = {"data_dir": root / "data/a", **member_settings(), **files}
    cause, remedy = run_node(**settings)["error"].split("; run ")
    assert f"{files[setting]} is owned by root" in cause
    subprocess.run(remedy.split()[:3], check=True)
    assert "token" in run_node(**settings)


def test_error_does_not_advise_taking_over_a_directory_that_was_given_as_a_secret(root, run_node):
    apply_fs_group(create_disk(root / "data"), FS_GROUP)
    (root / "private").mkdir(mode=0o700)
    result = run_node(data_dir=root / "data/a", secret_file=root / "private", **member_settings())
    assert f"cannot read {root / 'private'}" in result["error"]
    assert "chown" not in result["error"]
