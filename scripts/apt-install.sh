#!/bin/bash
# Installs Debian packages without enabling, starting, stopping or restarting any service.
# Usage: apt-install.sh PACKAGE...
#
# Tests start their own servers on private ports. Debian's policy-rc.d is not enough: it cannot keep
# a service from starting at the next boot, and the machine may have one that allows everything. So
# the packages' scripts get a PATH on which service-shim.sh replaces the tools that manage services.
set -euo pipefail
shims=$(mktemp -d)
trap 'rm -rf "$shims"' EXIT
for tool in deb-systemd-helper deb-systemd-invoke invoke-rc.d pg_createcluster update-rc.d; do
  ln -s "$(realpath "$(dirname "$0")/service-shim.sh")" "$shims/$tool"
done
dpkg-query --show --showformat '${db:Status-Status} ${Package}\n' >"$shims/packages-before"

export DEBIAN_FRONTEND=noninteractive
# Some packages call systemctl directly. With this variable, it leaves the running system alone.
export SYSTEMD_OFFLINE=1
# Otherwise needrestart, if it is installed, restarts the services that use an upgraded library.
export NEEDRESTART_SUSPEND=1
apt-get -qq -o DPkg::Lock::Timeout=300 -o "DPkg::Path=$shims:/usr/sbin:/usr/bin:/sbin:/bin" \
  install -y --no-install-recommends --no-remove "$@" >/dev/null
