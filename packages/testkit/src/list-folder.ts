import { readdirSync } from 'node:fs';

/**
 * Lists a folder of the repository without hidden files and folders, such as Finder's `.DS_Store` and `._name`.
 * The paths are relative to the folder.
 */
export function listFolder(folder: string, { recursive = false }: { readonly recursive?: boolean } = {}): string[] {
  return readdirSync(folder, { recursive, encoding: 'utf8' }).filter((path) => !/(^|[\\/])\./.test(path));
}
