/** The program that uses the backup folder for `serve`. Its argument is the folder. */
import { once } from 'node:events';
import { messageWithCauses } from '../../message-with-causes.ts';
import type { Slicer } from '../../mvcc/slicer.ts';
import { backupFolderAt, FullFolderError } from '../backups/backup-folder.ts';
import type { Call, Continuation, Reply } from './messages.ts';
import { checkMounts, isUnreachable } from './mounts.ts';

/** Pages that are verified between two signs of life. */
const slicePages = 1_000;
const folder = backupFolderAt(process.argv[2]!);

async function exchange<T extends Call | Continuation>(reply?: Reply): Promise<T> {
  if (reply !== undefined) process.send?.(reply);
  const [message] = await once(process, 'message');
  if (message.kind === 'abandon') throw new Error('the backup was abandoned');
  return message;
}

async function* blobs(): AsyncGenerator<Uint8Array> {
  for (;;) {
    const { bytes } = await exchange<Continuation & { kind: 'blob' }>({ kind: 'blob-wanted' });
    if (bytes === undefined) return;
    yield bytes;
  }
}

let pages = 0;
const slicer: Slicer = {
  isSpent: () => ++pages % slicePages === 0,
  nextSlice: async () => void (await exchange({ kind: 'busy' })),
};

async function perform(call: Call): Promise<unknown> {
  await checkMounts(folder.path);
  if (call.kind === 'store') return folder.store({ ...call.backup, blobs: blobs(), slicer });
  if (call.kind === 'room') return folder.room(call.dataDir);
  return call.kind === 'remove' ? folder.remove(call.paths) : folder[call.kind]();
}

function problemOf(error: Error): (Reply & { kind: 'failed' })['problem'] {
  if (error instanceof FullFolderError) return 'full';
  return isUnreachable(error) ? 'unreachable' : 'other';
}

async function serveCalls(): Promise<never> {
  for (let reply: Reply | undefined; ;) {
    reply = await perform(await exchange<Call>(reply)).then(
      (result): Reply => ({ kind: 'done', result }),
      (error: Error): Reply => ({
        kind: 'failed',
        message: error.message,
        cause: error.cause === undefined ? undefined : messageWithCauses(error.cause),
        problem: problemOf(error),
      }),
    );
  }
}

// An ordinary exit would wait for a thread that hangs.
process.on('disconnect', () => process.kill(process.pid, 'SIGKILL'));
// A terminal and systemd send these to all processes. `serve` ends this one when it has stopped its backups.
for (const signal of ['SIGINT', 'SIGTERM', 'SIGHUP']) process.on(signal, () => undefined);
void serveCalls();
