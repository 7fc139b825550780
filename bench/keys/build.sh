#!/usr/bin/env bash
# Builds etcd or the load generator into .cache/bench and prints the path. Needs Go. Usage: bench/keys/build.sh [etcd|load]
# For a newer etcd, in this folder: go get go.etcd.io/etcd/server/v3@latest && go mod tidy
set -euo pipefail
if ! command -v go >/dev/null; then
  echo "go is not on the PATH: install the version of Go that bench/keys/go.mod names, or a newer one" >&2
  exit 1
fi
cd "$(dirname "$0")"
program=${1:-etcd}
out=$(cd ../.. && pwd)/.cache/bench/$program
go build -o "$out" "./$program"
echo "$out"
