#!/usr/bin/env bash
# Makes the guest's system and the stand-in for the base image, on the host. Keeps finished steps. Usage: system.sh FOLDER NODE_VERSION
set -euo pipefail
repository=$PWD
cd "$1"
export DEBIAN_FRONTEND=noninteractive LC_ALL=C

step() {
  [ -e "$1.done" ] && return
  rm -rf "$1"
  "make_$1"
  touch "$1.done"
}

# The mount ends with its namespace, also after an interruption.
inside() { unshare --mount --pid --fork --root="$1" --mount-proc "${@:2}"; }

make_debian() {
  local mirror
  mirror=$(apt-get indextargets --format '$(REPO_URI)' 'Label: Debian' | sed -n 1p)
  debootstrap --variant=minbase trixie debian "${mirror:?apt knows no mirror of Debian: run apt-get update}"
}

make_base() {
  cp -a debian base
  inside base apt-get update
  inside base apt-get install -y --no-install-recommends libatomic1
  inside base apt-get clean
  cp "$("$repository/.ci/node.sh" "$node_version")/node" base/usr/local/bin/
  mkdir -p base/usr/local/lib/node_modules
  cp -rL "$(dirname "$(realpath "$(command -v npm)")")/.." base/usr/local/lib/node_modules/npm
  ln -s ../lib/node_modules/npm/bin/npm-cli.js base/usr/local/bin/npm
}

make_system() {
  cp -a base system
  printf '#!/bin/sh\nexit 101\n' | install /dev/stdin system/usr/sbin/policy-rc.d
  inside system apt-get install -y --no-install-recommends -o Dpkg::Options::=--force-unsafe-io \
    linux-image-cloud-amd64 systemd-sysv dbus zstd iproute2 curl sudo nfs-kernel-server docker.io docker-cli docker-buildx docker-compose
  inside system apt-get clean
  # The stages start what they need.
  inside system systemctl disable docker containerd nfs-server apt-daily.timer apt-daily-upgrade.timer
}

make_kubernetes() {
  inside system apt-get install -y --no-install-recommends catatonit containernetworking-plugins etcd-server openssl
  inside system apt-get clean
  inside system systemctl disable etcd
  micromamba create --yes --quiet --prefix "$PWD/kubernetes" --channel conda-forge \
    kubernetes-{client,node,server} kubernetes-helm coredns
  cp kubernetes/bin/{kubectl,kubelet,kube-apiserver,kube-controller-manager,kube-scheduler,helm,coredns} system/usr/local/bin/
}

# Like Node's slim image, this one lacks the packages that the Containerfile installs. Its apt finds them in a folder.
make_image() {
  cp -a base image
  inside image useradd --uid 1000 --create-home node
  inside image apt-get install -y --no-install-recommends --download-only ca-certificates libjemalloc2 rclone
  mkdir image/srv/apt
  mv image/var/cache/apt/archives/*.deb image/srv/apt
  (cd image/srv/apt && dpkg-scanpackages . > Packages)
  echo 'deb [trusted=yes] file:/srv/apt ./' > image/etc/apt/sources.list
  rm -rf image/var/lib/apt/lists/* image/var/cache/apt/*.bin image/usr/share/{doc,info,locale,man}/*
}

node_version=$2
for name in debian base system kubernetes image; do step $name; done
