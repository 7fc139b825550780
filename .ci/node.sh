#!/usr/bin/env bash
# Installs a version of Node from npm, and prints the folder to put on the PATH. Usage: .ci/node.sh VERSION
set -euo pipefail
dir=$(cd "$(dirname "$0")/.." && pwd)/.cache/node/$1
package=node-linux-$(node -p process.arch)
mkdir -p "$dir"
npm install --prefix "$dir" --no-audit --no-fund --loglevel=error "$package@$1" >&2
"$dir/node_modules/$package/bin/node" --version >&2
echo "$dir/node_modules/$package/bin"
