import { mkdirSync, readdirSync, readFileSync, statSync, truncateSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';

const zeroes = Buffer.alloc(65_536);

/** A folder in memory, without the zeroes that logs and databases reserve at their ends. */
export class FolderCopy {
  readonly #folders = [''];
  readonly #files: { readonly name: string; readonly bytes: Buffer; readonly size: number }[] = [];

  constructor(path: string) {
    for (const name of readdirSync(path, { recursive: true, encoding: 'utf8' })) {
      if (name.endsWith('.tmp')) continue;
      if (statSync(join(path, name)).isDirectory()) {
        this.#folders.push(name);
        continue;
      }
      const bytes = readFileSync(join(path, name));
      let end = bytes.length;
      while (end >= zeroes.length && zeroes.equals(bytes.subarray(end - zeroes.length, end))) end -= zeroes.length;
      this.#files.push({ name, bytes: Buffer.from(bytes.subarray(0, end)), size: bytes.length });
    }
  }

  writeTo(path: string): void {
    for (const name of this.#folders) mkdirSync(join(path, name), { recursive: true, mode: 0o700 });
    for (const { name, bytes, size } of this.#files) {
      writeFileSync(join(path, name), bytes, { mode: 0o600 });
      truncateSync(join(path, name), size);
    }
  }
}
