import { VirtualRuntime } from '@conclave/testing';
import { describe, expect, it } from 'vitest';
import { Loop } from './loop.ts';

function started(): { loop: Loop; events: string[] } {
  const events: string[] = [];
  const loop = new Loop({
    runtime: new VirtualRuntime(),
    round() {
      events.push('round');
      return false;
    },
    onRest() {},
    onEnd() {},
    fatal(error) {
      throw error;
    },
  });
  loop.start();
  return { loop, events };
}

describe('Loop', () => {
  it('runs one round for a burst of work, without waiting for the end of the turn', async () => {
    const { loop, events } = started();
    for (const name of ['a', 'b', 'c']) loop.take(() => events.push(name));
    await Promise.resolve();
    expect(events).toEqual(['a', 'b', 'c', 'round']);
  });

  it('runs no round for a burst after it has ended', async () => {
    const { loop, events } = started();
    loop.take(() => events.push('a'));
    loop.end();
    await Promise.resolve();
    expect(events).toEqual(['a']);
  });
});
