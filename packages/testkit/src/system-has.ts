import { existsSync, readFileSync, symlinkSync } from 'node:fs';
import { join } from 'node:path';
import { ScratchDir } from './scratch-dir.ts';

/** Bit of CAP_SYS_ADMIN, from capabilities(7). */
const mountCapability = 1n << 21n;

const probes = {
  /** File modes, signals that a process can handle, Unix sockets, `/bin/sh`, and replacing a file that is open. */
  posix: (): boolean => process.platform !== 'win32',
  /** Linux with `/proc`, its devices, and all of 127.0.0.0/8. */
  linux: (): boolean => process.platform === 'linux' && existsSync('/proc/self'),
  /** Symbolic links, for which a user of Windows needs a privilege. */
  links: (): boolean => mayLink(),
  root: (): boolean => process.getuid?.() === 0,
  /** Root on Linux with the right to mount, which most containers withhold. */
  mounts: (): boolean => probes.linux() && probes.root() && (capabilities() & mountCapability) !== 0n,
};

/**
 * Returns whether this system meets a need of a test. Throws instead of returning false in CI as root on Linux, where every
 * test has to run.
 *
 * @example
 * test.runIf(systemHas('links'))('follows a link', () => {});
 */
export function systemHas(need: keyof typeof probes): boolean {
  if (probes[need]()) return true;
  if (process.env['CI'] === 'true' && process.platform === 'linux' && probes.root())
    throw new Error(`a test needs "${need}", and CI as root on Linux may not skip it: provide that, or unset CI`);
  return false;
}

function mayLink(): boolean {
  using dir = new ScratchDir('link');
  try {
    symlinkSync(dir.path, join(dir.path, 'link'));
    return existsSync(join(dir.path, 'link'));
  } catch {
    // Systems refuse a link with various codes.
    return false;
  }
}

function capabilities(): bigint {
  return BigInt(`0x${/^CapEff:\s*(\w+)/m.exec(readFileSync('/proc/self/status', 'latin1'))?.[1] ?? 0}`);
}
