// Preloaded into a server process by `smallBounds` of stored-index.ts. Changes the default bounds of the store when the built server is
// loaded, so the product needs no switch for that.
import { registerHooks } from 'node:module';

registerHooks({
  load(url, context, next) {
    const loaded = next(url, context);
    const source = url.includes('/server/dist/') ? String(loaded.source) : '';
    if (!source.includes('const defaultBounds = ')) return loaded;
    return { ...loaded, source: `${source}\nObject.assign(defaultBounds, ${process.env.SMALL_BOUNDS});` };
  },
});
