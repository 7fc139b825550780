// Preloaded into a server process by `smallBounds` of stored-index.ts. Changes the default bounds of the store when the built server is
// loaded, so the product needs no switch for that.
import { register } from 'node:module';
import { isMainThread } from 'node:worker_threads';

if (isMainThread) register(import.meta.url);

export async function load(url, context, next) {
  const loaded = await next(url, context);
  const source = url.includes('/server/dist/') ? String(loaded.source) : '';
  if (!source.includes('const defaultBounds = ')) return loaded;
  return { ...loaded, source: `${source}\nObject.assign(defaultBounds, ${process.env.SMALL_BOUNDS});` };
}
