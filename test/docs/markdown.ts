import { readdirSync, readFileSync } from 'node:fs';
import { posix } from 'node:path';
import { withoutBlocks } from '@conclave/testkit';

/** Relative link of a page. */
export interface Link {
  /** Path from the root of the repository. */
  readonly file: string;
  readonly anchor: string | undefined;
}

/** Page that lists all others. */
export const indexPage = 'docs/README.md';

/** Returns the Markdown files below a folder, without those that are installed or generated. */
export function pagesIn(folder: string): readonly string[] {
  return readdirSync(folder, { withFileTypes: true }).flatMap((entry) => {
    const path = posix.join(folder, entry.name);
    if (entry.isDirectory()) return /^(\.(?!ci$).*|node_modules|dist|coverage)$/.test(entry.name) ? [] : pagesIn(path);
    return /^[^.].*\.md$/.test(entry.name) ? [path] : [];
  });
}

/** Returns the text of a page without its code blocks. */
export function proseOf(page: string): string {
  return withoutBlocks(readFileSync(page, 'utf8'));
}

/** Returns the relative links and images of a page, or of a part of its prose. */
export function linksOf(page: string, prose: string = proseOf(page)): readonly Link[] {
  const targets = [...prose.replaceAll(/(`+)(?:.|\n(?!\n))+?\1/g, '').matchAll(/\]\(([^)\s]+)[^)]*\)|^\[[^\]]+\]: +(\S+)/gm)];
  return targets.flatMap(([, inline, defined]) => {
    const target = inline ?? defined ?? '';
    if (/^[a-z]+:/.test(target)) return [];
    const [path = '', anchor] = decodeURI(target).split('#');
    return [{ file: path === '' ? page : posix.join(posix.dirname(page), path), anchor }];
  });
}

/** Returns the headings of a page as plain text. The first one is its title. */
export function headingsOf(page: string): readonly string[] {
  return [...proseOf(page).matchAll(/^#+ (.*)$/gm)].map(([, text = '']) => text.replaceAll(/\[(.*?)\]\(.*?\)/g, '$1').replaceAll('`', ''));
}

/** Returns the anchors that GitHub gives to the headings of a page. */
export function anchorsOf(page: string): readonly string[] {
  const slugs = headingsOf(page).map((text) =>
    text
      .toLowerCase()
      .replaceAll(/[^\p{L}\p{N} _-]/gu, '')
      .replaceAll(' ', '-'),
  );
  return slugs.map((slug, at) => {
    const earlier = slugs.slice(0, at).filter((other) => other === slug).length;
    return earlier === 0 ? slug : `${slug}-${earlier}`;
  });
}
