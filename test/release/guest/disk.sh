#!/usr/bin/env bash
# Adds this checkout to the folders of system.sh, and makes the guest's disk from them. Usage: disk.sh FOLDER INSTALL_COMMANDS
set -euo pipefail
dir=$(realpath "$1")
system=$dir/system
clone=$system/root/clone

rm -rf "$clone" "$dir/trial" "$system/opt/conclave"
mkdir -p "$clone"
tar -c --exclude '*.secret' deploy | tar -xC "$clone"
packed=$clone/$(npm pack --silent --pack-destination "$clone" | tail -n 1)

# An installation on the host fills the cache from which npm installs in the guest.
npm install --prefix "$dir/trial" --cache "$dir/npm" --ignore-scripts --prefer-offline --no-audit "$packed"
for root in "$system" "$dir/image"; do
  rm -rf "$root/root/.npm"
  cp -a "$dir/npm" "$root/root/.npm"
  printf 'offline=true\naudit=false\nupdate-notifier=false\nregistry=%s\n' "$(npm config get registry)" > "$root/root/.npmrc"
done
# Under emulation, this would take many minutes.
unshare --mount --net --pid --fork --root="$system" --wd=/root/clone --mount-proc \
  /usr/bin/env -i HOME=/root PATH=/usr/local/bin:/usr/bin bash -ec "$2"
tar -cf "$system/root/base.tar" -C "$dir/image" .

echo guest > "$system/etc/hostname"
printf '127.0.0.1 localhost guest\n' > "$system/etc/hosts"
echo 'nameserver 127.0.0.1' > "$system/etc/resolv.conf"
install test/release/guest/agent.sh "$system/usr/local/bin/agent"
# The variable gives the commands of the guides a longer timeout.
cat > "$system/etc/systemd/system/agent.service" <<UNIT
[Service]
User=root
Environment=ETCDCTL_COMMAND_TIMEOUT=120s
WorkingDirectory=/root/clone
ExecStart=/usr/local/bin/agent
Restart=always
RestartSec=3
UNIT
ln -sf ../agent.service "$system/etc/systemd/system/multi-user.target.wants/"

rm -f "$dir/disk.img"
mkfs.ext4 -q -E lazy_itable_init=0 -d "$system" "$dir/disk.img" 12G
