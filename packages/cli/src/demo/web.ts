import { type Discovery, discover, type FlagContext, type Flags, flags, leader } from '@conclave/recipes';
import { operations } from '@conclave/recipes/operations';
import type { Cart } from './cart.ts';
import type { Answer, ShopProcess } from './fleet.ts';
import { recountStock, restock } from './inventory.ts';
import { takeOrders } from './orders.ts';
import { openSettings } from './settings.ts';

const customers: readonly FlagContext[] = Array.from({ length: 100 }, (_, index) => ({
  targetingKey: `customer-${index + 1}`,
  email: `customer-${index + 1}@${index % 20 === 0 ? 'shop' : 'mail'}.example`,
  country: ['de', 'fr', 'at', 'us'][index % 4] ?? 'de',
  plan: index % 5 === 0 ? 'plus' : 'free',
}));

export async function startWeb(shop: ShopProcess): Promise<Answer> {
  const { client, repeat } = shop;
  const settings = await openSettings(shop, {
    page: { banner: { type: 'string', description: 'Line at the top of the shop', default: 'Welcome' } },
  });
  const features = await flags(client, 'shop');
  const cart = await discover(client, 'cart');
  const payments = await discover(client, 'payments');
  recountStock(shop);
  restock(shop);
  await takeOrders(shop);
  tellFlags(shop, features);
  tellTraffic(shop, 'cart', cart);
  tellTraffic(shop, 'payments', payments);

  /** Instances that answered the latest calls. */
  const answers: string[] = [];
  const call = <Body extends { readonly servedBy: string }>(service: Discovery): Promise<Body> =>
    service.call(async ({ address }) => {
      const limit = new AbortController();
      const timer = client.runtime.timer(settings.value.http.timeoutMs, () => limit.abort(new Error('the call took too long')));
      try {
        const response = await fetch(`http://${address}/`, { signal: limit.signal });
        if (!response.ok) throw new Error(await response.text());
        const body = (await response.json()) as Body;
        if (answers.push(body.servedBy) > 40) answers.shift();
        return body;
      } finally {
        timer.cancel();
      }
    });
  repeat(500, () => Promise.allSettled([call(cart), call(payments)]));

  return async ({ pathname }) => {
    if (pathname !== '/') return {};
    const [customer] = customers;
    const failed = (error: Error): string => `Failed: ${error.message}`;
    const holder = async (): Promise<string> =>
      (await operations(client).locks.list({ name: 'inventory/recount' })).locks[0]?.holder?.process?.host ?? 'nobody';
    const rows = {
      'Your cart': await call<Cart>(cart).then(
        ({ items, price, shipping, servedBy }) => `${items} mugs for €${price}, shipping €${shipping} (from ${servedBy})`,
        failed,
      ),
      Payment: await call(payments).then(({ servedBy }) => `Cards are accepted (from ${servedBy})`, failed),
      Checkout: features.boolean('new-checkout', false, customer) ? 'New, in one step' : 'Classic, in three steps',
      'Gift cards': features.boolean('gift-cards', false, customer) ? 'On sale' : 'Not on sale',
      Delivery: features.boolean('express-delivery', false, customer) ? 'Tomorrow' : 'In three days',
      Button: features.string('buy-button', 'Buy', customer),
      'Latest calls': tally(answers),
      'Leader of restocker': await leader(client, 'restocker').then((one) => one?.value ?? 'nobody', failed),
      'Holder of inventory/recount': await holder().catch(failed),
    };
    const shares = [...sharesOf(features)].map(([name, share]) => [`Flag ${name}`, `Of 100 customers: ${share}`] as const);
    return page(settings.value.page.banner, [...Object.entries(rows), ...shares]);
  };
}

function tally(values: readonly string[]): string {
  return [...new Set(values)]
    .sort()
    .map((value) => `${values.filter((other) => other === value).length} × ${value}`)
    .join(', ');
}

/** Returns for each flag how many customers get which variant. */
function sharesOf(features: Flags): ReadonlyMap<string, string> {
  const variants = new Map<string, string[]>();
  for (const customer of customers)
    for (const { name, evaluation } of features.list(customer))
      variants.getOrInsert(name, []).push(evaluation?.variant ?? 'the default of the code');
  return new Map([...variants].map(([name, all]) => [name, tally(all)]));
}

function tellFlags({ say }: ShopProcess, features: Flags): void {
  let known = sharesOf(features);
  features
    .select(() => JSON.stringify([...sharesOf(features)]))
    .subscribe(() => {
      const shares = sharesOf(features);
      for (const [name, share] of shares) if (share !== known.get(name)) say(`Flag ${name}: 100 customers now get ${share}.`);
      for (const name of known.keys()) if (!shares.has(name)) say(`Flag ${name} is gone: all customers get the default of the code.`);
      known = shares;
    });
}

function tellTraffic({ say }: ShopProcess, name: string, service: Discovery): void {
  const describe = (): string => {
    const instances = service.explain();
    const used = instances
      .filter(({ whyNoCalls }) => !whyNoCalls)
      .map(({ id, weight }) => (weight === 1 ? id : `${id} (weight ${weight})`));
    const reasons = instances.flatMap(({ id, whyNoCalls }) => (whyNoCalls ? [` ${id} ${whyNoCalls.message}.`] : []));
    return `Calls to ${name} ${used.length === 0 ? 'now fail' : `now go to ${used.join(' and ')}`}.${reasons.join('')}`;
  };
  let known = describe();
  service.changes().subscribe(() => {
    const sentence = describe();
    if (sentence !== known) say(sentence);
    known = sentence;
  });
}

function page(banner: string, rows: readonly (readonly [string, string])[]): string {
  const html = (text: string): string => text.replace(/[&<>]/g, (sign) => `&#${sign.charCodeAt(0)};`);
  return `<!doctype html><html lang="en"><title>The mug shop</title>
<meta name="viewport" content="width=device-width"><meta http-equiv="refresh" content="2"><link rel="icon" href="data:,">
<style>:root{color-scheme:light dark;font:16px/1.5 system-ui}body{max-width:46rem;margin:3rem auto;padding:0 1rem}
th,td{text-align:left;vertical-align:top;padding:.4rem 1.5rem .4rem 0;border-top:1px solid #8884}table{border-spacing:0}</style>
<h1>The mug shop</h1><p>${html(banner)}</p>
<table>${rows.map(([name, text]) => `<tr><th>${html(name)}<td>${html(text)}`).join('\n')}</table>
<p><small>You are customer-1. This page of Conclave's demo reloads every 2 s.</small></p>`;
}
