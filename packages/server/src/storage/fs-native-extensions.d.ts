declare module 'fs-native-extensions' {
  /** Locks a range of bytes. A length of 0 reaches to any end of the file. */
  export function tryLock(...args: [fd: number, offset: number, length: number, options: { readonly shared: boolean }]): boolean;
}
