# Runs in the guest, which is m1. Puts m2 and m3 into network namespaces, and prepares a file server on loopback.
for n in 1 2 3; do echo "10.0.0.$n m$n.internal" >> /etc/hosts; done
install /dev/stdin /usr/local/bin/neighbours <<'SCRIPT'
#!/bin/bash -e
ip link add lan type bridge
ip address add 10.0.0.1/24 dev lan
ip link set lan up
for n in 2 3; do
  ip netns add m$n
  ip link add m$n up master lan type veth peer name eth0 netns m$n
  printf 'address add 10.0.0.%s/24 dev eth0\nlink set eth0 up\nlink set lo up\n' $n | ip -n m$n -batch -
done
SCRIPT
cat > /etc/systemd/system/neighbours.service <<'UNIT'
[Unit]
Before=network-online.target
[Service]
Type=oneshot
RemainAfterExit=true
ExecStart=/usr/local/bin/neighbours
[Install]
WantedBy=network-online.target
UNIT
cat > /etc/systemd/system/neighbour@.service <<'UNIT'
[Unit]
After=neighbours.service
[Service]
NetworkNamespacePath=/run/netns/%i
WorkingDirectory=/srv/%i.internal
ExecStart=/bin/bash /srv/start.sh
[Install]
WantedBy=multi-user.target
UNIT
systemctl enable --now neighbours

mkdir /srv/m2.internal /srv/m3.internal
install -d -m 777 /srv/files
echo '/srv/files 127.0.0.1(rw,fsid=0,no_root_squash,no_subtree_check)' > /etc/exports
printf '[nfsd]\ngrace-time=10\nlease-time=10\n' > /etc/nfs.conf
