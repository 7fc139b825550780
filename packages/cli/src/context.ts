import { stat } from 'node:fs/promises';
import { userInfo } from 'node:os';
import type { Listing, Operations, OperationsOptions, Problem } from '@conclave/recipes/operations';
import type { Client, ConnectOptions, Feed } from '@conclave/sdk';
import type { Secret } from '@conclave/server/internal/secret';
import type { CommonInput } from './common-input.ts';
import { connectionOf, withConnection } from './connection.ts';
import { Failure, failureOf, missingValue } from './failure.ts';
import { readBytes, textOfFile } from './files.ts';
import { follow, type List, noticesOf } from './output/follow.ts';
import { saysNone, type View } from './output/layout.ts';
import type { Terminal } from './output/terminal.ts';
import { distrustIn, openSecrets, refusedSecret } from './secret-file.ts';

/** A command sees the recipes and logins of one `namespace`, or its `keys`, which include those of namespaces below it, or the whole `store`. */
export type Scope = 'namespace' | 'keys' | 'store';

/** Joins the problems that differ only in the prefix that the user may not read. */
function withDenialsJoined(problems: readonly Problem[]): Problem[] {
  const extents = { none: 'read no', some: 'read only some', unknown: 'not read all' };
  const isDenial = ({ readable, key }: Problem): boolean => readable !== undefined && key !== '';
  const denials = problems.filter(isDenial);
  return problems.flatMap((problem) => {
    if (problem.readable === undefined || !isDenial(problem)) return [problem];
    const alike = denials.filter(({ readable }) => readable === problem.readable);
    if (problem !== alike[0]) return [];
    const prefixes = alike.map(({ key }) => JSON.stringify(key)).join(', ');
    const message = `the user may ${extents[problem.readable]} keys below ${prefixes}, so the answer may be incomplete: grant read permission for them`;
    return [{ ...problem, message }];
  });
}

type Hider = <T>(result: T) => T;

/** View without stored text, or a function that draws one from data whose secrets are masked. */
type Drawing<T> = View | ((shown: T) => View);

/** Store, terminal and common options of one run of a command. */
export class Context {
  readonly options: CommonInput;
  readonly terminal: Terminal;
  /** Aborts on Ctrl-C, SIGTERM and SIGHUP, and when the reader of the output has gone. */
  readonly signal: AbortSignal;
  /** Exit code of a command that ends without an error. */
  exitCode = 0;
  /** Hosts of the store, once `connect` was called. */
  address: string | undefined;
  /** Prefix of all keys, once `connect` was called. */
  namespace: string | undefined;
  /** Secrets of `--secret-file`, oldest first, once `connect` was called. Empty if the connection uses none. */
  secrets: readonly Secret[] = [];
  scope: Scope = 'store';
  /**
   * Set if a user could take the answer, such as "none" or "all is well", to cover all namespaces. The command then names those that it has
   * not looked at. `show` and `list` set it for an empty table.
   */
  soundsComplete = false;
  #naming: Promise<void> | undefined;
  #client: Promise<Client> | undefined;
  /** Hides secrets, once the operations are loaded. */
  #hide: Hider | undefined;

  constructor(options: CommonInput, terminal: Terminal, signal: AbortSignal) {
    this.options = options;
    this.terminal = terminal;
    this.signal = signal;
    terminal.showsPasswords = options.reveal === true;
  }

  /** Options for every request. */
  get request(): { readonly signal: AbortSignal } {
    return { signal: this.signal };
  }

  /** Options for every recorded change. */
  get change(): { readonly signal: AbortSignal; readonly reason: string | undefined } {
    return { signal: this.signal, reason: this.options.reason };
  }

  /** Author of changes. */
  get by(): string | undefined {
    const { env } = this.terminal.host;
    try {
      return this.options.by ?? (env['CONCLAVE_BY'] || env['SUDO_USER'] || userInfo().username);
    } catch {
      // A container may run under an id that has no name.
      return env['USER'];
    }
  }

  /** Returns the client, which is within the namespace and is closed after the command. Only the first call connects and uses `more`. */
  connect(more: ConnectOptions = {}): Promise<Client> {
    this.#client ??= this.#connect(more);
    return this.#client;
  }

  async operations(more: OperationsOptions = {}): Promise<Operations> {
    const [client, { operations }] = await Promise.all([this.connect(), import('@conclave/recipes/operations'), this.hider()]);
    return operations(client, { by: this.by, ...more });
  }

  /** Prints a result: the data with `--json`, else the view. Reports the `problems` of the data. */
  show<T>(data: T, drawing: Drawing<T>): void {
    const view = this.#viewOf(data, drawing);
    this.soundsComplete ||= saysNone(view);
    if (this.options.json === true) this.terminal.printJson(data);
    else this.terminal.print(view);
    const { problems = [] } = Object(data) as Partial<Listing>;
    for (const notice of noticesOf({ problems: withDenialsJoined(this.#hide?.(problems) ?? problems) })) this.terminal.warn(notice);
    this.suggestPrefix(problems);
  }

  /** Suggests passing a prefix, if the client cannot find out which keys its user may read. */
  suggestPrefix(parts: readonly { readonly readable?: Problem['readable'] }[]): void {
    if (parts.some(({ readable }) => readable === 'unknown'))
      this.terminal.say('If the user may read the keys below a prefix, pass it as --namespace, or as the argument of tree.');
  }

  /**
   * Names the other namespaces with logins if the answer sounds complete, or if the command has no namespace although all logins do.
   * Only the first call has an effect. Never rejects.
   */
  nameOtherNamespaces(): Promise<void> {
    this.#naming ??= this.#nameOtherNamespaces().catch((error: unknown) => {
      const { kind, message } = failureOf(error, this.address);
      // Only root may list the roles.
      if (kind !== 'denied' && !this.signal.aborted) this.terminal.warn(`cannot tell whether other namespaces have logins: ${message}`);
    });
    return this.#naming;
  }

  async #nameOtherNamespaces(): Promise<void> {
    const { scope, namespace, soundsComplete } = this;
    if (scope === 'store' || this.#client === undefined) return;
    if (!soundsComplete && (scope === 'keys' || namespace !== undefined)) return;
    const { places, isAlsoHere } = await (await this.operations()).access.elsewhere(undefined, this.request);
    if (places === null || (isAlsoHere && !soundsComplete)) return;
    const here = namespace === undefined ? 'No namespace was given' : `This covers only the namespace "${namespace}"`;
    this.terminal.say(`${here}, but there are logins ${places}. Choose where to look with --namespace.`);
  }

  /** Shows a list once, or with `--watch` until Ctrl-C. Returns the last result. */
  async list<T extends Partial<Listing>>(list: List<T>): Promise<T | undefined> {
    const hide = await this.hider();
    if (this.options.watch === true) {
      // The list may become empty at any time, and must not wait for the roles.
      this.soundsComplete = true;
      void this.nameOtherNamespaces();
      return await follow({ ...list, view: (result) => list.view(hide(result)) }, this, hide);
    }
    const whole = await list.read();
    const result = list.select?.(whole) ?? whole;
    this.show(result, list.view);
    return result;
  }

  /** Returns a result without its secrets, for a warning, an error, or a view of other data than `--json` prints. */
  async forPeople<T>(result: T): Promise<T> {
    return (await this.hider())(result);
  }

  /** Returns the function behind `forPeople`, which hides nothing with `--reveal`. */
  async hider(): Promise<Hider> {
    this.#hide ??= this.options.reveal === true ? (result) => result : (await import('@conclave/recipes/operations')).withoutSecrets;
    return this.#hide;
  }

  /** Yields the results of a feed, and ends without an error when the command is interrupted. */
  async *results<T>(feed: Feed<T>): AsyncGenerator<T> {
    if (this.signal.aborted) return;
    const close = (): void => feed.close();
    this.signal.addEventListener('abort', close);
    try {
      yield* feed;
    } finally {
      this.signal.removeEventListener('abort', close);
    }
  }

  /**
   * Shows what the command is about to do, and asks. Returns false for `--dry-run`, after which the command must return.
   *
   * @param plan - data for the drawing, and for `--dry-run --json`
   * @throws Failure if the answer is no, or nobody can be asked
   */
  async confirm<T extends object>(question: string, drawing: Drawing<T>, plan = {} as T): Promise<boolean> {
    if (this.isDryRun(drawing, plan)) return false;
    if (this.options.yes === true) return true;
    this.terminal.say(this.#viewOf(plan, drawing), this.#place());
    if (!this.terminal.canAsk)
      throw new Failure('unconfirmed', 'nothing was changed, because there is no terminal to ask: pass --yes to go ahead');
    if (/^y(es)?$/i.test((await this.terminal.ask(`${question} [y/N] `, { signal: this.signal })).trim())) return true;
    throw new Failure('unconfirmed', 'nothing was changed');
  }

  /** Returns whether `--dry-run` is given, and then shows what the command would do. For changes that need no question. */
  isDryRun<T extends object>(drawing: Drawing<T>, plan = {} as T): boolean {
    if (this.options.dryRun !== true) return false;
    this.show({ ...plan, store: this.address ?? null, namespace: this.namespace ?? null, isDryRun: true }, drawing);
    this.terminal.say(this.#place(), 'Dry run: nothing was changed.');
    return true;
  }

  /** Returns a text whose commands have the connection options of this run. The hints of a `Failure` get them anyway. */
  withConnection(text: string): string {
    return withConnection(text, this.options);
  }

  /** Returns the content of a file, or of the standard input for `-`. */
  readBytes(path: string): Promise<Buffer> {
    return readBytes(path, this.terminal.host.stdin, this.signal);
  }

  /** Returns the same as text, from any encoding that editors save. */
  async readText(path: string): Promise<string> {
    return textOfFile(await this.readBytes(path), path);
  }

  /** Returns a value from its argument, from `--file`, from a pipe or from a hidden prompt. */
  async readValue(argument: string | undefined, file: string | undefined): Promise<string | Buffer> {
    if (argument !== undefined && file !== undefined) throw new Failure('usage', 'pass a value or --file, not both');
    if (argument !== undefined || file !== undefined) return argument ?? (await this.readBytes(file ?? '-'));
    const value = this.terminal.canAsk
      ? await this.terminal.ask('Value (not shown): ', { signal: this.signal, isHidden: true })
      : await this.readBytes('-');
    // An unset variable in a script must not empty a value.
    if (value.length <= 5 && /^\ufeff?(\r?\n)?$/.test(value.toString())) throw missingValue();
    return value;
  }

  /** Obeys `--dry-run`, and asks before a file is replaced. */
  async mayWrite(file: string): Promise<boolean> {
    const isThere = await stat(file).then(
      (found) => found.isFile(),
      () => false,
    );
    return isThere
      ? await this.confirm('Replace it?', `This replaces the file ${file}.`, { file })
      : !this.isDryRun(`This writes the file ${file}.`, { file });
  }

  async close(): Promise<void> {
    // The command has reported a failure to connect.
    await (await this.#client?.catch(() => undefined))?.close();
  }

  #viewOf<T>(data: T, drawing: Drawing<T>): View {
    if (typeof drawing !== 'function') return drawing;
    if (this.#hide === undefined) throw new Error('a command must call cli.operations() before it draws stored data');
    return drawing(this.#hide(data));
  }

  /** Names the store for a question or a dry run, if the command uses one. */
  #place(): View {
    const { address, namespace } = this;
    return (
      address !== undefined &&
      `The store is ${address}, ${namespace === undefined ? 'without a namespace' : `with the namespace "${namespace}"`}.`
    );
  }

  async #connect(more: ConnectOptions): Promise<Client> {
    const { env } = this.terminal.host;
    const connection = connectionOf(this.options, env);
    const { address, where, options, user, password } = connection;
    this.address = address;
    this.namespace = options.namespace;
    if (env['ETCDCTL_INSECURE_SKIP_TLS_VERIFY'] === 'true')
      this.terminal.warn(
        'ETCDCTL_INSECURE_SKIP_TLS_VERIFY is ignored, because certificates are always checked. Pass a self-signed one as --cacert',
      );
    if (user === undefined && this.options.passwordFile !== undefined) throw new Failure('usage', '--password-file needs --user');
    const login = user === undefined ? {} : { credentials: { username: user, password: password ?? (await this.#passwordOf(user)) } };
    const { secrets, options: ofSecrets } = await openSecrets(connection);
    this.secrets = secrets;
    // A character that is percent-encoded in the URL is deliberate, and the SDK accepts any in bytes.
    const meant = connection.isNamespaceEncoded && { namespace: Buffer.from(options.namespace ?? '') };
    const all = { identity: { application: 'conclave' }, signal: this.signal, ...options, ...meant, ...ofSecrets, ...login, ...more };
    // A client that connects lazily would wait for the files to be renewed.
    const problem = more.lazy && options.tls && (await (await import('@conclave/wire/certificates')).tlsProblemOf(options.tls));
    if (problem) throw failureOf({ code: 'invalid-argument', outcome: 'not-applied', message: problem.message });
    const { connect } = await import('@conclave/sdk');
    return await (where === undefined ? connect(all) : connect(where, all)).catch((error: unknown) => {
      throw distrustIn(Object(error).details?.endpoints ?? [], connection) ?? refusedSecret(error, connection) ?? error;
    });
  }

  async #passwordOf(user: string): Promise<string> {
    const { passwordFile } = this.options;
    if (passwordFile !== undefined) return (await this.readText(passwordFile)).split('\n', 1)[0] ?? '';
    if (this.terminal.canAsk) return await this.terminal.ask(`Password of ${user}: `, { signal: this.signal, isHidden: true });
    throw new Failure('usage', `the user ${user} needs a password: set CONCLAVE_PASSWORD, or pass --password-file`);
  }
}
