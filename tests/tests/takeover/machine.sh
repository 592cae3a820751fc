# shellcheck shell=bash
# Sets up the old installations on the nodes of a lab, from upstream's programs in $UPSTREAM.
# $IMAGES has archives of images, and $LAB_CGROUP is the cgroup of the lab.

HERE=$(dirname "${BASH_SOURCE[0]}")
export PATH=$HERE/bin:$UPSTREAM:$PATH HOME=/var/home
ADDRESS=$(ip -4 -o address show eth0 | sed -E 's|.* inet ([^/]*).*|\1|')
CGROUP=$LAB_CGROUP/$HOSTNAME
export KUBECONFIG=/etc/kubernetes/admin.conf
[ ! -e /etc/rancher ] || KUBECONFIG=/etc/rancher/k3s/k3s.yaml

# Removes Kontiki from the node, and makes it a host on which upstream's kubelet can run.
empty_machine() {
  touch /run/hold
  mkdir -p /run/systemd/system $HOME /etc/kontiki
  kontiki reset --yes --delete-volumes --delete-snapshots --delete-recovery-file --kubelet-cgroup-root "$CGROUP" >/dev/null
  # As on most hosts, the old and the new directories are on one mount.
  umount /var/lib/kontiki
  mkdir /run/kontiki-lab/disk/lib
  mount --bind /run/kontiki-lab/disk/lib /var/lib
  # The kubelet sets these for the whole machine.
  for name in kernel/panic kernel/panic_on_oops kernel/keys/root_maxkeys kernel/keys/root_maxbytes \
    vm/overcommit_memory vm/panic_on_oom; do
    copy=$(mktemp -p /run) && cat /proc/sys/$name >"$copy" && mount --bind "$copy" /proc/sys/$name
  done
  mount --make-rshared /
  [ -e /sys/fs/cgroup/cgroup.procs ] || for dir in /sys/fs/cgroup/*/; do mkdir -p "$dir$CGROUP"; done
  sysctl -qw net.ipv4.ip_forward=1 net.bridge.bridge-nf-call-iptables=1
  # CoreDNS does not start without a resolver. No machine of the lab has this address.
  echo "nameserver 192.0.2.8" >/etc/resolv.conf
  # A lab has no default route for packets to Services.
  ip route add "$1" dev eth0
}

# A configuration of containerd with these directories of CNI configurations and plugins.
containerd_config() {
  cat <<TOML
version = 2
[plugins."io.containerd.grpc.v1.cri"]
  sandbox_image = "registry.k8s.io/pause:test"
  disable_apparmor = true
  restrict_oom_score_adj = true
[plugins."io.containerd.grpc.v1.cri".cni]
  conf_dir = "$1"
  bin_dir = "$2"
TOML
}

# A pod network of one bridge with this range.
bridge_config() {
  cat <<JSON
{"cniVersion": "1.0.0", "name": "pods", "plugins": [
  {"type": "bridge", "bridge": "cni0", "isDefaultGateway": true, "hairpinMode": true,
   "ipam": {"type": "host-local", "ranges": [[{"subnet": "$1"}]]}}]}
JSON
}

import_images() {
  until ctr --address "$1" version &>/dev/null; do sleep 0.1; done
  for archive in "${@:2}"; do ctr --address "$1" -n k8s.io images import "$IMAGES/$archive.tar" >/dev/null; done
}

# What the packages of containerd, the kubelet and kubeadm install, and a CNI plugin. $1 is the
# number of this node's pod range.
install_kubeadm() {
  empty_machine 10.96.0.0/12
  mkdir -p /etc/containerd /etc/cni/net.d /etc/systemd/system/kubelet.service.d
  containerd_config /etc/cni/net.d /opt/cni/bin >/etc/containerd/config.toml
  cp /usr/lib/cni/loopback /opt/cni/bin/
  bridge_config "10.244.$1.0/24" >/etc/cni/net.d/10-pods.conflist
  printf '[Service]\nExecStart=/usr/bin/containerd\n' >/etc/systemd/system/containerd.service
  printf '[Service]\nExecStart=%s/kubelet\n' "$UPSTREAM" >/etc/systemd/system/kubelet.service
  cat >/etc/systemd/system/kubelet.service.d/10-kubeadm.conf <<UNIT
[Service]
Environment="KUBELET_KUBECONFIG_ARGS=--bootstrap-kubeconfig=/etc/kubernetes/bootstrap-kubelet.conf --kubeconfig=/etc/kubernetes/kubelet.conf"
Environment="KUBELET_CONFIG_ARGS=--config=/var/lib/kubelet/config.yaml"
EnvironmentFile=-/var/lib/kubelet/kubeadm-flags.env
EnvironmentFile=-/etc/default/kubelet
ExecStart=
ExecStart=$UPSTREAM/kubelet \$KUBELET_KUBECONFIG_ARGS \$KUBELET_CONFIG_ARGS \$KUBELET_KUBEADM_ARGS \$KUBELET_EXTRA_ARGS
UNIT
  echo "KUBELET_EXTRA_ARGS=\"--cgroup-root=$CGROUP --node-ip=$ADDRESS\"" >/etc/default/kubelet
  systemctl start containerd
  import_images /run/containerd/containerd.sock "${@:2}"
}

route_pods() { ip route add "10.244.$1.0/24" via "$(getent hosts "$2" | cut -d' ' -f1)"; }

encryption_config() {
  echo "{\"apiVersion\": \"apiserver.config.k8s.io/v1\", \"kind\": \"EncryptionConfiguration\", \"resources\": [{\"resources\": [\"secrets\"],
    \"providers\": [{\"aescbc\": {\"keys\": [{\"name\": \"key\", \"secret\": \"$(head -c 32 /dev/urandom | base64)\"}]}}, {\"identity\": {}}]}]}"
}

# The etcd of conda-forge is older than the paths of kubeadm's probes.
patch_etcd() {
  mkdir -p /run/patches
  echo 'spec: {containers: [{name: etcd, livenessProbe: null, readinessProbe: null, startupProbe: null}]}' >/run/patches/etcd.yaml
}

init_kubeadm() {
  patch_etcd
  mkdir -p /etc/kubernetes/encryption
  encryption_config >/etc/kubernetes/encryption/config.yaml
  sed "s/ADDRESS/$ADDRESS/; s/KUBERNETES/$(kubeadm version -o short)/" "$HERE/kubeadm.yaml" >/run/kubeadm.yaml
  kubeadm init --config /run/kubeadm.yaml --ignore-preflight-errors all
  # The CoreDNS of conda-forge is older than these lines.
  kubectl -n kube-system get configmap coredns -o yaml | sed '/^ *disable /d' | kubectl replace -f -
}

# What all machines of a control plane share, as an archive.
shared_files() {
  tar -C / -c etc/kubernetes/{encryption,pki/{{,front-proxy-,etcd/}ca.{crt,key},sa.{key,pub}}}
}

join_control_plane() {
  patch_etcd
  "$@" --control-plane --apiserver-advertise-address "$ADDRESS" --patches /run/patches
  kubectl taint node "$HOSTNAME" node-role.kubernetes.io/control-plane-
}

# The files of k3s, with a script that runs upstream's programs and kine in its place.
install_k3s() {
  empty_machine 10.43.0.0/16
  local data=/var/lib/rancher/k3s
  mkdir -p $data/{data/current/bin,server/{cred,db,manifests,tls},agent/etc/{cni/net.d,containerd,flannel}} /etc/rancher/k3s
  ln -s /usr/bin/containerd /usr/lib/cni/* $data/data/current/bin/
  containerd_config $data/agent/etc/cni/net.d $data/data/current/bin >$data/agent/etc/containerd/config.toml
  bridge_config 10.42.0.0/24 >$data/agent/etc/cni/net.d/10-flannel.conflist
  echo '{"Network": "10.42.0.0/16", "Backend": {"Type": "vxlan"}}' >$data/agent/etc/flannel/net-conf.json
  encryption_config >$data/server/cred/encryption-config.json
  cp "$HERE/k3s-manifests.yaml" $data/server/manifests/own.yaml
  printf 'secrets-encryption: true\ndisable: [traefik]\nkubelet-arg:\n- cgroup-root=%s\n- max-pods=50\n' "$CGROUP" >/etc/rancher/k3s/config.yaml
  printf 'mirrors:\n  docker.io:\n    endpoint: ["https://mirror.example.com"]\n' >/etc/rancher/k3s/registries.yaml
  printf '[Service]\nEnvironment="KINE=%s"\nEnvironment="CGROUP=%s"\nExecStart=%s/k3s \\\n    server \\\n\t%s \\\n\n' \
    "$KINE" "$CGROUP" "$HERE/bin" "'--tls-san=k3s.example.com'" >/etc/systemd/system/k3s.service
  (cd $data/server/tls && k3s_keys)
  k3s_kubeconfig admin.crt admin.key | tee /etc/rancher/k3s/k3s.yaml >$data/server/cred/admin.kubeconfig
  k3s_kubeconfig ../../agent/client-kubelet.{crt,key} >$data/agent/kubelet.kubeconfig
  systemctl start k3s
  import_images /run/k3s/containerd/containerd.sock "$@"
}

# Two CAs with keys in SEC 1, and an RSA key in PKCS #1 for tokens, as k3s has them.
k3s_keys() {
  for ca in server client request-header; do
    openssl ecparam -name prime256v1 -genkey -noout -out $ca-ca.key
    openssl req -x509 -key $ca-ca.key -subj "/CN=k3s-$ca-ca@1" -days 3650 -out $ca-ca.crt
  done
  openssl genrsa -traditional -out service.key 2048
  issue() {
    openssl ecparam -name prime256v1 -genkey -noout -out "$2.key"
    openssl req -new -key "$2.key" -subj "$3" | openssl x509 -req -CA "$1-ca.crt" -CAkey "$1-ca.key" -days 365 -out "$2.crt" \
      -extfile <(printf 'extendedKeyUsage=%sAuth\n%s' "$1" "${4:+subjectAltName=$4}") 2>/dev/null
  }
  issue server serving-kube-apiserver /CN=kube-apiserver "DNS:kubernetes,DNS:localhost,IP:127.0.0.1,IP:10.43.0.1,IP:$ADDRESS"
  issue server ../../agent/serving-kubelet "/CN=$HOSTNAME" "DNS:$HOSTNAME,IP:$ADDRESS"
  issue client admin /O=system:masters/CN=system:admin
  issue client ../../agent/client-kubelet "/O=system:nodes/CN=system:node:$HOSTNAME"
}

k3s_kubeconfig() {
  local tls=/var/lib/rancher/k3s/server/tls
  echo "{apiVersion: v1, kind: Config, current-context: default, contexts: [{name: default, context: {cluster: default, user: default}}],
    clusters: [{name: default, cluster: {server: 'https://127.0.0.1:6443', certificate-authority: $tls/server-ca.crt}}],
    users: [{name: default, user: {client-certificate: $tls/$1, client-key: $tls/$2}}]}" | sed '1s/^/---\n/'
}

# The directory of the database, as local-path creates it.
create_volume() { mkdir -p -m 0777 /var/lib/storage/pvc-1_shop_data-db-0; }

install_shop() {
  sed "s/NODE/$1/" "$HERE/cluster.yaml" | kubectl apply -f -
  kubectl wait --for condition=Established crd/widgets.example.com
  helm install shop "$HERE/chart" --namespace shop --wait --timeout 4m
}

sql() { kubectl -n shop exec db-0 -- psql -Atc "$1"; }
