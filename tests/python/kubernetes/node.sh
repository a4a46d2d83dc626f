#!/bin/bash
# Powers a node of cluster.sh on or off, or runs a command on it. NODE is node1, node2 or node3.
# Usage: node.sh on NODE | off NODE | run NODE COMMAND...
set -euo pipefail
# shellcheck source=tests/python/kubernetes/cluster/machine.sh
. "$(dirname "$0")/cluster/machine.sh"
node=$2
number=${node#node}
pid_file=$TEST_CLUSTER/data/$node.pid

create_network() {
  local other
  until ip link set eth0 up; do sleep 0.2; done
  ip address add "10.87.0.$number/24" dev eth0
  ip route add default via $control_address
  for other in 1 2 3; do [ $other = "$number" ] || add_routes eth0 $other; done
  ip link add cni0 type bridge
  # Otherwise the bridge would take the address of a pod, and change it when that pod ends.
  ip link set cni0 address "02:00:00:00:01:0$number" up
  ip address add "10.88.$number.1/24" dev cni0
  sysctl -qw net.ipv4.ip_forward=1 net.bridge.bridge-nf-call-iptables=1
  mkdir /run/cni
  sed "s/NUMBER/$number/" "$config/pods.conflist" >/run/cni/pods.conflist
}

case $1 in
  on)
    setsid unshare --net --mount --pid --uts --ipc --mount-proc --kill-child \
      "$0" boot "$node" </dev/null >>"$TEST_CLUSTER/log/$node.log" 2>&1 &
    until pgrep -P $! >"$pid_file"; do sleep 0.2; done
    ip link add "$node" type veth \
      peer name eth0 address "02:00:00:00:00:0$number" netns "$(<"$pid_file")"
    ip link set "$node" master lan0 up
    ;;
  off)
    # The cable goes first, so that no connection is closed in an orderly way.
    ip link delete "$node"
    kill -KILL "$(<"$pid_file")"
    ;;
  run) exec nsenter -t "$(<"$pid_file")" --net --mount --pid --uts "${@:3}" ;;
  boot)
    isolate "$node"
    create_network
    start containerd -c "$config/containerd.toml"
    until [ -S /run/containerd/containerd.sock ]; do sleep 0.2; done
    start kubelet --kubeconfig "$KUBECONFIG" --config "$config/kubelet.yaml" \
      --node-ip "10.87.0.$number"
    start_proxy "$node"
    wait
    ;;
esac
