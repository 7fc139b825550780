declare module 'fs-native-extensions' {
  /**
   * Locks the whole file for this open file description. Returns false when another one holds the lock. The
   * lock ends when the file is closed. Several shared locks can exist together.
   */
  export function tryLock(fd: number, options?: { readonly shared: boolean }): boolean;
}
