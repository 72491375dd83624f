#!/usr/bin/env bash
# Runs a command against a Kubernetes cluster of one worker that lasts as long as the command: etcd, the control plane, a kubelet on
# containerd, kube-proxy and CoreDNS. Needs root and a Docker engine, and no registry.
#
# usage: kubernetes-local.sh IMAGE[,IMAGE...] COMMAND...      the images are copied from Docker
#
# Both run under isolated.sh, so they have no route out and leave nothing behind. The command finds helm and
# kubectl on its PATH, resolves the cluster's names and reaches its pods. WORKER_IP is the worker's address, and ZONE its zone.
# With IPV6=1 the worker, the pods and the Services have only IPv6 addresses. WORKER is WORKER_IP as it is written before a port.
set -euo pipefail
# shellcheck source-path=SCRIPTDIR
source "$(dirname "${BASH_SOURCE[0]}")/lib.sh"

if [[ ${IPV6-} ]]; then
  WORKER_IP=fd74::1 WORKER='[fd74::1]' NETWORK=fd74::/32 PODS=fd74:0:1::/64 SERVICES=fd74:0:2::/112
else
  WORKER_IP=10.74.0.1 WORKER=10.74.0.1 NETWORK=10.74.0.0/16 PODS=10.74.1.0/24 SERVICES=10.74.2.0/24
fi
export PATH=$CACHE/k8s/bin:$PATH WORKER_IP WORKER ZONE=zone-a
PAUSE=localhost/pause:local
VOLUMES=13

main() {
  (($# >= 2)) || die "usage: kubernetes-local.sh IMAGE[,IMAGE...] COMMAND..."
  install_tools
  state=$(mktemp -d)
  trap 'rm -rf --one-file-system "$state"' EXIT
  export_images "$1"
  "$ROOT/cluster-tests/scripts/isolated.sh" "$0" "$state" "${@:2}"
}

install_tools() {
  { have nft && have catatonit && have openssl && [[ -x /usr/lib/cni/ptp ]]; } ||
    install_packages nftables catatonit openssl containernetworking-plugins
  have containerd || install_packages containerd
  # Later versions of Kubernetes drop cgroup v1 and Debian 12's containerd.
  [[ -x $CACHE/k8s/bin/coredns ]] ||
    quietly micromamba create -y -p "$CACHE/k8s" -c conda-forge kubernetes-{server,node,client}=1.34 kubernetes-helm etcd coredns
}

export_images() {
  local images
  IFS=, read -ra images <<<"$1"
  tar -C /usr/bin -c catatonit | docker import --change 'ENTRYPOINT ["/catatonit", "-P"]' - "$PAUSE" >/dev/null
  docker save -o "$state/images.tar" "$PAUSE" "${images[@]}"
  docker rmi "$PAUSE" >/dev/null
}

inside() {
  state=$1
  export KUBECONFIG=$state/kubeconfig KUBECACHEDIR=$state/cache HELM_CACHE_HOME=$state/cache
  unset {http,https,all}_proxy {HTTP,HTTPS,ALL}_PROXY
  prepare
  start_control_plane
  start_worker
  add_volumes
  "${@:2}"
}

# The kubelet has fixed directories, and insists on some kernel settings. The machine's stay as they are.
prepare() {
  local directory setting
  hostname worker
  for directory in /run /var/lib /var/log; do mount -t tmpfs tmpfs "$directory"; done
  for setting in vm/overcommit_memory=1 vm/panic_on_oom=0 kernel/panic=10 kernel/panic_on_oops=1 \
    kernel/keys/root_maxkeys=1000000 kernel/keys/root_maxbytes=25000000; do
    replace "/proc/sys/${setting%=*}" "${setting#*=}"
  done
  # The file may be a link into /run.
  [[ -e /etc/resolv.conf ]] || install -D /dev/null "$(realpath -m /etc/resolv.conf)"
  replace /etc/resolv.conf "nameserver $WORKER_IP"
  # Containers' mounts propagate within this namespace, which is already cut off from the machine's.
  mount --make-rshared /
  ip link add worker type bridge
  ip address add "$WORKER_IP" dev worker ${IPV6:+nodad}
  ip link set worker up
  ip route add "$SERVICES" dev worker
}

# replace FILE TEXT, in this mount namespace.
replace() {
  local copy
  copy=$(mktemp -p "$state")
  echo "$2" >"$copy"
  mount --bind "$copy" "$1"
}

start() { "$@" >"$state/$1.log" 2>&1 </dev/null & }

# await PROGRAM COMMAND...: waits for the command to succeed, or fails with the end of the program's log.
await() { until_true 180 "${@:2}" || { tail -n 30 "$state/$1.log" >&2; die "$1 is not ready"; }; }

start_control_plane() {
  local token common=(--kubeconfig "$KUBECONFIG" --leader-elect=false --secure-port 0)
  token=$(openssl rand -hex 16)
  echo "$token,admin,admin,system:masters" >"$state/tokens"
  quietly openssl genrsa -out "$state/accounts.key" 2048
  start etcd --data-dir /run/etcd
  # The feature copies a worker's zone to its pods, and is on by default from Kubernetes 1.35.
  start kube-apiserver --etcd-servers http://127.0.0.1:2379 --cert-dir "$state" --advertise-address "$WORKER_IP" \
    --service-cluster-ip-range "$SERVICES" --token-auth-file "$state/tokens" --authorization-mode RBAC \
    --service-account-{,signing-}key-file="$state/accounts.key" --service-account-issuer https://kubernetes.default.svc \
    --kubelet-preferred-address-types InternalIP --feature-gates PodTopologyLabelsAdmission=true
  await kube-apiserver test -s "$state/apiserver.crt"
  quietly kubectl config set-cluster local --server "https://$WORKER:6443" --certificate-authority "$state/apiserver.crt"
  quietly kubectl config set-credentials admin --token "$token"
  quietly kubectl config set-context local --cluster local --user admin
  quietly kubectl config use-context local
  await kube-apiserver kubectl get --raw /readyz
  start kube-controller-manager "${common[@]}" --flex-volume-plugin-dir /run/flex
  start kube-scheduler "${common[@]}"
}

start_worker() {
  mkdir /run/cni
  cat >/run/cni/pods.conflist <<END
{"cniVersion": "1.0.0", "name": "pods", "plugins": [
  {"type": "ptp", "ipam": {"type": "host-local", "subnet": "$PODS", "routes": [{"dst": "$NETWORK"}]}}]}
END
  cat >"$state/containerd.toml" <<END
version = 2
root = "$state/containerd"
disabled_plugins = ["io.containerd.internal.v1.opt"]
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "$PAUSE"
restrict_oom_score_adj = true
disable_apparmor = true
cni = { bin_dir = "/usr/lib/cni", conf_dir = "/run/cni" }
END
  cat >"$state/kubelet.yml" <<END
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
authentication: {anonymous: {enabled: true}, webhook: {enabled: false}}
authorization: {mode: AlwaysAllow}
clusterDNS: ["$WORKER_IP"]
clusterDomain: cluster.local
resolvConf: ""
volumePluginDir: /run/flex
failSwapOn: false
oomScoreAdj: $(</proc/self/oom_score_adj)
# The disk is shared, and a deleted image could not be pulled again.
evictionHard: {memory.available: 100Mi}
imageGCHighThresholdPercent: 100
END
  cat >"$state/Corefile" <<END
. {
  bind $WORKER_IP
  kubernetes cluster.local {
    kubeconfig $KUBECONFIG local
  }
}
END
  start containerd --config "$state/containerd.toml"
  await containerd ctr version
  quietly ctr --namespace k8s.io images import "$state/images.tar"
  rm "$state/images.tar"
  start kubelet --kubeconfig "$KUBECONFIG" --config "$state/kubelet.yml" --root-dir "$state/kubelet" --node-ip "$WORKER_IP" \
    --node-labels "topology.kubernetes.io/zone=$ZONE"
  start kube-proxy --kubeconfig "$KUBECONFIG" --proxy-mode nftables --conntrack-max-per-core 0 --oom-score-adj "$(</proc/self/oom_score_adj)"
  start coredns -conf "$state/Corefile"
  await kubelet kubectl wait --for condition=Ready node/worker --timeout 0
  await coredns getent hosts kubernetes.default.svc.cluster.local
}

add_volumes() {
  local n
  for n in $(seq "$VOLUMES"); do
    mkdir "$state/volume-$n"
    quietly kubectl create -f <(
      cat <<END
apiVersion: v1
kind: PersistentVolume
metadata: {name: volume-$n}
spec:
  capacity: {storage: 1Ti}
  accessModes: [ReadWriteOnce]
  local: {path: $state/volume-$n}
  nodeAffinity: {required: {nodeSelectorTerms: [matchExpressions: [{key: kubernetes.io/hostname, operator: Exists}]]}}
END
    )
  done
}

if [[ ${ISOLATED-} ]]; then inside "$@"; else main "$@"; fi
