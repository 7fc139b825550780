import fs from 'node:fs';
import { syncBuiltinESMExports } from 'node:module';
import { onTestFinished, vi } from 'vitest';

/** Makes a function of `node:fs/promises` fail until the end of the test, as on a file system without links or modes. */
export function refuse(name: 'symlink' | 'chmod'): void {
  const spy = vi.spyOn(fs.promises, name).mockRejectedValue(Object.assign(new Error('not permitted'), { code: 'EPERM', syscall: name }));
  syncBuiltinESMExports();
  onTestFinished(() => {
    spy.mockRestore();
    syncBuiltinESMExports();
  });
}
