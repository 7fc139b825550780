/** Words that the command, the doctor and the dashboard share. The page runs this file in the browser, so it imports nothing. */

/** Separates thousands. `toLocaleString` takes up to 100 ms to load its data. */
export function grouped(amount: number | bigint): string {
  return `${amount}`.replace(/\B(?=(\d{3})+$)/g, ',');
}

/** Returns a whole number with its noun, such as `1 key` or `1,200 keys`. */
export function count(amount: number | bigint, noun: string, plural = `${noun}s`): string {
  return `${grouped(amount)} ${Number(amount) === 1 ? noun : plural}`;
}

/** Returns a size such as `512 B` or `1.5 MiB`. */
export function size(bytes: number): string {
  const power = Math.min(4, Math.floor(Math.log2(Math.max(1, bytes)) / 10));
  return `${Number((bytes / 1_024 ** power).toFixed(1))} ${['B', 'KiB', 'MiB', 'GiB', 'TiB'][power]}`;
}

/** Returns a process such as `cart on web-3, pid 41`. */
export function processName(process: { application: string; host: string; pid: number } | null | undefined): string {
  return process ? `${process.application} on ${process.host}, pid ${process.pid}` : 'an unknown process';
}

/** Quotes a word so that every POSIX shell reads it as it is. */
export function shellWord(word: string): string {
  // zsh expands a word that begins with `=`.
  return /^[\w@%+:,./-][\w@%+=:,./-]*$/.test(word) ? word : `'${word.replaceAll("'", "'\\''")}'`;
}
