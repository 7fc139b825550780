import { once } from 'node:events';
import { type AddressInfo, createServer } from 'node:net';
import { expect, onTestFinished, test } from 'vitest';
import { listenAt } from './ports.ts';

/** Stands in for macOS, where listening succeeds although the port is taken. */
const listen = async (port: number): Promise<number> => port;

test('a port that answers counts as in use, although it could be bound', async () => {
  const other = createServer((socket) => socket.destroy()).listen(0, '127.0.0.1');
  onTestFinished(() => void other.close());
  await once(other, 'listening');
  const { port } = other.address() as AddressInfo;
  const choice = { option: '--port', given: undefined, defaultPort: port, host: '127.0.0.1' };
  expect(await listenAt(choice, listen)).toBe(0);
  await expect(listenAt({ ...choice, given: port }, listen)).rejects.toThrow('is in use');
  await once(other.close(), 'close');
  expect(await listenAt(choice, listen)).toBe(port);
});
