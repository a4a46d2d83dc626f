# shellcheck shell=bash
# What the control plane and the nodes have in common. Node N has the address 10.87.0.N, and its
# pods are in 10.88.N.0/24.
# shellcheck disable=SC2034 # The scripts that load this file use the variables.
config=$(realpath "$(dirname "${BASH_SOURCE[0]}")")
control_address=10.87.0.254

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

# Makes new namespaces a machine. Usage: isolate NAME
isolate() {
  hostname "$1"
  ip link set lo up
  # unshare has already cut these mounts off from the host.
  mount --make-rshared /
  mount -t tmpfs none /run
  umount -l /sys
  mount -t sysfs -o ro none /sys
  mount -t cgroup2 none /sys/fs/cgroup
  mkdir -p "$TEST_CLUSTER"/{data,log}/"$1"
  mount --bind "$TEST_CLUSTER/data/$1" /var/lib
  mount --bind "$TEST_CLUSTER/log/$1" /var/log
  isolate_sysctls
}

# The neighbors are permanent, so a node that is off swallows packets, as in a cloud.
# Usage: add_routes DEVICE NODE_NUMBER...
add_routes() {
  local number
  for number in "${@:2}"; do
    ip route add "10.88.$number.0/24" via "10.87.0.$number"
    ip neighbor replace "10.87.0.$number" lladdr "02:00:00:00:00:0$number" dev "$1" nud permanent
  done
}

start() { "$@" >>"/var/log/$1.log" 2>&1 & }

# Usage: start_proxy NODE
start_proxy() {
  start kube-proxy --kubeconfig "$KUBECONFIG" --oom-score-adj 0 --conntrack-max-per-core 0 \
    --conntrack-tcp-timeout-established 0 --conntrack-tcp-timeout-close-wait 0 \
    --hostname-override "$1"
}
