// Tests of the types of declared flags. They pass if this file compiles.
import { type FlagReader, type Flags, type FlagsOptions, flags, rollout } from '@conclave/recipes';
import { serveFlags } from '@conclave/recipes/flagd';
import { ofrepHandler, ofrepListener } from '@conclave/recipes/ofrep';
import { toProvider } from '@conclave/recipes/openfeature';
import type { Client, Feed } from '@conclave/sdk';
import type { Server } from '@grpc/grpc-js';
import { expectTypeOf } from 'vitest';

declare const client: Client;
declare const server: Server;
declare const anyName: string;

const shop = await flags(client, 'shop', { defaults: { 'dark-mode': false, 'page-size': 20, color: 'blue', sizes: ['s'] } });
expectTypeOf(shop.value('dark-mode')).toEqualTypeOf<boolean>();
expectTypeOf(shop.value('color', { targetingKey: 'ada' })).toEqualTypeOf<string>();
expectTypeOf(shop.value('sizes')).toEqualTypeOf<string[]>();
expectTypeOf(shop.snapshot().value('page-size')).toEqualTypeOf<number>();
expectTypeOf(shop.select((now) => now.value('page-size'))).toEqualTypeOf<Feed<number>>();
expectTypeOf(shop.details('page-size', 10).value).toEqualTypeOf<number>();
// @ts-expect-error: the name is misspelt
shop.value('page-sise');
// @ts-expect-error: the name is misspelt
shop.snapshot().boolean('dark-mood', false);
// @ts-expect-error: the name is misspelt
shop.select((now) => now.value('page-sise'));
// @ts-expect-error: the flag is a number
shop.boolean('page-size', false);
// @ts-expect-error: the flag is a number
shop.details('page-size', 'ten');
await shop.set('page-size', 30);
await shop.set('dark-mode', true);
await shop.set('dark-mode', rollout());
await shop.set(anyName, 'a flag of another program');
// @ts-expect-error: the flag is a number
await shop.set('page-size', '30');
await shop.set('page-size', undefined);
declare const maybeSize: number | undefined;
// @ts-expect-error: a missing value would remove the flag
await shop.set('page-size', maybeSize);
// @ts-expect-error: the flag is a list
await shop.set('sizes', 's');

const defaults = { 'dark-mode': false, 'page-size': 20 } as const;
const tested: Flags<typeof defaults> = await flags(undefined, 'shop', { defaults, fixed: { 'page-size': 5, 'dark-mode': rollout() } });
expectTypeOf(tested.value('page-size')).toEqualTypeOf<number>();
// @ts-expect-error: the name is misspelt
await flags(undefined, 'shop', { defaults, fixed: { 'page-sise': 5 } });
// @ts-expect-error: the flag is a number
await flags(undefined, 'shop', { defaults, fixed: { 'page-size': 'five' } });
// @ts-expect-error: null has no type
await flags(client, 'shop', { defaults: { color: null } });

// Declared flags fit wherever flags are expected.
shop satisfies Flags;
shop.snapshot() satisfies FlagReader;
serveFlags(server, [shop, tested]);
ofrepHandler(shop, { include: () => true });
ofrepListener(shop, { include: () => true });
toProvider(shop);

// Without a declaration, every name compiles.
declare const options: FlagsOptions;
expectTypeOf(await flags(client, 'shop', options)).toEqualTypeOf<Flags>();
expectTypeOf<Awaited<ReturnType<typeof flags>>>().toEqualTypeOf<Flags>();
const plain = await flags(undefined, 'shop', { fixed: { color: 'red' } });
expectTypeOf(plain).toEqualTypeOf<Flags>();
plain.boolean(anyName, false);
await plain.set('color', 'blue');
await plain.set(anyName, 30);
// @ts-expect-error: an object must be a definition
await plain.set('sizes', ['s']);
