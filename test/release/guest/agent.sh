#!/bin/bash
# Runs in the guest. Reads one script a line from the host, and answers with its exit code, output and error output. All text is base64.
exec 3<> /dev/virtio-ports/agent || exit
echo booted >&3
while read -r script <&3; do
  bash -ec "$(base64 -d <<< "$script")" < /dev/null > /run/agent.out 2> /run/agent.err 3>&-
  echo "$? $(base64 -w0 /run/agent.out) $(base64 -w0 /run/agent.err)" >&3
done
