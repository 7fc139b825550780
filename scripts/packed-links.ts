import { posix } from 'node:path';

/**
 * Rewrites the relative links of a page for the tarball of one package, which has no other file of the repository.
 *
 * @param folder - folder of the page in the repository, with slashes
 * @param filesUrl - URL of the repository's files. Without it, a link becomes its text and the path in the repository.
 */
export function withPackedLinks(markdown: string, folder: string, filesUrl: string | undefined): string {
  return markdown.replaceAll(/\[([^[\]]*)\]\((?![a-z]+:|#)([^\s)]+)\)/g, (_, text: string, target: string) => {
    const path = posix.join(folder, target);
    return filesUrl === undefined ? `${text} (\`${path}\` in the repository)` : `[${text}](${filesUrl}/${path})`;
  });
}
