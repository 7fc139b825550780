// Stands for a pool of connections: it is slow, and fails once it is closed.
import { setTimeout as sleep } from 'node:timers/promises';

let isClosed = false;

export const database = {
  async write(text: string): Promise<void> {
    await sleep(50);
    if (isClosed) throw new Error(`the database is closed, and cannot write "${text}"`);
    console.log(text);
  },
  close(): void {
    isClosed = true;
    console.log('the database is closed');
  },
};
