// Preloaded by `withPages` of with-pages.ts. Makes LMDB create its files with pages of LMDB_PAGE_BYTES, as it does on a machine whose
// memory has such pages. If LMDB_PAGE_LOG names a file, the real page size of each opened database is appended to it.
//
// The size goes straight to the native module. Given to the package `lmdb`, it would also raise the limit for the length of keys.
const { appendFileSync } = require('node:fs');

const { LMDB_PAGE_BYTES: pageBytes, LMDB_PAGE_LOG: log } = process.env;
if (pageBytes === undefined) throw new Error('Set LMDB_PAGE_BYTES to a page size, such as 16384.');

const { dlopen } = process;
process.dlopen = (addon, file, ...flags) => {
  dlopen(addon, file, ...flags);
  if (!file.includes('@lmdb')) return;
  addon.exports.Env = class extends addon.exports.Env {
    open(options, ...rest) {
      const result = super.open({ pageSize: Number(pageBytes), ...options }, ...rest);
      if (log !== undefined) appendFileSync(log, `${this.stat().pageSize} ${options.path}\n`);
      return result;
    }
  };
};
