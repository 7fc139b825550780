import { existsSync, readFileSync } from 'node:fs';
import { SourceMap } from 'node:module';

/** Subset of V8's CPU profile format. */
export interface CpuProfile {
  readonly nodes: readonly ProfileNode[];
  /** Ids of the nodes that were running, one per sample. */
  readonly samples: readonly number[];
}

interface ProfileNode {
  readonly id: number;
  readonly callFrame: { readonly functionName: string; readonly url: string; readonly lineNumber: number; readonly columnNumber?: number };
  readonly children?: readonly number[];
}

/** Assigns files to layers. The first match counts. `src` and `dist` are equivalent. */
const folders: readonly (readonly [RegExp, string])[] = [
  [/\/node_modules\/@grpc\//, 'grpc-js'],
  [/\/node_modules\/lmdb\//, 'storage, lmdb'],
  [/\/packages\/wire\//, 'wire, http2'],
  [/\/packages\/protocol\//, 'codec'],
  [/\/packages\/sdk\//, 'SDK'],
  [/\/packages\/raft\//, 'raft, replica'],
  [/\/packages\/server\/\w+\/(replica|transport|membership)\//, 'raft, replica'],
  [/\/packages\/server\/\w+\/(api|auth|login|metrics)\//, 'api'],
  [/\/packages\/server\/\w+\/(mvcc|apply|lease)\//, 'mvcc, apply'],
  [/\/packages\/server\/\w+\/storage\/(wal\/|node-disk|flush-worker)/, 'log'],
  [/\/packages\/server\/\w+\/storage\//, 'storage, lmdb'],
  [/^node:(internal\/)?(http2|net|stream|streams|_?tls|_tls_wrap|js_stream_socket)\b/, 'node http2, streams'],
  [/^node:/, 'node internals'],
];
const native = 'node internals';
const anythingElse = 'other';

/** Function in the call tree. */
export interface Frame {
  readonly name: string;
  /** Shortened `file:line`; empty for native code. */
  readonly place: string;
  readonly layer: string;
  /** Samples in the function itself, without its callees. */
  readonly samples: number;
  readonly children: readonly Frame[];
}

/**
 * Converts a profile to a call tree without idle time. All samples have the same weight, whatever their interval: during a long
 * interval another process used the CPU.
 */
export function framesOf({ nodes, samples }: CpuProfile): Frame {
  const found = new Map<number, number>();
  for (const id of samples) found.set(id, (found.get(id) ?? 0) + 1);
  const byId = new Map(nodes.map((node) => [node.id, node]));
  const frameOf = ({ id, callFrame: built, children = [] }: ProfileNode, callerLayer: string): Frame => {
    const callFrame = inSource(built);
    const layer = layerOf(callFrame, callerLayer);
    return {
      name: callFrame.functionName || '(anonymous)',
      place: callFrame.url === '' ? '' : `${callFrame.url.replace(/^.*\/(?=(packages|node_modules)\/)/, '')}:${callFrame.lineNumber + 1}`,
      layer,
      samples: callFrame.functionName === '(idle)' ? 0 : (found.get(id) ?? 0),
      children: children.flatMap((child) => byId.get(child) ?? []).map((child) => frameOf(child, layer)),
    };
  };
  const [root] = nodes;
  if (root === undefined) throw new Error('the profile is empty');
  return frameOf(root, native);
}

/** Counts the samples of each layer, in descending order. */
export function layersOf(root: Frame): ReadonlyMap<string, number> {
  const layers = new Map<string, number>();
  const add = ({ layer, samples, children }: Frame): void => {
    if (samples > 0) layers.set(layer, (layers.get(layer) ?? 0) + samples);
    for (const child of children) add(child);
  };
  add(root);
  return new Map([...layers].sort(([, a], [, b]) => b - a));
}

/** Returns the layer of a frame. Native code, which has no file, belongs to the layer of its caller. */
function layerOf({ functionName, url }: ProfileNode['callFrame'], callerLayer: string): string {
  if (functionName === '(garbage collector)') return 'garbage collection';
  if (url === '') return callerLayer;
  return folders.find(([folder]) => folder.test(url))?.[1] ?? anythingElse;
}

const sourceMaps = new Map<string, SourceMap>();

/** Returns the place of a function in the source, because a bundled file has several layers. */
function inSource(frame: ProfileNode['callFrame']): ProfileNode['callFrame'] {
  const { url, lineNumber, columnNumber = 0 } = frame;
  if (!/^file:.*\/packages\/\w+\/dist\//.test(url) || !existsSync(new URL(`${url}.map`))) return frame;
  const map = sourceMaps.get(url) ?? new SourceMap(JSON.parse(readFileSync(new URL(`${url}.map`), 'utf8')));
  sourceMaps.set(url, map);
  const entry = map.findEntry(lineNumber, columnNumber);
  return 'originalSource' in entry ? { ...frame, url: new URL(entry.originalSource, url).href, lineNumber: entry.originalLine } : frame;
}
