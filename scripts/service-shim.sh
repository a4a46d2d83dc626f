#!/bin/bash
# Runs in place of the tools with which a Debian package sets up its services, under the name of
# each tool. See apt-install.sh.
set -euo pipefail
tool=$(basename "$0")
shims=$(dirname "$0")
PATH=${PATH#"$shims":}

case $tool in
  deb-systemd-invoke | invoke-rc.d) exit 0 ;;
  # If the machine already runs another version of PostgreSQL, its service would also start the
  # new version's cluster at the next boot.
  pg_createcluster) exit 0 ;;
esac

# apt may have to upgrade a dependency. An upgrade keeps what the administrator has enabled.
if grep -qxF "installed ${DPKG_MAINTSCRIPT_PACKAGE-}" "$shims/packages-before"; then
  exec "$tool" "$@"
fi

# A package that was removed but not purged has left its links behind, so these are removed first.
# The service is then recorded as disabled, because the next upgrade would otherwise enable it.
case "$tool $*" in
  "update-rc.d "*" defaults"*)
    update-rc.d -f "$1" remove
    update-rc.d "$1" defaults-disabled
    ;;
  deb-systemd-helper*" enable "*)
    # A unit in /etc is the administrator's own, and so are the links to it.
    [ -f "/etc/systemd/system/${*: -1}" ] || deb-systemd-helper "${@/#enable/disable}"
    deb-systemd-helper "${@/#enable/update-state}"
    ;;
  *) exec "$tool" "$@" ;;
esac
