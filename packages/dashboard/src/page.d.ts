/** Built page, which scripts/build.mjs writes. It is a module and not a folder of files, so that applications can bundle it. */
declare module '#page' {
  export const script: string;
  export const style: string;
}
