#!/bin/bash
# Runs a command inside a new Kubernetes cluster of three nodes, which ends with the command.
# Usage: cluster.sh COMMAND... (as root)
#
# The command runs beside the control plane, which is not a node. The cluster has its own network,
# mount, PID, UTS, IPC and cgroup namespaces, and the sysctls that they do not cover are read-only.
# It uses no cgroup controller, so resource limits have no effect. Its logs stay in
# target/kubernetes. node.sh controls the nodes.
set -euo pipefail
target=$(realpath -m "${CARGO_TARGET_DIR:-target}")
state=$target/kubernetes
pki=/etc/kubernetes/pki
here=$(realpath "$(dirname "$0")")
export PATH=$target/tools/kubernetes/bin:$here:$PATH:/usr/sbin:/sbin
# shellcheck source=tests/python/kubernetes/cluster/machine.sh
. "$here/cluster/machine.sh"

overlay_system() {
  local directory
  for directory in /etc /opt /usr/libexec; do
    local layer=$state/data/overlay$directory
    mkdir -p "$layer"/{upper,work}
    mount -t overlay none $directory \
      -o "lowerdir=$directory,upperdir=$layer/upper,workdir=$layer/work"
  done
  rm -rf /etc/cni /etc/kubernetes /etc/resolv.conf
  echo "nameserver $control_address" >/etc/resolv.conf
}

create_network() {
  ip link add lan0 type bridge
  # Otherwise the bridge would take the address of a node, and change it when that node ends.
  ip link set lan0 address 02:00:00:00:00:fe up
  ip address add $control_address/24 dev lan0
  ip route add default dev lan0
  sysctl -qw net.bridge.bridge-nf-call-iptables=0
  add_routes lan0 1 2 3
}

wait_for() {
  for _ in $(seq 300); do
    if "$@" >/var/log/wait.log 2>&1; then return; fi
    sleep 1
  done
  echo "cluster.sh: timed out waiting for '$*'; see $state/log" >&2
  exit 1
}

start_kubernetes() {
  local options=(--apiserver-advertise-address "$control_address")
  options+=(--kubernetes-version "$(kubeadm version -o short)")
  kubeadm init phase certs all "${options[@]}" >/var/log/kubeadm.log
  kubeadm init phase kubeconfig super-admin "${options[@]}" >>/var/log/kubeadm.log
  start etcd --data-dir /run/etcd
  start kube-apiserver --etcd-servers http://127.0.0.1:2379 \
    --advertise-address $control_address \
    --service-cluster-ip-range 10.96.0.0/16 --authorization-mode RBAC --client-ca-file $pki/ca.crt \
    --tls-cert-file $pki/apiserver.crt --tls-private-key-file $pki/apiserver.key \
    --service-account-key-file $pki/sa.pub --service-account-signing-key-file $pki/sa.key \
    --service-account-issuer https://kubernetes.default.svc \
    --kubelet-client-certificate $pki/apiserver-kubelet-client.crt \
    --kubelet-client-key $pki/apiserver-kubelet-client.key \
    --kubelet-preferred-address-types InternalIP
  wait_for kubectl get --raw /readyz
  options=(--kubeconfig "$KUBECONFIG" --leader-elect=false --secure-port 0)
  start kube-controller-manager "${options[@]}" --root-ca-file $pki/ca.crt
  start kube-scheduler "${options[@]}"
  start coredns -conf "$config/Corefile"
  for node in node{1,2,3}; do node.sh on "$node"; done
  wait_for kubectl wait --for=condition=Ready node/node{1,2,3}
  # This lets the command reach Services. The proxy needs the name of some node.
  start_proxy node1
}

# Unlike host paths, local volumes honor fsGroup. Like network disks, these are visible on every
# node. None is used twice.
create_volumes() {
  local number
  for number in $(seq 200); do
    mkdir -p "data/volumes/$number"
    sed "s/NUMBER/$number/; s|DIRECTORY|$state/data/volumes|" "$config/volume.yaml"
  done | kubectl create -f - >/dev/null
}

clean_up() {
  find "$cgroup" -depth -type d -delete
  rm -rf --one-file-system "$state/data"
}

if [ "$1" != --inside ]; then
  rm -rf --one-file-system "$state"
  mkdir -p "$state"
  cgroup=$(mktemp -d "$(findmnt -nft cgroup2 -o TARGET)/tenure-XXXXXX")
  trap clean_up EXIT
  (
    echo $BASHPID >"$cgroup/cgroup.procs"
    exec unshare --net --mount --pid --uts --ipc --cgroup --mount-proc --kill-child \
      "$0" --inside "$@"
  )
  exit
fi

[ $$ = 1 ]
unset "${!http@}" "${!HTTP@}" "${!HELM@}"
export KUBECONFIG=/etc/kubernetes/super-admin.conf KUBECACHEDIR=/run/kubectl KUBERC=off
export HELM_CACHE_HOME=/run/helm HELM_CONFIG_HOME=/run/helm HELM_DATA_HOME=/run/helm
export TEST_CLUSTER=$state
echo "kubernetes: starting a cluster"
(
  cd "$state"
  isolate control
  overlay_system
  create_network
  start_kubernetes
  create_volumes
)
# Process 1 must remain, and collect the orphans.
"${@:2}" &
wait $!
