import { cluster } from '@conclave/testing';
import { expect, onTestFinished, test } from 'vitest';

test('a claimed session can be neither claimed again nor taken back', async () => {
  const c = await cluster({ size: 1 });
  onTestFinished(() => c.close());
  const owner = await c.client();
  const successor = await c.client();
  const rival = await c.client();
  const session = await c.run(owner.session());
  const token = await c.run(session.handOver());
  await c.run(successor.session({ from: token }));
  await expect(c.run(rival.session({ from: token }))).rejects.toMatchObject({ code: 'session-claimed' });
  await expect(c.run(session.takeBack())).rejects.toMatchObject({ code: 'session-claimed' });
});
