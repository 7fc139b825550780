# Runs in the guest. Makes it a Kubernetes cluster of one node, which starts at boot. The guest has no network card, so nothing is secured.
mkdir -p /etc/kubernetes /etc/cni/net.d /root/.kube
cd /etc/kubernetes
openssl ecparam -name prime256v1 -genkey -noout -out key.pem
openssl req -x509 -key key.pem -subj /CN=guest -addext subjectAltName=IP:10.0.0.1 -days 3650 -out cert.pem
echo 'admin-token,admin,1,system:masters' > tokens.csv
cat > /root/.kube/config <<'YAML'
apiVersion: v1
kind: Config
clusters: [{ name: guest, cluster: { server: "https://10.0.0.1:6443", certificate-authority: /etc/kubernetes/cert.pem } }]
users: [{ name: guest, user: { token: admin-token } }]
contexts: [{ name: guest, context: { cluster: guest, user: guest } }]
current-context: guest
YAML
chmod 600 /root/.kube/config
cat > kubelet.yaml <<'YAML'
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
authentication: { anonymous: { enabled: true }, webhook: { enabled: false } }
authorization: { mode: AlwaysAllow }
cgroupDriver: cgroupfs
clusterDNS: [10.0.0.1]
clusterDomain: cluster.local
resolvConf: ""
makeIPTablesUtilChains: false
imageGCHighThresholdPercent: 100
evictionHard: { memory.available: 50Mi }
tlsCertFile: /etc/kubernetes/cert.pem
tlsPrivateKeyFile: /etc/kubernetes/key.pem
YAML
printf '.:53 {\n bind 10.0.0.1\n kubernetes cluster.local {\n  kubeconfig /root/.kube/config guest\n }\n}\n' > Corefile
cat > /etc/cni/net.d/pods.conflist <<'JSON'
{ "cniVersion": "1.0.0", "name": "pods", "plugins": [
  { "type": "bridge", "isDefaultGateway": true, "hairpinMode": true, "ipam": { "type": "host-local", "subnet": "10.244.0.0/24" } }
] }
JSON
sed -i '/grpc.v1.cri"\]/a\    sandbox_image = "example.com/pause:1"' /etc/containerd/config.toml

unit() {
  printf '[Unit]\nAfter=address.service\n[Service]\nWorkingDirectory=/etc/kubernetes\nRestart=on-failure\nRestartSec=5\nExecStart=%s\n[Install]\nWantedBy=multi-user.target\n' \
    "${*:2}" > "/etc/systemd/system/$1.service"
  systemctl enable "$1"
}
cat > /etc/systemd/system/address.service <<'UNIT'
[Service]
Type=oneshot
ExecStart=ip link add lan up type bridge
ExecStart=ip address add 10.0.0.1/24 dev lan
[Install]
WantedBy=multi-user.target
UNIT
systemctl enable address containerd
login=--kubeconfig=/root/.kube/config
unit objects etcd --data-dir=/var/lib/objects --heartbeat-interval=1000 --election-timeout=5000 --log-level=error
unit apiserver kube-apiserver --etcd-servers=http://127.0.0.1:2379 --advertise-address=10.0.0.1 --endpoint-reconciler-type=none \
  --tls-cert-file=cert.pem --tls-private-key-file=key.pem --token-auth-file=tokens.csv --service-cluster-ip-range=10.78.0.0/24 \
  --service-account-issuer=https://10.0.0.1 --service-account-key-file=key.pem --service-account-signing-key-file=key.pem \
  --kubelet-preferred-address-types=InternalIP --disable-admission-plugins=TaintNodesByCondition --enable-priority-and-fairness=false
unit controllers kube-controller-manager $login --leader-elect=false --secure-port=0 \
  --controllers=statefulset,deployment,replicaset,serviceaccount,endpoint,endpointslice,persistentvolume-binder,pvc-protection
unit scheduler kube-scheduler $login --leader-elect=false --secure-port=0
unit kubelet kubelet $login --config=kubelet.yaml --node-ip=10.0.0.1 --housekeeping-interval=1m
unit coredns coredns
