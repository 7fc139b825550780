import { mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';

const live = new Set<string>();
/** Windows releases the files of a process some time after its end. */
const removal = { recursive: true, force: true, maxRetries: 10 };

process.on('exit', () => {
  for (const path of live) rmSync(path, removal);
});

/** A new empty directory. Removed when disposed of, or when this process exits. */
export class ScratchDir implements Disposable {
  readonly path: string;

  constructor(purpose: string) {
    this.path = mkdtempSync(join(tmpdir(), `conclave-${purpose}-`));
    live.add(this.path);
  }

  [Symbol.dispose](): void {
    rmSync(this.path, removal);
    live.delete(this.path);
  }
}
