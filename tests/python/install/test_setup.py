"""Set-up installs Debian's servers without enabling or starting them, and leaves others alone."""

from __future__ import annotations

import contextlib
import os
import re
import shutil
from pathlib import Path

import pytest

from containers import Container
from native import BUILD_LIMIT, run
from netns import Network
from paths import ROOT

pytestmark = [pytest.mark.suite("slow"), pytest.mark.timeout(0)]

INSTALL = "/scripts/apt-install.sh"
APT = "apt-get -qq -y --no-install-recommends"
BOOT_LINKS = "find /etc/systemd/system /etc/rc?.d -type l ! -name 'K*' | sort"
SERVICES = "etcd redis-server postgresql"


@pytest.fixture(scope="module")
def cache(tmp_path_factory) -> Path:
    """Has current package lists, and ``apt.conf``, which makes apt use them."""
    if os.geteuid() != 0 or shutil.which("apt-get") is None:
        pytest.skip("set-up installs packages only as root, and with apt")
    folder = tmp_path_factory.mktemp("apt")
    (folder / "lists/partial").mkdir(parents=True)
    (folder / "apt.conf").write_text(f'Dir::State::Lists "{folder}/lists"; Dir::Cache "{folder}";')
    (folder / "archives").mkdir()
    run(["apt-get", "-c", folder / "apt.conf", "update"], BUILD_LIMIT)
    return folder


@pytest.fixture(scope="module")
def packages(cache) -> str:
    """Downloads the servers, because the machines cannot reach a mirror. Returns their names."""
    options = ["-c", cache / "apt.conf"]
    depends = run(["apt-cache", *options, "depends", "postgresql"], BUILD_LIMIT).stdout
    postgres = re.search(r"Depends: (postgresql-\d+)", depends)[1]
    names = ["etcd-server", "redis-server", "postgresql-common", postgres]
    run([*APT.split(), *options, "install", "--download-only", "--reinstall", *names], BUILD_LIMIT)
    return " ".join(names)


@pytest.fixture
def machine(cache, packages, tmp_path):
    """Has no etcd or Redis, and its policy lets packages start their services."""
    with contextlib.closing(Network("su")) as network:
        if not network.usable:
            pytest.skip(network.missing)
        assert shutil.which("systemd-nspawn"), "`make test-all PARTS=slow` installs systemd"
        binds = [f"--bind={cache}", f"--bind-ro={ROOT / 'scripts'}:/scripts"]
        with contextlib.closing(Container("setup", network, tmp_path, *binds)) as machine:
            prepare = f"""
                export DEBIAN_FRONTEND=noninteractive APT_CONFIG={cache}/apt.conf
                echo "127.0.0.1 localhost $(hostname)" >/etc/hosts
                printf '#!/bin/sh\nexit 0\n' >/usr/sbin/policy-rc.d
                chmod +x /usr/sbin/policy-rc.d
                {APT} purge etcd-server redis-server
            """
            shell(machine, prepare)
            yield machine


def shell(machine: Container, script: str) -> str:
    """Runs a script that may take as long as a build."""
    return machine.run(script, BUILD_LIMIT)


def states(machine: Container, question: str) -> set[str]:
    return set(shell(machine, f"systemctl {question} {SERVICES} || true").split())


def test_new_services_stay_off(machine, packages):
    shell(machine, f"{APT} purge {packages}")
    links = shell(machine, BOOT_LINKS)
    shell(machine, f"{INSTALL} {packages}")
    assert states(machine, "is-active") == {"inactive"}
    assert states(machine, "is-enabled") == {"disabled"}
    assert shell(machine, BOOT_LINKS) == links
    assert shell(machine, "pg_lsclusters --no-header") == ""

    # A later upgrade must not enable them either. It runs the same scripts as this command.
    shell(machine, f"{APT} install --reinstall {packages}")
    assert shell(machine, BOOT_LINKS) == links


def test_running_service_is_left_alone(machine):
    shell(machine, f"{APT} install redis-server; systemctl is-active redis-server")
    state = f"systemctl show --property MainPID,ActiveState redis-server; {BOOT_LINKS}"
    before = shell(machine, state)
    # This stands for the upgrade that a newer redis-sentinel would need.
    shell(machine, f"{INSTALL} --reinstall redis-server")
    assert shell(machine, state) == before


@pytest.mark.parametrize("has_own_unit", [False, True])
def test_removed_service_is_enabled_only_with_an_own_unit(machine, has_own_unit):
    shell(machine, f"{APT} install etcd-server; cp /lib/systemd/system/etcd.service /")
    shell(machine, "dpkg --remove etcd-server")
    if has_own_unit:
        shell(machine, "mv /etcd.service /etc/systemd/system; systemctl reenable etcd")
    shell(machine, f"{INSTALL} etcd-server")
    state = shell(machine, "systemctl is-enabled etcd || true").strip()
    assert state == ("enabled" if has_own_unit else "disabled")
