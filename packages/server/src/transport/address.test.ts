import dns from 'node:dns';
import { Socket } from 'node:net';
import { systemRuntime } from '@conclave/wire';
import { expect, onTestFinished, test, vi } from 'vitest';
import { defaultSettings } from '../settings.ts';
import { MemberTls } from '../tls/member-tls.ts';
import { dialPeer } from './address.ts';

test.each(['plain', 'tls'] as const)('gives each address of a name half of the time for a %s connection', (security) => {
  // The lookup never ends, so no packet is sent.
  vi.spyOn(dns, 'lookup').mockImplementation((() => undefined) as unknown as typeof dns.lookup);
  const connect = vi.spyOn(Socket.prototype, 'connect');
  onTestFinished(() => void vi.restoreAllMocks());
  const { peer } = new MemberTls(systemRuntime(), defaultSettings, { client: [], metrics: [], peer: [] });
  dialPeer({ host: 'silent.test', port: 2380, security, withinMs: 6_000 }, peer, () => undefined).destroy();
  expect(connect.mock.calls.flat(2)[0]).toMatchObject({ host: 'silent.test', autoSelectFamilyAttemptTimeout: 3_000 });
});
