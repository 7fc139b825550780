import { isDeepStrictEqual } from 'node:util';
import type { Namespace } from '@conclave/sdk';
import { sleep } from '@conclave/sdk/internal';
import { invalidArgument } from '../../core/errors.ts';
import { readText } from '../../core/files/text-file.ts';
import { holdingTime } from '../../core/time.ts';
import type { ActiveSettings } from '../validation/active-settings.ts';
import type { RefusedSetting } from '../validation/schema-validator.ts';
import type { Setting } from '../values/setting.ts';
import { fromVariable, valueFields } from '../values/typed-text.ts';

/** Interval at which the files are read. A watch of a file would miss that Kubernetes swaps a link in the path to it. */
const intervalMs = 5_000;

interface Mounts {
  readonly runtime: Namespace['runtime'];
  readonly active: ActiveSettings<unknown>;
  /** Content at the start. */
  readonly mounted: readonly Setting[];
  readonly signal: AbortSignal;
}

/** Reads the value of a setting from the file `key`, by the rules for a variable. A single line loses its line ends. */
export async function readSecretFile({ path, key = '' }: Pick<Setting, 'path' | 'key'>): Promise<Setting> {
  const text = (await readText(key)).replace(/^([^\n]*)\n+$/, '$1');
  if (text.trim() === '') throw invalidArgument(`the file ${key} is empty`);
  return { layer: 'secret-file', key, revision: undefined, by: undefined, path, ...valueFields(fromVariable(text)) };
}

/** Passes on each new content of the files, until the signal is aborted. */
export async function followSecretFiles({ runtime, active, mounted, signal }: Mounts): Promise<void> {
  let last = { settings: mounted, unreadable: [] as readonly RefusedSetting[] };
  for (await sleep(runtime, intervalMs, { background: true }); !signal.aborted; await sleep(runtime, intervalMs, { background: true })) {
    const now = await holdingTime(runtime, readAgain(last.settings));
    if (isDeepStrictEqual(now, last) && !active.hasUnusedFiles) continue;
    // A second read shows that no file was being written, and that all files belong to the same update.
    if (!isDeepStrictEqual(now, await holdingTime(runtime, readAgain(last.settings))) || signal.aborted) continue;
    last = now;
    await active.updateSecretFiles(now.settings, now.unreadable);
  }
}

/** Reads the files again. An unreadable one keeps its content. */
async function readAgain(before: readonly Setting[]): Promise<{ settings: readonly Setting[]; unreadable: readonly RefusedSetting[] }> {
  const settings: Setting[] = [];
  const unreadable: RefusedSetting[] = [];
  for (const setting of before) {
    try {
      settings.push(await readSecretFile(setting));
    } catch (error) {
      settings.push(setting);
      unreadable.push({ path: setting.path, reason: (error as Error).message, setting });
    }
  }
  return { settings, unreadable };
}
