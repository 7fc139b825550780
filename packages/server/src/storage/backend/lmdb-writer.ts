import type { RootDatabaseOptions } from 'lmdb';
import type { PackedValues } from './backend.ts';
import * as format from './row-format.ts';
import type { WriterContext } from './writer-context.ts';
import { writerReader } from './writer-reader.ts';
import { writerRefill } from './writer-refill.ts';
import { type Shortage, writerRoom } from './writer-room.ts';
import { writerRows } from './writer-rows.ts';

export interface WriterData {
  /** File URL from which the package `lmdb` is resolved. */
  readonly requireFrom: string;
  readonly path: string;
  readonly root: RootDatabaseOptions;
  readonly table: { readonly keyEncoding: 'binary'; readonly encoding: 'binary' };
  readonly tables: readonly string[];
  /** Shared count of the reads that were sent and not yet looked up. */
  readonly backlog: Int32Array;
}

export type WriterRequest =
  /** Sent before the chunks of a commit that empties all tables except `local` first. */
  | { readonly kind: 'clear' }
  /** Carries rows, and the number of the file's last page after the commit before. */
  | { readonly kind: 'chunk'; readonly chunk: ArrayBuffer; readonly isLast: boolean; readonly lastPage: number }
  /** Sets whether a commit that finds the disk full waits for space, or fails. Initially it fails. */
  | { readonly kind: 'waitForRoom'; readonly mayWait: boolean }
  /** Asks the writer to check whether there is enough space again. */
  | { readonly kind: 'checkRoom' }
  /** Asks for the committed values of keys of equal length, which lie one after the other. */
  | { readonly kind: 'read'; readonly table: number; readonly keys: Uint8Array; readonly keyBytes: number }
  | { readonly kind: 'close' };

export type WriterReply =
  | { readonly kind: 'committed' }
  /** Refuses a commit, because the file's header is damaged. */
  | { readonly kind: 'damaged' }
  /** Answers a read. */
  | ({ readonly kind: 'values' } & PackedValues)
  | { readonly kind: 'failed'; readonly error: string; readonly code?: string }
  /** Reports that there is less space than there should be, or, with undefined, enough again. A commit may be waiting for it. */
  | { readonly kind: 'room'; readonly shortage: Shortage | undefined };

const parts = { writerReader, writerRefill, writerRoom, writerRows };

/**
 * Returns the program of the writer thread as source text (`Worker` with `eval`), so that it runs the same way from TypeScript
 * sources, from the build and from a bundle, without a file to find at run time. So `run` and the parts can refer to nothing outside
 * themselves but types. Their inner functions are methods or have no name, because some compilers wrap named functions in a helper.
 */
export function writerProgram(): string {
  const listed = Object.entries(parts).map(([name, part]) => `${name}: ${part}`);
  return `(${run})(${JSON.stringify(format)}, { ${listed.join(', ')} })`;
}

/**
 * Runs the thread that writes to LMDB. It receives a commit as packed rows in one or more chunks, and answers when the transaction is
 * durable. Between commits, it looks up values for the main thread. `DESIGN.md` says why it is a separate thread.
 *
 * An exiting process, or the termination of a worker, stops this thread wherever its JavaScript is. The engine's mutex must not
 * be held then, because the engine's clean-up would wait for it forever. So no transaction is open while JavaScript runs: this
 * program only lists the rows, and the engine writes the whole list on a thread of libuv's pool, which Node waits for.
 */
function run(format: WriterContext['format'], { writerReader, writerRefill, writerRoom, writerRows }: typeof parts): void {
  const { parentPort, workerData } = process.getBuiltinModule('node:worker_threads');
  const { crc32 } = process.getBuiltinModule('node:zlib');
  const fs = process.getBuiltinModule('node:fs');
  const data: WriterData = workerData;
  const lmdb: typeof import('lmdb') = process.getBuiltinModule('node:module').createRequire(data.requireFrom)('lmdb');
  const root = lmdb.open(data.path, data.root);
  const stores = data.tables.map((name) => root.openDB<Uint8Array, Uint8Array>({ name, ...data.table }));
  const file = fs.openSync(`${data.path}/data.mdb`, 'r+');
  const context: WriterContext = { fs, crc32, format, path: data.path, root, tables: data.tables, stores };
  const read = writerReader(context);
  const refill = writerRefill(context);
  const reserve = writerRoom(context, file, (shortage) => parentPort!.postMessage({ kind: 'room', shortage } satisfies WriterReply));

  const writer = {
    /** A commit is `filling` until its last chunk, `waiting` until it has room, and `writing` until its one reply. */
    state: 'idle' as 'idle' | 'filling' | 'waiting' | 'writing',
    /** Rows of the current commit. There are none while the state is `idle`. */
    rows: writerRows(context),
    /** Unless this is set, no commit stays `waiting` beyond the current request. */
    mayWait: false,
    /** Last page of the previous commit. An intact file may end before it, because freed pages are not written. */
    lastPage: 0,

    end(reply: WriterReply): void {
      if (writer.state === 'idle') return;
      writer.state = 'idle';
      writer.rows = writerRows(context);
      parentPort!.postMessage(reply);
    },

    /** Checks the disk space and reports a shortage. Writes the waiting commit, if there is one and enough space for it. */
    writeIfRoom(): void {
      if (writer.state === 'writing' || writer.state === 'filling') return;
      let outcome: ReturnType<typeof reserve>;
      try {
        outcome = reserve(writer.rows, writer.lastPage, writer.state === 'waiting');
      } catch (error) {
        writer.end({ kind: 'failed', error: String(error) });
        return;
      }
      if (writer.state === 'idle') return;
      if (outcome === 'reserved') writer.write();
      else if (outcome === 'damaged') writer.end({ kind: 'damaged' });
      else if (!writer.mayWait) writer.end({ kind: 'failed', error: outcome.error, code: outcome.code });
    },

    write(): void {
      writer.state = 'writing';
      writer.rows.write().then(
        () => writer.end({ kind: 'committed' }),
        () => undefined,
      );
    },
  };

  // The engine reports to the console of this thread why a commit failed, and reports some failures nowhere else.
  console.error = (error: unknown) => writer.end({ kind: 'failed', error: String(error) });

  parentPort!.on('message', (request: WriterRequest) => {
    if (request.kind === 'close') {
      // A rejection ends the thread with an error.
      void root.close().then(() => {
        fs.closeSync(file);
        parentPort!.close();
      });
    } else if (request.kind === 'waitForRoom') {
      writer.mayWait = request.mayWait;
      if (writer.state === 'waiting') writer.writeIfRoom();
    } else if (request.kind === 'read') {
      const { bytes, ends } = read(request.table, request.keys, request.keyBytes);
      Atomics.sub(data.backlog, 0, 1);
      parentPort!.postMessage({ kind: 'values', bytes, ends } satisfies WriterReply, [bytes]);
    } else if (request.kind === 'checkRoom') {
      writer.writeIfRoom();
    } else if (request.kind === 'clear') {
      writer.rows.isEmptied = data.tables.map((name) => name !== 'local');
    } else {
      writer.rows.chunks.push(request.chunk);
      writer.state = request.isLast ? 'waiting' : 'filling';
      if (!request.isLast) return;
      writer.lastPage = request.lastPage;
      refill(writer.rows);
      writer.writeIfRoom();
    }
  });
}
