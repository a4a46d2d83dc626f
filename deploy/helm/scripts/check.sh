# shellcheck shell=bash
# The readiness probe of the admin pod. It shows the faults that concern the whole release. Making
# the servers unready instead would take them out of their Service, although they can serve.
set -euo pipefail

fail() {
  echo "$*"
  exit 1
}

tenure group status "$GROUP" --json | jq -e .primary >/dev/null ||
  fail "the members know no primary of $GROUP"
curl -fsS --max-time 2 -o /dev/null "http://$RELEASE-primary:7080/health/primary/$GROUP" ||
  fail "the Service $RELEASE-primary does not lead to the primary; see the log of the" \
    "container \`label\` in the primary's pod"
