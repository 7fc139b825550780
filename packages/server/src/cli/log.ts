import { appendFileSync, openSync } from 'node:fs';
import { isBytes, isError, type Logger } from '@conclave/wire';
import { commandSettings, type LogLevel, type ValuesOf } from '../settings.ts';
import { UsageError } from './flag.ts';

export type LogSettings = Pick<ValuesOf<typeof commandSettings>, 'logLevel' | 'logFormat' | 'logOutputs'>;

/**
 * Returns a logger that writes lines with `level`, `ts` and `msg`, as etcd does, and the fields; `err` is written as `error`. Fields that JSON cannot
 * express are converted: a bigint to hexadecimal text, an error to its message, bytes to base64.
 *
 * @param wall returns milliseconds since 1970
 * @throws UsageError if a file cannot be opened
 */
export function openLog({ logLevel, logFormat, logOutputs }: LogSettings, wall: () => number): Logger {
  // The reason for an exit is logged as an error, and must appear at every level.
  const lowest = Math.min(severityOf(logLevel), severityOf('error'));
  const names = logOutputs.map((name) => (name === 'default' || name === 'systemd/journal' ? 'stderr' : name));
  const outputs = [...new Set(names.length > 0 ? names : ['stderr'])].map(openOutput);
  const at =
    (level: LogLevel) =>
    ({ err, ...others }: { readonly err?: unknown }, msg: string): void => {
      if (severityOf(level) < lowest) return;
      const fields = err === undefined ? others : { ...others, error: err };
      const ts = new Date(wall()).toISOString();
      const line =
        logFormat === 'json'
          ? JSON.stringify({ level, ts, msg, ...fields }, convert)
          : [ts, level, JSON.stringify(msg).slice(1, -1), JSON.stringify(fields, convert)].join('\t');
      for (const write of outputs) write(`${line}\n`);
    };
  return { debug: at('debug'), info: at('info'), warn: at('warn'), error: at('error') };
}

function openOutput(name: string): (line: string) => void {
  if (name === 'stderr' || name === 'stdout') return (line) => process[name].write(line);
  let file: number;
  try {
    file = openSync(name, 'a', 0o600);
  } catch (error) {
    throw new UsageError(1, `cannot open a file of --log-outputs: ${isError(error) ? error.message : String(error)}`);
  }
  return (line) => {
    try {
      appendFileSync(file, line);
    } catch {
      // A full disk must neither end the member nor hide the line that reports it.
      process.stderr.write(line);
    }
  };
}

function severityOf(level: LogLevel): number {
  return commandSettings.logLevel.values.indexOf(level);
}

function convert(_name: string, value: unknown): unknown {
  if (typeof value === 'bigint') return value.toString(16);
  if (isError(value)) return value.message;
  return isBytes(value) ? Buffer.from(value).toString('base64') : value;
}
