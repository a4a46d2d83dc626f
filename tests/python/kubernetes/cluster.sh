#!/bin/bash
# Runs a command inside a new Kubernetes cluster of one node, which ends with the command.
# Usage: cluster.sh COMMAND... (as root)
#
# The cluster has its own network, mount, PID, UTS, IPC and cgroup namespaces, and the sysctls that
# they do not cover are read-only. It uses no cgroup controller, so resource limits have no effect.
# Its logs stay in target/kubernetes.
set -euo pipefail
target=$(realpath -m "${CARGO_TARGET_DIR:-target}")
state=$target/kubernetes
address=10.88.0.1
pki=/etc/kubernetes/pki
export PATH=$target/tools/kubernetes/bin:$PATH:/usr/sbin:/sbin

isolate_files() {
  local directory
  # unshare has already cut these mounts off from the host.
  mount --make-rshared /
  mount -t tmpfs none /run
  umount -l /sys
  mount -t sysfs -o ro none /sys
  mount -t cgroup2 none /sys/fs/cgroup
  for directory in /etc /opt /usr/libexec; do
    local layer=$state/data/overlay$directory
    mkdir -p "$layer"/{upper,work}
    mount -t overlay none $directory \
      -o "lowerdir=$directory,upperdir=$layer/upper,workdir=$layer/work"
  done
  mkdir -p data/lib log
  mount --bind data/lib /var/lib
  mount --bind log /var/log
}

isolate_sysctls() {
  local setting file
  mount --make-private /proc
  mount --bind /proc/sys /proc/sys
  mount --bind /proc/sys/net /proc/sys/net
  mount -o remount,bind,ro /proc/sys
  # The kubelet refuses to start unless it reads these values.
  for setting in vm/{overcommit_memory=1,panic_on_oom=0} kernel/{panic=10,panic_on_oops=1} \
    kernel/keys/root_{maxkeys=1000000,maxbytes=25000000}; do
    file=$(mktemp -p /run)
    echo "${setting#*=}" >"$file"
    mount --bind "$file" "/proc/sys/${setting%=*}"
  done
}

create_network() {
  hostname node
  ip link set lo up
  ip link add cni0 type bridge
  # Otherwise the bridge would take the address of a pod, and change it when that pod ends.
  ip link set cni0 address 02:00:00:00:00:01 up
  ip address add $address/16 dev cni0
  ip route add default dev cni0
  sysctl -qw net.ipv4.ip_forward=1 net.bridge.bridge-nf-call-iptables=1
  rm -f /etc/resolv.conf
  echo "nameserver $address" >/etc/resolv.conf
  rm -rf /etc/cni /etc/kubernetes
  install -D "$config/pods.conflist" /etc/cni/net.d/pods.conflist
}

start() { "$@" >"log/$1.log" 2>&1 & }

wait_for() {
  for _ in $(seq 300); do
    if "$@" >log/wait.log 2>&1; then return; fi
    sleep 1
  done
  echo "cluster.sh: timed out waiting for '$*'; see $state/log" >&2
  exit 1
}

start_kubernetes() {
  local options=(--apiserver-advertise-address "$address")
  options+=(--kubernetes-version "$(kubeadm version -o short)")
  kubeadm init phase certs all "${options[@]}" >log/kubeadm.log
  kubeadm init phase kubeconfig super-admin "${options[@]}" >>log/kubeadm.log
  start containerd -c "$config/containerd.toml"
  start etcd --data-dir /run/etcd
  start kube-apiserver --etcd-servers http://127.0.0.1:2379 --advertise-address $address \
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
  start kubelet --kubeconfig "$KUBECONFIG" --config "$config/kubelet.yaml" --node-ip $address
  start kube-proxy --kubeconfig "$KUBECONFIG" --oom-score-adj 0 --conntrack-max-per-core 0 \
    --conntrack-tcp-timeout-established 0 --conntrack-tcp-timeout-close-wait 0
  start coredns -conf "$config/Corefile"
  wait_for kubectl wait --for=condition=Ready node/node
}

# Unlike host paths, local volumes honor fsGroup. None is used twice.
create_volumes() {
  local number
  for number in $(seq 200); do
    mkdir -p "/var/lib/volumes/$number"
    sed "s/NUMBER/$number/" "$config/volume.yaml"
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
config=$(realpath "$(dirname "$0")/cluster")
unset "${!http@}" "${!HTTP@}" "${!HELM@}"
export KUBECONFIG=/etc/kubernetes/super-admin.conf KUBECACHEDIR=/run/kubectl KUBERC=off
export HELM_CACHE_HOME=/run/helm HELM_CONFIG_HOME=/run/helm HELM_DATA_HOME=/run/helm
export TEST_CLUSTER=$state
echo "kubernetes: starting a cluster"
(
  cd "$state"
  isolate_files
  isolate_sysctls
  create_network
  start_kubernetes
  create_volumes
)
# Process 1 must remain, and collect the orphans.
"${@:2}" &
wait $!
