/** Runs the Helm chart under a kubelet, by the commands of its guide. */
import assert from 'node:assert/strict';
import { readFileSync } from 'node:fs';
import type { Guest } from './guest.ts';
import { guide, step, withPath } from './steps.ts';

const page = readFileSync('docs/guides/kubernetes.md', 'utf8');
const image = /-t (\S+) \./.exec(page)![1]!;
const nextImage = `${image}-next`;
const members = ['conclave-0', 'conclave-1', 'conclave-2'];
/** The guest has one core and 4 GiB. */
const smallRequests = 'resources.requests.cpu=100m,resources.requests.memory=256Mi';

const service = `
import { config, lock } from '@conclave/recipes';
import { connect } from '@conclave/sdk';
const client = await connect(process.env.CONCLAVE_URL, { lazy: true });
const schema = { '~standard': { version: 1, vendor: 'cart', validate: (value) => ({ value }) } };
const settings = await config(client, 'cart', { schema, lazy: true });
settings.select(({ limit }) => limit).subscribe((limit) => console.log('limit', limit));
for (;;) {
  await lock(client, 'cart/report', async ({ signal }) => {
    console.log('holds the lock');
    await new Promise((resolve) => signal.addEventListener('abort', resolve));
  }).catch((error) => new Promise((resolve) => setTimeout(resolve, 1_000, console.log('has no lock', error.message))));
}`;

/** Returns the command in the text of the guide that contains some words. */
function command(words: string): string {
  const found = page.split('`').find((part, at) => at % 2 === 1 && part.includes(words));
  assert.ok(found, `the guide has no command with "${words}"`);
  return found.replace(' -it ', ' ');
}

const create = (object: object): string => `kubectl create --validate=false -f - <<'JSON'\n${JSON.stringify(object)}\nJSON`;

export async function prepareNode(guest: Guest): Promise<void> {
  await guest.run(readFileSync('test/release/guest/node.sh', 'utf8'));
  await step('hands the image to containerd', () =>
    guest.run(`systemctl start docker
      tar -cC /usr/bin catatonit | docker import --change 'ENTRYPOINT ["/catatonit", "-P"]' - example.com/pause:1
      docker tag conclave ${image}; docker tag conclave ${nextImage}
      docker save example.com/pause:1 ${image} ${nextImage} | ctr --namespace k8s.io images import -
      systemctl stop docker.socket docker containerd`),
  );
}

export async function runChart(guest: Guest): Promise<void> {
  const inPod = (line: string, pod = 'conclave-0') => guest.run(`kubectl exec ${pod} -- conclave ${line} --timeout 60s`);
  const set = (values: string) => guest.run(command('helm upgrade conclave').replace('…', values));
  const untilReady = (...pods: string[]) => guest.until(`kubectl wait --for condition=Ready --timeout 5m pods ${pods.join(' ')}`);
  const untilLogged = (line: string) => guest.until(`grep -q '${line}' /var/log/pods/default_cart_*/cart/*.log`);
  const changeLimit = async (limit: number): Promise<void> => {
    await inPod(`config set cart limit ${limit} --force --yes`);
    await untilLogged(`limit ${limit}`);
  };
  const assertLockHeld = async (): Promise<void> => {
    await guest.until('kubectl exec conclave-0 -- conclave status --timeout 60s');
    assert.doesNotMatch(await guest.run('cat /var/log/pods/default_cart_*/cart/*.log'), /has no lock/);
  };

  await step('the node is ready', async () => {
    await guest.until(
      'curl -fsk https://10.0.0.1:10250/healthz && curl -fsk -H "Authorization: Bearer admin-token" https://10.0.0.1:6443/readyz',
    );
    await guest.until('kubectl wait --for condition=Ready --timeout 5m node guest');
    await guest.run('kubectl label namespace default pod-security.kubernetes.io/enforce=restricted');
    await guest.run(`mkdir -p /srv/volumes/{data,backups}-{0,1,2,3}\n${create(volumes())}`);
  });
  await step('installs the chart, at the restricted security level', () =>
    guest.run(withPath(guide('kubernetes').below('Install').replace('strictSpread=true', smallRequests))),
  );
  await step('a service holds a lock and follows a setting', async () => {
    const url = /etcd:\/\/\S+/.exec(await guest.until(command('access add cart')))![0];
    await guest.run(`kubectl create secret generic cart --from-literal url='${url}'\n${create(servicePod())}`);
    await untilLogged('holds the lock');
    await changeLimit(11);
  });
  await step("keeps the lock when the leader's pod is deleted", async () => {
    const status = JSON.parse(await inPod('status --json')) as { members: { name: string; role: string }[] };
    const leader = /conclave-\d/.exec(status.members.find(({ role }) => role === 'leader')!.name)![0];
    await guest.run(`kubectl delete pod ${leader}`);
    await untilReady(leader);
    await assertLockHeld();
  });
  await step('heals a pod that has lost its volume', async () => {
    await guest.run('kubectl delete pvc/data-conclave-2 pod/conclave-2');
    await untilReady('conclave-2');
    assert.match(await guest.run('kubectl logs conclave-2'), /"state":"healing"/);
    await assertLockHeld();
  });
  await step('keeps the lock during an upgrade', async () => {
    await set(`image=${nextImage}`);
    await guest.until('kubectl rollout status statefulset conclave');
    assert.equal(
      await guest.run(`kubectl get pods ${members.join(' ')} -o jsonpath='{..spec..image}'`),
      members.map(() => nextImage).join(' '),
    );
    await changeLimit(12);
    await assertLockHeld();
  });
  await step('pipes an export into a pod', async () => {
    await inPod('put cart/items 3');
    await guest.run(`kubectl exec conclave-1 -- conclave export cart/items | sed s/items/copied/ > keys.jsonl\n${command('import -')}`);
    assert.equal(await inPod('get cart/copied'), '3');
  });
  await step('restores a backup after the loss of all data, and the service goes on', async () => {
    const volumeOf = async (claim: string) =>
      `/srv/volumes/${await guest.run(`kubectl get pvc ${claim} -o jsonpath='{.spec.volumeName}'`)}`;
    const backups = `${await volumeOf('backups-conclave-0')}/*.db`;
    // Without a recent backup, serve makes one, which has the imported key.
    await guest.until(`rm ${backups}`);
    await guest.until(`ls ${backups}`);
    await set('idle=true');
    await guest.run(command('kubectl delete pods'));
    await untilReady(...members);
    await guest.run('rm -r /srv/volumes/data-*/serve');
    await guest.run(`${command('serve restore --data-dir').replace('restore', 'restore /var/backups/conclave')} --yes`);
    await set('idle=false');
    await guest.run(command('kubectl delete pods'));
    await untilReady(...members);
    assert.equal(await inPod('get cart/copied', 'conclave-2'), '3');
    await changeLimit(13);
  });
}

/** Volumes of the type `local`, which get the pod's group as those of a cloud do. One of each kind is spare. */
function volumes(): object {
  const nodeAffinity = { required: { nodeSelectorTerms: [{ matchExpressions: [{ key: 'kubernetes.io/hostname', operator: 'Exists' }] }] } };
  const items = Object.entries({ data: '8Gi', backups: '32Gi' }).flatMap(([kind, storage]) =>
    [0, 1, 2, 3].map((at) => ({
      apiVersion: 'v1',
      kind: 'PersistentVolume',
      metadata: { name: `${kind}-${at}` },
      spec: { capacity: { storage }, accessModes: ['ReadWriteOnce'], local: { path: `/srv/volumes/${kind}-${at}` }, nodeAffinity },
    })),
  );
  return { apiVersion: 'v1', kind: 'List', items };
}

function servicePod(): object {
  const container = {
    name: 'cart',
    image,
    workingDir: '/opt/conclave',
    command: ['node', '--input-type=module', '--eval', service],
    env: [{ name: 'CONCLAVE_URL', valueFrom: { secretKeyRef: { name: 'cart', key: 'url' } } }],
    securityContext: { allowPrivilegeEscalation: false, capabilities: { drop: ['ALL'] } },
  };
  const securityContext = { runAsNonRoot: true, seccompProfile: { type: 'RuntimeDefault' } };
  const spec = { automountServiceAccountToken: false, securityContext, containers: [container] };
  return { apiVersion: 'v1', kind: 'Pod', metadata: { name: 'cart' }, spec };
}
