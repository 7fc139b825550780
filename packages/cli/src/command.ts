import type { ChangeKind } from '@conclave/recipes/operations';
import type { Context } from './context.ts';

/** Command as plain data. The parser, the help, the completion and the reference are all derived from it. */
export interface Command<Input = never> {
  readonly name: string;
  /** Line in the list of commands, without a full stop. */
  readonly summary: string;
  /** Paragraphs for the help of this command. */
  readonly details?: readonly string[];
  /** Pairs of a question or purpose, and a line for a shell. */
  readonly examples: readonly (readonly [purpose: string, line: string])[];
  /** Arguments in their order, by `<required>`, `[optional]` or `<several...>`. */
  readonly arguments?: Parameters;
  /** Options by `--switch` or `--name <value>`. */
  readonly options?: Parameters;
  readonly verbs?: readonly Command[];
  /** Advice for words that are no verbs, but that users try as such. */
  readonly verbHints?: ReadonlyMap<string, string>;
  /** Kind of the changes that its verbs record, which `conclave changes --kind` then offers. */
  readonly changeKind?: ChangeKind;
  /** Set if the last argument is a program, which must follow `--`. The command then handles the signals itself. */
  readonly runsProgram?: boolean;
  /** Set if the command handles the signals itself, although it runs no program. */
  readonly ownsSignals?: boolean;
  /** Receives arguments and options under their names in camelCase. A command that has only verbs prints its help. */
  run?(input: Input, cli: Context): Promise<void>;
  /** Returns the names that the shell may offer after the arguments that are typed so far. */
  complete?(typed: readonly string[], cli: Context, begun: string): Promise<readonly string[]>;
}

/** Parameters by their syntax. A text stands for `{ help }`. */
export type Parameters = Readonly<Record<string, string | Parameter>>;

export interface Parameter {
  readonly help: string;
  /** Converts the text, or throws an error that says what is expected. See `values.ts`. */
  readonly parse?: (text: string) => unknown;
  /** Text that is taken if the parameter is missing. It goes through `parse`. */
  readonly default?: string;
  readonly choices?: readonly string[];
  /** Collects the values of an option that is given several times. The result is undefined without any. */
  readonly isRepeatable?: boolean;
}

export function parametersOf(parameters: Parameters = {}): (readonly [syntax: string, Parameter])[] {
  return Object.entries(parameters).map(([syntax, given]) => [syntax, typeof given === 'string' ? { help: given } : given]);
}

/** Returns whether a command changes the store or a file. Each such command has `--dry-run`. */
export function isChange({ options }: Command): boolean {
  return options?.['--dry-run'] !== undefined;
}

/** Option of lists, which `cli.list` obeys. */
export const watchOption: Parameters = { '--reveal': 'Show secret values', '-w, --watch': 'Keep showing changes until Ctrl-C' };

/** Option of recorded changes, which `cli.change` carries. */
export const reasonOption: Parameters = { '--reason <text>': 'Reason to record with the change' };

/** Option of changes that need no question, which `cli.isDryRun` obeys. */
export const dryRunOption: Parameters = { '--dry-run': 'Show what would be done, and change nothing' };

/** Options of commands that destroy, which `cli.confirm` obeys. */
export const confirmOptions: Parameters = { '-y, --yes': 'Do not ask', ...dryRunOption };

/** Option of imports. If the file differs, the command sets `cli.exitCode` to that of `differs`. It needs `--dry-run`. */
export const exitCodeOption: Parameters = { '--exit-code': 'With --dry-run, exit with 13 if the file differs from the store' };

/** Options that every command takes, before or after its name. */
export const commonOptions: Parameters = {
  '--url <url>': 'Store, as host:port,… or etcd://user@host:port/namespace. Default: CONCLAVE_URL, ETCDCTL_ENDPOINTS or 127.0.0.1:2379',
  '--endpoints <list>': 'The same as --url',
  '--namespace <prefix>': 'Prefix of all keys. A slash is added after a letter or digit. Default: that of the URL',
  '--secret-file <file>': 'Secret of a cluster of conclave serve, to log in as root over TLS. Default: CONCLAVE_SECRET_FILE',
  '--user <name>': 'User. The password comes from CONCLAVE_PASSWORD, ETCDCTL_PASSWORD, --password-file or a prompt',
  '--password-file <file>': 'File whose first line is the password',
  '--cacert <file>': 'CA certificates to trust for TLS',
  '--cert <file>': 'Client certificate for TLS',
  '--key <file>': 'Private key of the client certificate',
  '--timeout <duration>': 'Time to wait for the connection, and for each request. Default: 5s',
  '--by <name>': 'Author to record with changes. Default: CONCLAVE_BY or your login name',
  '--json': 'Print JSON for scripts',
};
