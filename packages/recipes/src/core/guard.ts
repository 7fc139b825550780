import type { Comparison, Namespace } from '@conclave/sdk';
import { ownBytes } from '@conclave/sdk/internal';

/** Gives a condition on single keys of `client` their full names, so that it means the same in a transaction of any namespace. */
export function toGuard(client: Namespace, condition: Comparison): Comparison {
  if (condition.isAbsolute === true) return condition;
  const { target, result, operand, and } = condition;
  const start = client.context.prefix;
  const full = start.length === 0 ? target : ownBytes(Buffer.concat([start, Buffer.from(target as string)]));
  return { target: full, result, operand, isAbsolute: true, and: and?.map((one) => toGuard(client, one)) };
}
