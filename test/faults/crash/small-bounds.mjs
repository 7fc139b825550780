// Preloaded into a server process by `smallBounds` of stored-index.ts. Changes the default bounds of the store when the built server is
// loaded, so the product needs no switch for that.
import modules from 'node:module';
import { isMainThread } from 'node:worker_threads';

// Node 20 has only `register`, which Node 26 deprecates.
if (modules.registerHooks) modules.registerHooks({ load: (url, context, next) => withBounds(url, next(url, context)) });
else if (isMainThread) modules.register(import.meta.url);

export async function load(url, context, next) {
  return withBounds(url, await next(url, context));
}

function withBounds(url, loaded) {
  const source = url.includes('/server/dist/') ? String(loaded.source) : '';
  if (!source.includes('const defaultBounds = ')) return loaded;
  return { ...loaded, source: `${source}\nObject.assign(defaultBounds, ${process.env.SMALL_BOUNDS});` };
}
