/**
 * Checks the form of a URL that a member listens at or advertises.
 *
 * @throws Error with etcd's text
 */
export function checkUrl(text: string): void {
  if (/^unixs?:/.test(text)) return;
  const [, address, path] = /^https?:\/\/([^/]*)(.*)$/s.exec(text) ?? [];
  if (address === undefined) throw new Error(`URL scheme must be http, https, unix, or unixs: ${text || '""'}`);
  if (!/^(\[[^\]]*\]|[^:]*):\d+$/.test(address)) throw new Error(`URL address does not have the form "host:port": ${text}`);
  if (path !== '') throw new Error(`URL must not contain a path: ${text}`);
}
