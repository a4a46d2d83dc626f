# shellcheck shell=bash
# Requests to the Kubernetes API. The chart puts this file in front of the scripts that need it.

# Sets $status and $body. Usage: api METHOD GROUP RESOURCE [CURL_OPTION ...]
api() {
  local account=/var/run/secrets/kubernetes.io/serviceaccount
  body=$(curl -sS --max-time 5 -X "$1" -w '%{http_code}' --cacert $account/ca.crt \
    -H @<(echo "Authorization: Bearer $(<$account/token)") "${@:4}" \
    "https://$KUBERNETES_SERVICE_HOST:$KUBERNETES_SERVICE_PORT/$2/namespaces/$NAMESPACE/$3") || true
  status=${body: -3}
  body=${body%"$status"}
}

# Merges the JSON on standard input into an object. Usage: merge RESOURCE
merge() {
  api PATCH api/v1 "$1" -H 'Content-Type: application/merge-patch+json' --data-binary @-
}
