import type { Namespace } from '@conclave/sdk';
import { count, grouped } from '@conclave/sdk/internal';
import type { ListQuery } from '../../core/listings/listing.ts';
import type { Selection } from '../../core/listings/name-filter.ts';
import { valueMax } from '../../counter/layout.ts';
import { type CounterInfo, type CounterList, counterQuery } from '../counter/operations.ts';
import { type RateLimitInfo, type RateLimitList, rateLimitQuery } from '../rate-limit/operations.ts';
import { commandLine, type Examination, type Fault, summaryOf } from './finding.ts';

/** Counters, ids and rate limits, which share an area as they share a screen. */
type Counts = Pick<CounterList, 'counters' | 'ids' | 'hasMore'> & Pick<RateLimitList, 'rateLimits'>;

/** Share of the range of a counter from which it is reported. */
const rangeWarning = 0.99;
/** Time to pay back a debt from which a rate limit is reported. A limit that is merely used up does its job. */
const debtMsMax = 60_000;

export function countsQuery(selection: Selection, client: Namespace): ListQuery<Counts> {
  const counters = counterQuery(selection);
  const rateLimits = rateLimitQuery(selection, client);
  return {
    subject: 'the counters and rate limits',
    prefixes: [...counters.prefixes, ...rateLimits.prefixes],
    async build(kvs, problems) {
      const numbers = await counters.build(kvs, problems);
      const limits = await rateLimits.build(kvs, problems);
      return { ...numbers, ...limits, hasMore: numbers.hasMore || limits.hasMore };
    },
  };
}

export function examineCounters({ counters, ids, rateLimits, hasMore }: Counts): Examination {
  const facts = [
    counters.length > 0 && count(counters.length, 'counter'),
    ids.length > 0 && count(ids.length, 'id sequence'),
    rateLimits.length > 0 && count(rateLimits.length, 'rate limit'),
  ];
  return {
    faults: [...counters.filter(isNearEnd).map(counterFault), ...ids.filter(isNearEnd).map(idsFault), ...rateLimits.flatMap(debtFault)],
    summary: summaryOf(facts, hasMore),
  };
}

function isNearEnd({ value }: CounterInfo): boolean {
  return Math.abs(value) >= rangeWarning * valueMax;
}

function counterFault({ name, value }: CounterInfo): Fault {
  const isAtEnd = Math.abs(value) === valueMax;
  return {
    code: 'counter-full',
    severity: isAtEnd ? 'critical' : 'warning',
    subject: name,
    title: `The counter ${name} is ${isAtEnd ? 'at' : 'near'} the end of its range`,
    evidence: [`it is ${grouped(value)}, and add fails beyond ${grouped(Math.sign(value) * valueMax)}`],
    cure: 'Set it back if the programs allow that, or count in larger units.',
    command: commandLine('counters set', [name, '0']),
  };
}

function idsFault({ name, value }: CounterInfo): Fault {
  const isAtEnd = value === valueMax;
  return {
    code: 'ids-used-up',
    severity: isAtEnd ? 'critical' : 'warning',
    subject: name,
    title: `The ids ${name} are ${isAtEnd ? '' : 'nearly '}used up`,
    evidence: [`they are reserved up to ${grouped(value)}, and end at ${grouped(valueMax)}`],
    cure: 'Ids cannot be lowered. Move the programs to ids with another name, and keep the two kinds apart.',
    command: commandLine('counters', [], [`--prefix=${name}`]),
  };
}

function debtFault({ name, limit, perMs, used, reportedAt }: RateLimitInfo): Fault[] {
  // The list rounds the tokens up.
  if (((used - 1 - limit) * perMs) / limit <= debtMsMax) return [];
  return [
    {
      code: 'rate-limit-overdrawn',
      severity: 'warning',
      subject: name,
      title: `The rate limit ${name} is overdrawn, and gives no tokens for more than a minute`,
      evidence: [`${grouped(used)} tokens are in use, with a limit of ${grouped(limit)}`, `the latest were reported at ${reportedAt}`],
      cure: 'It recovers by itself. Each process can overdraw it by one batch: lower batch to about limit / processes, or use strict.',
      command: commandLine('rate-limits', [], [`--prefix=${name}`]),
    },
  ];
}
