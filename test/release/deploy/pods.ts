/** Turns the objects that the API server has stored into containers, as the controller of StatefulSets and a kubelet would. */
import { randomUUID } from 'node:crypto';
import { chmodSync, chownSync, existsSync, mkdirSync, renameSync, symlinkSync, writeFileSync } from 'node:fs';
import type { Kubernetes } from './kubernetes.ts';
import type { Container } from './network.ts';

interface Probe {
  readonly httpGet: { readonly path: string; readonly port: string };
}

interface PodContainer {
  readonly command: readonly string[];
  readonly args?: readonly string[];
  readonly env: readonly {
    name: string;
    value?: string;
    valueFrom?: { fieldRef?: { fieldPath: string }; secretKeyRef?: { name: string; key: string } };
  }[];
  readonly ports: readonly { name: string; containerPort: number }[];
  readonly livenessProbe?: Probe;
  readonly readinessProbe?: Probe;
  readonly securityContext: { readonly readOnlyRootFilesystem: boolean };
  readonly volumeMounts: readonly { name: string; mountPath: string; readOnly?: boolean }[];
}

export interface StatefulSet {
  readonly metadata: { readonly name: string; readonly namespace: string };
  readonly spec: {
    readonly serviceName: string;
    readonly replicas: number;
    readonly volumeClaimTemplates: readonly { metadata: { name: string } }[];
    readonly template: {
      readonly spec: {
        readonly containers: readonly [PodContainer];
        readonly securityContext: { runAsUser: number; runAsGroup: number; fsGroup: number };
        readonly volumes: readonly {
          name: string;
          configMap?: { name: string; defaultMode: number };
          secret?: { secretName: string; defaultMode: number };
        }[];
      };
    };
  };
}

type Workload = Pick<StatefulSet, 'metadata'> & { readonly spec: Pick<StatefulSet['spec'], 'template'> };

export interface Pod extends Container {
  readonly probes: readonly { readonly port: number; readonly path: string }[];
}

/** Returns the pods of the set. Creates their volumes in `dir`, and updates those that show a ConfigMap or a Secret. */
export async function podsOf(set: StatefulSet, kubernetes: Kubernetes, dir: string): Promise<Pod[]> {
  const { namespace } = set.metadata;
  const { containers, securityContext, volumes } = set.spec.template.spec;
  const [container] = containers;
  for (const { name, configMap, secret } of volumes) {
    const path = secret ? `secrets/${secret.secretName}` : `configmaps/${configMap?.name}`;
    const { data } = await kubernetes.request<{ data: Record<string, string> }>(`/api/v1/namespaces/${namespace}/${path}`);
    // The kubelet writes a new folder, and then replaces one link.
    const version = `..${randomUUID()}`;
    mkdirSync(`${dir}/${name}/${version}`, { recursive: true });
    for (const [key, value] of Object.entries(data)) {
      const file = `${dir}/${name}/${version}/${key}`;
      writeFileSync(file, Buffer.from(value, secret ? 'base64' : 'utf8'), { mode: (secret ?? configMap)?.defaultMode });
      chownSync(file, 0, securityContext.fsGroup);
      if (!existsSync(`${dir}/${name}/${key}`)) symlinkSync(`..data/${key}`, `${dir}/${name}/${key}`);
    }
    symlinkSync(version, `${dir}/${name}/..next`);
    renameSync(`${dir}/${name}/..next`, `${dir}/${name}/..data`);
  }

  function sourceOf(volume: string, pod: string): string {
    if (!set.spec.volumeClaimTemplates.some(({ metadata }) => metadata.name === volume)) return `${dir}/${volume}`;
    const claim = `${dir}/${volume}-${pod}`;
    mkdirSync(`${claim}/lost+found`, { recursive: true, mode: 0o700 });
    chownSync(claim, 0, securityContext.fsGroup);
    chmodSync(claim, 0o2775);
    return claim;
  }

  const pods = Array.from({ length: set.spec.replicas }, async (_, ordinal) => {
    const name = `${set.metadata.name}-${ordinal}`;
    return {
      ...(await podOf(set, kubernetes, name)),
      host: `${name}.${set.spec.serviceName}.${namespace}.svc`,
      mounts: container.volumeMounts.map((mount) => ({
        source: sourceOf(mount.name, name),
        target: mount.mountPath,
        isReadOnly: mount.readOnly ?? false,
      })),
    };
  });
  return await Promise.all(pods);
}

/** Returns a pod of a StatefulSet or a Deployment, without volumes. */
export async function podOf({ metadata, spec }: Workload, kubernetes: Kubernetes, pod: string): Promise<Pod> {
  const { containers, securityContext } = spec.template.spec;
  const [container] = containers;
  const env: Record<string, string> = {};
  for (const { name, value = '', valueFrom } of container.env) {
    env[name] = valueFrom?.fieldRef?.fieldPath === 'metadata.name' ? pod : value;
    if (valueFrom?.secretKeyRef === undefined) continue;
    const path = `/api/v1/namespaces/${metadata.namespace}/secrets/${valueFrom.secretKeyRef.name}`;
    const { data } = await kubernetes.request<{ data: Record<string, string> }>(path);
    env[name] = atob(data[valueFrom.secretKeyRef.key] ?? '');
  }
  const probes = [container.livenessProbe, container.readinessProbe].flatMap((probe) =>
    probe ? { path: probe.httpGet.path, port: container.ports.find(({ name }) => name === probe.httpGet.port)?.containerPort ?? 0 } : [],
  );
  const words = [...container.command, ...(container.args ?? [])];
  return {
    host: pod,
    command: words.map((word) => word.replaceAll(/\$\((\w+)\)/g, (whole, name: string) => env[name] ?? whole)),
    env,
    user: `${securityContext.runAsUser}:${securityContext.runAsGroup}`,
    isReadOnly: container.securityContext.readOnlyRootFilesystem,
    mounts: [],
    probes,
  };
}
