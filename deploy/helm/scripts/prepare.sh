# shellcheck shell=bash disable=SC2154 # See api.sh.
# Runs before Helm changes anything: completes the Secrets, and lets surplus servers leave their
# group. Helm's own functions cannot issue certificates with a URI.
set -euo pipefail
shopt -s nullglob
umask 077
cd /tmp

fail() {
  echo "$*" | tee /dev/termination-log >&2
  exit 1
}

# Returns false if the object does not exist. Usage: get GROUP RESOURCE
get() {
  api GET "$1" "$2"
  [[ $status =~ 200|404 ]] || fail "cannot read $2: $body"
  [ "$status" = 200 ]
}

# Returns true if the object that `get` has read meets a condition of jq.
has() { jq -e "$1" <<<"$body" >/dev/null; }

is_supplied() { [[ " $EXISTING_SECRETS " = *" $1 "* ]]; }

# Copies a Secret into the directory of that name.
load() {
  local key value
  mkdir -p "$1"
  get api/v1 "secrets/$1" || return 0
  jq -r '.data // {} | to_entries[] | "\(.key) \(.value)"' <<<"$body" |
    while read -r key value; do base64 -d <<<"$value" >"$1/$key"; done
}

# Helm does not own the Secret, so it survives an uninstall. It lacks the chart's usual labels, by
# which Argo CD would prune it.
save() {
  local file data=
  ! is_supplied "$1" || return 0
  for file in "$1"/*; do data+="\"${file##*/}\": \"$(base64 -w0 "$file")\","; done
  # Unlike POST, this request names the Secret, so RBAC can limit it to that name.
  api PATCH api/v1 "secrets/$1?fieldManager=tenure&force=true" --data-binary @- \
    -H 'Content-Type: application/apply-patch+yaml' <<END
{"apiVersion": "v1", "kind": "Secret", "data": {${data%,}},
 "metadata": {"name": "$1", "labels": {"tenure/release": "$RELEASE"}}}
END
  [[ $status = 2* ]] || fail "cannot save the Secret $1: $body"
}

# Returns true if the key must be generated. Usage: lacks SECRET KEY
lacks() {
  [ ! -s "$1/$2" ] || return 1
  ! is_supplied "$1" || fail "cannot use the Secret $1: it does not exist, or lacks $2"
}

# Usage: is_due SECRET NAME
is_due() {
  if is_supplied "$1" || [ ! -s "$CA_SECRET/ca.key" ]; then return 1; fi
  install -D "$1/$2.pem" .check/node.pem
  ! tenure cert check --dir .check --within "$RENEW_BEFORE_DAYS" >/dev/null
}

create_ca() {
  if [ -e "$MEMBER_SECRET/ca.pem" ]; then
    fail "cannot issue a certificate: the members have a CA, but the Secret $CA_SECRET lacks its" \
      "key; restore that Secret, or supply all certificates"
  fi
  cp .new/ca.{pem,key} "$CA_SECRET"
  save "$CA_SECRET"
}

# Returns true unless an earlier install has left the members' certificates or volume.
is_first_install() {
  local created
  load "$MEMBER_SECRET"
  lacks "$MEMBER_SECRET" ca.pem || is_supplied "$MEMBER_SECRET" || return 1
  get api/v1 "persistentvolumeclaims/data-$RELEASE-member-0" || return 0
  # Without Helm, the new StatefulSet may already have claimed the volume.
  created=$(jq .metadata.creationTimestamp <<<"$body")
  get apis/apps/v1 "statefulsets/$RELEASE-member" &&
    has ".metadata.generation == 1 and .metadata.creationTimestamp <= $created" &&
    has 'any(.spec.template.spec.containers[].env[]; .name == "TENURE_ACL_FILE")'
}

# Decides once whether the members have an ACL file. A cluster that ran without one keeps running
# so, because its clients may need any permission. One that has lost this Secret gets no file
# either: its members use the ACL that they have recorded, which may be stricter than the default.
create_acl() {
  ! get api/v1 "secrets/$ACL_SECRET" || return 0
  mkdir "$ACL_SECRET"
  touch "$ACL_SECRET"/{acl-file,default.acl}
  if is_first_install; then
    cp .new/default.acl "$ACL_SECRET"
    printf /etc/tenure/default.acl >"$ACL_SECRET/acl-file"
  fi
  save "$ACL_SECRET"
}

# Usage: issue_certificates SECRET NAME...
issue_certificates() {
  local name options=(--dir .new)
  [ "$1" = "$MEMBER_SECRET" ] || options+=(--client)
  load "$1"
  for name in "${@:2}"; do
    if lacks "$1" ca.pem || lacks "$1" "$name.pem" || lacks "$1" "$name.key" || is_due "$1" "$name"
    then
      if lacks "$CA_SECRET" ca.key; then create_ca; fi
      [ -e "$MEMBER_SECRET/ca.pem" ] || cp "$CA_SECRET/ca.pem" "$MEMBER_SECRET"
      [[ $(<"$MEMBER_SECRET/ca.pem") = *"$(<"$CA_SECRET/ca.pem")"* ]] ||
        fail "cannot issue a certificate: the members do not trust the CA of $CA_SECRET"
      [ -e "$1/ca.pem" ] || cp "$MEMBER_SECRET/ca.pem" "$1"
      cp "$CA_SECRET"/ca.{pem,key} .new
      tenure cert issue "${options[@]}" "$name"
      cp ".new/$name".{pem,key} "$1"
    fi
  done
  save "$1"
}

# Returns true if the StatefulSet has more pods than that. Usage: shrinks COMPONENT PODS
shrinks() {
  get apis/apps/v1 "statefulsets/$RELEASE-$1" && has ".spec.replicas > $2"
}

# Without Helm, the StatefulSet is created at the same time as this Job.
is_serving=false
if get apis/apps/v1 "statefulsets/$RELEASE-redis"; then
  if has '.status.readyReplicas > 0'; then is_serving=true; fi
  [ "$SERVERS" != 0 ] ||
    fail "cannot upgrade without redis.image: pass it, or delete the StatefulSet $RELEASE-redis"
  has '.metadata.annotations["tenure/group"] == env.GROUP' ||
    fail "cannot change redis.group to $GROUP: the servers have the data of another group"
fi

# Certificates are issued in this directory. Its CA and ACL are kept only if the release needs them.
tenure cert init --dir .new >/dev/null
create_acl
load "$CA_SECRET"
load "$PASSWORD_SECRET"
for key in redis-password replication-password metrics-token; do
  if lacks "$PASSWORD_SECRET" $key; then
    ! $is_serving || fail "cannot replace $key while it is in use: restore $PASSWORD_SECRET"
    head -c 20 /dev/urandom | base32 -w0 >"$PASSWORD_SECRET/$key"
  fi
done
while read -r -a words; do issue_certificates "${words[@]}"; done <<<"$CERTIFICATES"
save "$PASSWORD_SECRET"

export TENURE_CONNECT=$RELEASE-cluster:7001 TENURE_NODE_ID=admin TENURE_TLS_CA=$ADMIN_SECRET/ca.pem
export TENURE_TLS_CERT=$ADMIN_SECRET/admin.pem TENURE_TLS_KEY=$ADMIN_SECRET/admin.key
if shrinks member "$MEMBERS"; then
  listed=$(tenure member list --json) || fail "cannot lower members.replicas: a member is down"
  for member in $(jq -r .name <<<"$listed"); do
    [ "${member##*-}" -lt "$MEMBERS" ] ||
      fail "cannot lower members.replicas: first run \`tenure member remove $member\`"
  done
fi
if $is_serving && read_replicas && [ -z "$replicas" ]; then
  fail "cannot upgrade: the members do not know the group $GROUP, so a restart of a server would" \
    "stop writes; see \"If the members have lost their volumes\" in the guide"
fi
if shrinks redis "$SERVERS"; then shrink_group; fi
