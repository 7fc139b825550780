// Configures the site of `npm run docs`. scripts/docs.ts prepares the pages and the sidebar.
import { defineConfig } from 'vitepress';
import sidebar from '../.cache/pages/sidebar.json' with { type: 'json' };

/** Returns the anchor that GitHub gives to a heading, so that the same links work in both places. */
const slugify = (text) =>
  text
    .toLowerCase()
    .replaceAll(/[^\p{L}\p{N} _-]/gu, '')
    .replaceAll(' ', '-');

export default defineConfig({
  title: 'Conclave',
  description: 'Coordination for Node services',
  srcDir: '.cache/pages',
  outDir: '../../.cache/site',
  cacheDir: '.cache/vite',
  head: [['link', { rel: 'icon', href: '/logo-light.svg' }]],
  metaChunk: true,
  // The guides name addresses on the reader's machine.
  ignoreDeadLinks: 'localhostLinks',
  vite: { build: { chunkSizeWarningLimit: 4_000 } },
  markdown: {
    anchor: { slugify },
    // Only the API reference sets its own anchors. Plain braces are text, as on GitHub.
    attrs: { leftDelimiter: '{:', rightDelimiter: ':}' },
    languageAlias: { haproxy: 'ini' },
    config(parser) {
      const { fence, code_inline: inline } = parser.renderer.rules;
      parser.renderer.rules.fence = (tokens, at, ...rest) =>
        tokens[at].info === 'mermaid' ? `<Diagram source="${encodeURIComponent(tokens[at].content)}" />` : fence(tokens, at, ...rest);
      // Vue would evaluate double braces.
      parser.renderer.rules.code_inline = (...args) => inline(...args).replace('<code', '<code v-pre');
    },
  },
  themeConfig: {
    logo: { light: '/logo-light.svg', dark: '/logo-dark.svg', alt: '' },
    nav: [
      { text: 'Tutorial', link: '/docs/guides/tutorial' },
      { text: 'Examples', link: '/examples/README' },
      { text: 'All pages', link: '/docs/README' },
      { text: 'API', link: '/api/README' },
    ],
    sidebar,
    outline: [2, 3],
    search: {
      provider: 'local',
      options: {
        detailedView: false,
        // These functions reach the browser as source text, so they can use nothing outside themselves.
        miniSearch: {
          options: {
            // A code such as lock-lost counts as a word, and so does each of its parts.
            tokenize: (text) =>
              (text.match(/[\p{L}\p{N}]+([_-][\p{L}\p{N}]+)*/gu) ?? []).flatMap((word) => [...new Set([word, ...word.split(/[_-]/)])]),
          },
          searchOptions: {
            combineWith: 'AND',
            fuzzy: false,
            boostDocument: (id) => (id.includes('/docs/guides/') ? 4 : id.includes('/docs/reference/') ? 3 : 1),
          },
        },
      },
    },
  },
});
