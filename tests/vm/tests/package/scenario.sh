#!/usr/bin/env bash
# Runs as root in a minimal Debian system, with a release and the sample in /mnt. The argument names one of the
# two functions at the end.
set -euo pipefail

# eventually COMMAND...
eventually() {
  local deadline=$((SECONDS + 300))
  until "$@"; do
    [ $SECONDS -lt $deadline ] || { echo "timed out: $*" && return 1; }
    sleep 1
  done
  echo "after $SECONDS s: $*"
}

# serves ADDRESS PORT
serves() {
  # shellcheck disable=SC2016 # The inner shell expands it.
  timeout 5 bash -c 'exec 3<>"/dev/tcp/$0/$1" && printf "GET / HTTP/1.0\r\n\r\n" >&3 && grep -q " 200 " <&3' "$1" "$2" 2>/dev/null
}

# has PATH PATTERN
has() {
  grep -q "$2" <<<"$(kontiki get --raw "$1")"
}

end() {
  [ $? -eq 0 ] || tail -n 15 /var/log/kontiki.log /var/lib/kontiki/containerd.log || true
  kontiki down >/dev/null
}

# start OPTION...
start() {
  kontiki up --foreground "$@" >>/var/log/kontiki.log 2>&1 &
  node=$!
  eventually kontiki status --quiet --wait 5
}

serve_sample() {
  kontiki image import /mnt/web.tar
  kontiki apply -f /mnt/sample.yaml
  service=$(kontiki get --raw /api/v1/namespaces/default/services/nginx | sed -n 's/.*"clusterIP":"\([0-9.]*\)".*/\1/p')
  eventually serves "$service" 80
}

full_node() {
  kontiki doctor --host
  grep 'apt-get install containerd runc' <<<"$(kontiki doctor --host --runtime-host-programs true 2>&1)"
  start
  serve_sample
  kontiki apply -f - <<'TEXT'
apiVersion: batch/v1
kind: CronJob
metadata: {name: seoul}
spec:
  schedule: "* * * * *"
  timeZone: Asia/Seoul
  jobTemplate:
    spec:
      template:
        spec:
          restartPolicy: Never
          containers: [{name: date, image: "nginx:stable", command: [sh, -c, date]}]
---
apiVersion: v1
kind: Pod
metadata: {name: host-port}
spec:
  containers: [{name: web, image: "nginx:stable", ports: [{containerPort: 80, hostPort: 8080}]}]
TEXT
  eventually serves 192.0.2.1 8080
  eventually has /apis/batch/v1/namespaces/default/cronjobs/seoul lastSuccessfulTime

  # With the two others, the node has its 110 pods.
  kontiki apply -f - <<'TEXT'
apiVersion: apps/v1
kind: Deployment
metadata: {name: many}
spec:
  replicas: 108
  selector: {matchLabels: {app: many}}
  template:
    metadata: {labels: {app: many}}
    spec:
      terminationGracePeriodSeconds: 1
      containers: [{name: web, image: "nginx:stable"}]
TEXT
  eventually has /apis/apps/v1/namespaces/default/deployments/many '"readyReplicas":108'

  # The host's firewall has to go on working beside the rules of a newer nft.
  dpkg --install /srv/nftables/*.deb >/dev/null
  nft --version
  nft -f - <<<'table inet own { chain input { type filter hook input priority 0; tcp dport 9 drop; }; }'
  nft add rule inet own input tcp dport 7 drop
  nft list ruleset | grep -E 'table (ip kontiki-proxy|inet own)'
  # So it does if the release is below a path with a space, and its nft is run by a link.
  cp -r /usr/lib/kontiki '/opt/a b' && ln -s '/opt/a b/nft' /opt/nft
  /opt/nft 'add table ip linked; add set ip linked plain { type ipv4_addr; }'
  nft list ruleset | grep 'set plain'
  eventually serves "$service" 80
}

# The package of 0.2.0 ran pods on the host's runtime.
leave_host_runtime() {
  dpkg --install /srv/{nftables,runtime}/*.deb >/dev/null
  start --runtime-host-programs true
  serve_sample
  has /api/v1/nodes/debian containerd://1
  local before
  before=$(grep -lx nginx /proc/[0-9]*/comm)
  kill "$node" && wait "$node"
  start
  eventually has /api/v1/nodes/debian containerd://2
  eventually serves "$service" 80
  [ "$(grep -lx nginx /proc/[0-9]*/comm)" = "$before" ]
  sed 's/^  selector:$/  replicas: 2\n&/;/^---/Q' /mnt/sample.yaml | sed 's/image: .*/&\n        env: [{name: NEW}]/' | kontiki apply -f -
  eventually has /apis/apps/v1/namespaces/default/deployments/nginx '"readyReplicas":2'
  eventually test ! -e "$(head -n 1 <<<"$before")"
  eventually serves "$service" 80
}

hostname debian
echo '127.0.0.1 localhost' >/etc/hosts
echo 'nameserver 192.0.2.254' >/etc/resolv.conf
rm -rf /usr/share/zoneinfo
sh /mnt/release/install.sh /mnt/release | tail -n 1
mkdir -p /etc/kontiki
cat >/etc/kontiki/config.yaml <<TEXT
kubelet: {cgroupRoot: $CGROUP, evictionHard: {memory.available: 100Mi}, imageGCHighThresholdPercent: 100}
TEXT
trap end EXIT
"$1"
