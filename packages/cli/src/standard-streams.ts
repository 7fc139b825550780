import { type BigIntStats, fstatSync, write, writeSync } from 'node:fs';
import { Writable } from 'node:stream';
import { setTimeout } from 'node:timers';
import { isatty } from 'node:tty';

/** Pause before the next write to a full pipe that another process has made non-blocking. */
const retryMs = 5;

/**
 * Replaces Node's streams for stdout and stderr, unless they are terminals. Node's make a pipe non-blocking for all processes that
 * share it, and lose the rest of a write that fills a disk. Node opens them by itself, for example when a socket closes.
 */
export function replaceStandardStreams(): void {
  if (process.platform === 'win32') return;
  const out = statsOf(1);
  const err = statsOf(2);
  const stdout = streamOf(1, out);
  const isShared = isPipe(err) && err.ino !== 0n && err.ino === out.ino && err.dev === out.dev;
  const stderr = isShared ? inOrderWith(stdout) : streamOf(2, err);
  if (!isatty(1)) Object.defineProperty(process, 'stdout', { value: stdout });
  if (!isatty(2)) Object.defineProperty(process, 'stderr', { value: stderr });
}

/**
 * Returns the status of a descriptor that may be a pipe. Without `bigint`, the result would stay in a buffer that Node's `realpathSync`
 * reads. That would then stop resolving links, and load a linked package under two paths.
 */
export function statsOf(fd: number): BigIntStats {
  return fstatSync(fd, { bigint: true });
}

function streamOf(fd: number, stats: BigIntStats): Writable {
  return new Writable({
    writev(chunks, done) {
      const bytes = Buffer.concat(chunks.map(({ chunk }) => chunk));
      if (isPipe(stats)) void writeToPipe(fd, bytes).then(done);
      else done(writeToFile(fd, bytes));
    },
  });
}

/** Returns a stream that writes through another, so that data and talk keep their order in a pipe that takes both. */
function inOrderWith(stream: Writable): Writable {
  return new Writable({
    write(chunk, _, done) {
      stream.write(chunk);
      done();
    },
  });
}

function isPipe(stats: BigIntStats): boolean {
  return stats.isFIFO() || stats.isSocket();
}

function writeToFile(fd: number, bytes: Buffer): Error | undefined {
  try {
    for (let at = 0; at < bytes.length;) at += writeSync(fd, bytes, at);
    return undefined;
  } catch (error) {
    return error as Error;
  }
}

/** Writes in another thread, so that a slow reader holds up neither a lease nor a signal. */
function writeToPipe(fd: number, bytes: Buffer): Promise<Error | undefined> {
  return new Promise((resolve) => {
    const writeFrom = (at: number): void => {
      if (at === bytes.length) resolve(undefined);
      else
        write(fd, bytes, at, (error, count) => {
          if (error === null) writeFrom(at + count);
          else if (error.code === 'EAGAIN') setTimeout(writeFrom, retryMs, at);
          else resolve(error);
        });
    };
    writeFrom(0);
  });
}
