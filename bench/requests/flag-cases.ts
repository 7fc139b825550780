// The same flags and users in the words of each library.
import { hash } from 'node:crypto';
import { type FlagDefinition, rollout } from '@conclave/recipes';
import { inputs, listOf } from './row.ts';

export interface User {
  readonly id: string;
  readonly country: string;
  readonly email: string;
  readonly version: string;
  readonly company: string;
}

/** Test of one attribute. */
export interface Test {
  readonly attribute: keyof User;
  readonly kind: 'in' | 'not' | 'endsWith' | 'atLeast';
  readonly values: readonly string[];
}

export interface FlagCase {
  readonly name: string;
  readonly ours: FlagDefinition;
  readonly users: readonly User[];
  /** Ids that always get the flag. */
  readonly listed?: readonly string[];
  readonly tests?: readonly Test[];
  /** Whether the tests are stored apart from the flag, as an evaluator, a segment or a group. */
  readonly isShared?: boolean;
  readonly percent: number;
  readonly splitBy?: 'company';
  /** Returns our context. Default: a plain object with texts. */
  readonly contextOf?: (user: User) => object;
  /** Expected share of the users that get the flag, in percent. */
  readonly share: number;
}

const countries = ['de', 'at', 'fr', 'us'];

function usersWith(idOf: (at: number) => string): readonly User[] {
  const users = listOf(inputs, (at) => ({
    id: idOf(at),
    country: countries[at % 4],
    email: `person${at}@${(at >> 2) % 2 === 0 ? 'example.com' : 'mail.test'}`,
    version: `2.${at % 8}.${at % 5}`,
    company: `company-${at >> 1}`,
  }));
  // Parsed texts are flat in memory, like those of a request.
  return JSON.parse(JSON.stringify(users));
}

const uuidOf = (at: number): string => hash('sha256', `${at}`, 'hex').replace(/^(.{8})(.{4})(.{4})(.{4})(.{12}).*/, '$1-$2-$3-$4-$5');

export const users: readonly User[] = usersWith((at) => `user-${at}`);
const few = listOf(20, (at) => `user-${200 * at}`);
const many = listOf(5_000, (at) => `user-${8 * at}`);
const quarter = rollout({ percent: 25 });
const half = rollout({ percent: 50 });
const staffTests: readonly Test[] = [
  { attribute: 'country', kind: 'in', values: ['de', 'at'] },
  { attribute: 'email', kind: 'endsWith', values: ['@example.com'] },
];

/** Has its attributes as getters, like the model of an ORM. */
class Model {
  readonly #user: User;
  constructor(user: User) {
    this.#user = user;
  }
  get targetingKey(): string {
    return this.#user.id;
  }
  get country(): string {
    return this.#user.country;
  }
  get email(): string {
    return this.#user.email;
  }
}

export const evaluators = {
  staff: { and: [{ in: [{ var: 'country' }, ['de', 'at']] }, { ends_with: [{ var: 'email' }, '@example.com'] }] },
};

export const flagCases: readonly FlagCase[] = [
  {
    name: 'on for everyone',
    ours: { state: 'ENABLED', variants: { on: true, off: false }, defaultVariant: 'on' },
    users,
    percent: 100,
    share: 100,
  },
  { name: '25 %', ours: quarter, users, percent: 25, share: 25 },
  {
    name: 'a country, a mail suffix and 50 %',
    ours: rollout({ when: { country: ['de', 'at'], email: { endsWith: '@example.com' } }, percent: 50 }),
    users,
    tests: staffTests,
    percent: 50,
    share: 12.5,
  },
  {
    name: 'a least version',
    ours: rollout({ when: { version: { atLeast: '2.3.0' } } }),
    users,
    tests: [{ attribute: 'version', kind: 'atLeast', values: ['2.3.0'] }],
    percent: 100,
    share: 62.5,
  },
  { name: '20 users and 10 %', ours: rollout({ users: few, percent: 10 }), users, listed: few, percent: 10, share: 10.4 },
  { name: '5,000 users and 10 %', ours: rollout({ users: many, percent: 10 }), users, listed: many, percent: 10, share: 21.3 },
  { name: '25 % of the companies', ours: rollout({ percent: 25, splitBy: 'company' }), users, percent: 25, splitBy: 'company', share: 25 },
  { name: '25 %, ids are UUIDs', ours: quarter, users: usersWith(uuidOf), percent: 25, share: 25 },
  { name: '25 %, ids are not ASCII', ours: quarter, users: usersWith((at) => `jürgen-山田-${at}`), percent: 25, share: 25 },
  {
    name: '25 %, ids are numbers',
    ours: quarter,
    users: usersWith((at) => `${1_000_000 + 37 * at}`),
    contextOf: (user) => ({ ...contextOf(user), targetingKey: Number(user.id) }),
    percent: 25,
    share: 25,
  },
  {
    name: 'a model: a country, a mail suffix and 50 %',
    ours: rollout({ when: { country: ['de', 'at'], email: { endsWith: '@example.com' } }, percent: 50 }),
    users,
    contextOf: (user) => new Model(user),
    tests: staffTests,
    percent: 50,
    share: 12.5,
  },
  { name: '25 %, with the hashing `text`', ours: { ...quarter, metadata: { fractionalHashing: 'text' } }, users, percent: 25, share: 25 },
  {
    name: 'all but two countries',
    ours: rollout({ when: { country: { not: ['fr', 'us'] } } }),
    users,
    tests: [{ attribute: 'country', kind: 'not', values: ['fr', 'us'] }],
    percent: 100,
    share: 50,
  },
  {
    name: 'a shared evaluator and 50 %',
    ours: { ...half, targeting: { if: [{ $ref: 'staff' }, half.targeting ?? null, 'off'] } },
    users,
    tests: staffTests,
    isShared: true,
    percent: 50,
    share: 12.5,
  },
];

export function contextOf({ id, country, email, version, company }: User): { targetingKey: string } & Omit<User, 'id'> {
  return { targetingKey: id, country, email, version, company };
}
