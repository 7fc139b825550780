import { describe, expect, it } from 'vitest';
import { flameGraph } from '../../../bench/profile/flame-graph.ts';
import { type CpuProfile, framesOf, layersOf } from '../../../bench/profile/layers.ts';

const files = [
  ['', '(root)'],
  ['', '(idle)'],
  ['', '(garbage collector)'],
  ['file:///any/packages/server/dist/storage/wal/wal.js', 'append'],
  ['', 'writev'],
  ['file:///any/packages/server/src/storage/backend/lmdb.ts', 'commit'],
  ['node:internal/http2/core', '</script>'],
  ['file:///any/packages/wire/node_modules/@grpc/grpc-js/build/src/server.js', 'bind'],
] as const;
const profile: CpuProfile = {
  nodes: files.map(([url, functionName], id) => ({
    id,
    callFrame: { functionName, url, lineNumber: 0 },
    children: id === 0 ? [1, 2, 3, 5, 6, 7] : id === 3 ? [4] : [],
  })),
  samples: [1, 1, 1, 2, 3, 4, 4, 5, 6, 7, 7],
};

describe('a profile', () => {
  it('gives time to the layer whose folder a function is in, native code to its caller, and idleness to none', () => {
    expect(Object.fromEntries(layersOf(framesOf(profile)))).toEqual({
      log: 3,
      'grpc-js': 2,
      'garbage collection': 1,
      'storage, lmdb': 1,
      'node http2, streams': 1,
    });
  });

  it('becomes a page that no name of a function can break', () => {
    const root = framesOf(profile);
    const page = flameGraph('a <b>', root, [...layersOf(root).keys()]);
    expect(page.split('</script>')).toHaveLength(2);
    expect(page).toContain('a &lt;b>');
  });
});
