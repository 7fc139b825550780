import { dirname, join } from 'node:path';

type Library = Pick<typeof import('fs-native-extensions'), 'tryLock'>;

/** Loaded with the first lock, so that a server in memory needs no build of it. */
let library: Promise<Library> | undefined;

/**
 * Locks an open file until it is closed. Returns false if another open file description holds the lock. Several shared locks can
 * exist together.
 */
export async function tryLock(fd: number, options: { readonly shared: boolean }): Promise<boolean> {
  library ??= import('fs-native-extensions').catch((error: NodeJS.ErrnoException) => {
    if (process.platform !== 'linux' || error.code !== 'ADDON_NOT_FOUND') throw error;
    return loadOnAlpine();
  });
  // Windows keeps readers from locked bytes, so the lock lies beyond the content. It overlaps any lock of the whole file.
  const { offset, length } = process.platform === 'win32' ? { offset: 2 ** 30, length: 1 } : { offset: 0, length: 0 };
  return (await library).tryLock(fd, offset, length, options);
}

/**
 * On Alpine, the library looks for a build for musl, and has none. Its build for glibc calls only functions that musl has too, and
 * takes the same lock as a server in any other container.
 */
function loadOnAlpine(): Library {
  // Bundlers leave this form alone. A CommonJS bundle has `__filename` only.
  const load = process.getBuiltinModule('node:module').createRequire(import.meta.url ?? __filename);
  const folder = dirname(load.resolve('fs-native-extensions/package'));
  const addon = load(join(folder, 'prebuilds', `linux-${process.arch}`, 'fs-native-extensions.node'));
  return {
    tryLock(...[fd, offset, length, { shared }]) {
      try {
        addon.tryLock(fd, offset, length, !shared);
        return true;
      } catch (error) {
        if ((error as NodeJS.ErrnoException).code !== 'EAGAIN') throw error;
        return false;
      }
    },
  };
}
