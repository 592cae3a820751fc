#!/usr/bin/env bash
# Writes the images that kubeadm names into a directory: images.sh UPSTREAM DIR
set -euo pipefail
upstream=$1 dir=$2
version=$("$upstream/kubeadm" version -o short)

# NAME, the names of the image, its entry point, and its programs and libraries.
image() {
  local work=$dir/$1 program
  mkdir -p "$work"/root/{tmp,usr/local/bin}
  for program in "${@:4}"; do
    case $program in
      *.so) cp -L --parents "$program" "$work/root" ;;
      *) cp -L "$program" "$work/root/usr/local/bin/" ;;
    esac
  done
  { ldd /bin/sh "${@:4}" 2>/dev/null || true; } | sed -nE 's|^\s.*\s(/\S+) \(0x.*|\1|p; s|^\s(/\S+) \(0x.*|\1|p' | sort -u |
    xargs -r cp -L --parents -t "$work/root"
  tar -C "$work/root" -cf "$work/layer.tar" .
  echo "{\"architecture\": \"$(dpkg --print-architecture)\", \"os\": \"linux\", \"config\": {\"Env\": [\"PATH=/usr/local/bin\"], \"Entrypoint\": [$3]},
    \"rootfs\": {\"type\": \"layers\", \"diff_ids\": [\"sha256:$(sha256sum <"$work/layer.tar" | cut -c-64)\"]}}" >"$work/config.json"
  # shellcheck disable=SC2086 # The names are words.
  echo "[{\"Config\": \"config.json\", \"Layers\": [\"layer.tar\"], \"RepoTags\": [$(printf '"registry.k8s.io/%s"\n' $2 | paste -sd,)]}]" >"$work/manifest.json"
  tar -C "$work" -cf "$work.tar" manifest.json config.json layer.tar
  rm -r "$work"
}

image pause "pause:test $("$upstream/kubeadm" config images list --kubernetes-version "$version" | grep -o 'pause:.*')" \
  '"busybox", "sleep", "2147483647"' /bin/busybox
image coredns coredns/coredns:test '"coredns"' "$upstream/coredns"
image kube-proxy "kube-proxy:$version" '' "$upstream/kube-proxy" /usr/sbin/iptables{,-save,-restore} \
  /usr/lib/*/xtables/lib{xt_{addrtype,comment,conntrack,mark,MARK,nfacct,DNAT,MASQUERADE,standard,statistic,tcp,udp},ipt_REJECT}.so
image control-plane "etcd:3.4.0 $(echo kube-{apiserver,controller-manager,scheduler}:"$version")" '' \
  "$upstream"/{etcd,kube-apiserver,kube-controller-manager,kube-scheduler}
