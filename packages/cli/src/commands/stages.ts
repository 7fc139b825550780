/** Shared by `config set`, `config unset` and `flags rollout`: the options of a change in stages, its progress and its end. */
import type { StagedOutcome, StagedRun, StagedState, StageOptions } from '@conclave/recipes/operations';
import type { Parameters } from '../command.ts';
import type { Context } from '../context.ts';
import { Failure, type FailureKind } from '../failure.ts';
import { line } from '../output/layout.ts';
import { brief, duration, type Text } from '../output/text.ts';
import type { Check } from '../program/check.ts';
import { parseDuration } from '../values.ts';

export interface StageInput {
  readonly stages?: readonly string[];
  readonly soak?: number;
  readonly check?: string;
}

/** @param help - text for `--stages` */
export function stageOptions(help: string): Parameters {
  return {
    '--stages <list>': { help, parse: (text) => text.split(',') },
    '--soak <duration>': { help: 'Time for which each stage must go well. Default: 1m', parse: parseSoak },
    '--check <command>': { help: 'Line for a shell that must exit with 0 during and after each soak', parse: parseCheck },
  };
}

/** @param subject - the variables that name what is changed */
export function checkDetails(subject: string): string {
  return `--check runs every 10s during a soak and once after it, for up to 5m. It gets the number of the stage in CONCLAVE_STAGE, its size in CONCLAVE_STAGE_SIZE, and ${subject}. Its last line of output is the reason of a failure. A pipe fails if any of its programs does.`;
}

const failureKinds: Readonly<Record<Exclude<StagedOutcome, 'running' | 'completed'>, FailureKind>> = {
  failed: 'unfinished',
  aborted: 'unfinished',
  superseded: 'conflict',
  interrupted: 'unavailable',
  unknown: 'unknown-outcome',
};

/** Change in stages, as the command line asks for it. */
export class Stages {
  readonly #cli: Context;
  readonly #stages: readonly string[];
  readonly #soakMs: number;
  readonly #check: Check | undefined;

  private constructor(cli: Context, { stages = [], soak = 60_000 }: StageInput, check: Check | undefined) {
    this.#cli = cli;
    this.#stages = stages;
    this.#soakMs = soak;
    this.#check = check;
  }

  /** Returns undefined without `--stages`. @throws Failure for an option that needs it, and for a check that cannot be run */
  static async of(input: StageInput & { readonly also?: unknown }, cli: Context): Promise<Stages | undefined> {
    const { stages, check } = input;
    const stray = (['soak', 'check', 'also'] as const).find((name) => input[name] !== undefined);
    if (stages === undefined && stray !== undefined) throw new Failure('usage', `--${stray} needs --stages, such as --stages 10%,100%`);
    if (stages === undefined) return undefined;
    if (check === undefined) return new Stages(cli, input, undefined);
    const { Check } = await import('../program/check.ts');
    return new Stages(cli, input, new Check(check, cli.terminal.host.env));
  }

  /** Returns the options for the operations. @param variables - tell the check what is changed */
  options(variables: Readonly<Record<string, string>>): StageOptions {
    const stages = this.#stages;
    const check = this.#check;
    return {
      ...this.#cli.change,
      stages,
      soakMs: this.#soakMs,
      check:
        check &&
        (({ stage, signal }) =>
          check.run({ ...variables, CONCLAVE_STAGE: `${stage}`, CONCLAVE_STAGE_SIZE: `${stages[stage - 1]}`.trim() }, signal)),
    };
  }

  /** Sentence that describes the soak time and the check, for a plan. */
  get course(): string {
    return `Each stage soaks for ${duration(this.#soakMs)}, ${this.#check === undefined ? 'without a check' : 'and must pass the check'}.`;
  }

  /**
   * Tells the progress in lines that are never redrawn, and resolves with the last state if the run has completed.
   *
   * @param reach - says who has the change in a stage that soaks
   * @param hints - follow the message of a run that has not completed
   * @param isSecret - hides the output of the check, which may quote the value
   * @throws Failure after any other outcome. With `--json`, the last state is printed first.
   */
  async follow<State extends StagedState>(
    run: StagedRun<State>,
    { reach, hints, isSecret = false }: { isSecret?: boolean; reach(state: State): Text; hints?(state: State): readonly string[] },
  ): Promise<State> {
    const { terminal, options } = this.#cli;
    const say = ({ stage, stages }: State, ...text: readonly Text[]): void =>
      terminal.say(line(`Stage ${stage} of ${stages.length} (${stages[stage - 1]}): `, ...text));
    let last: State | undefined;
    run.status().subscribe((state) => {
      const { stage, phase, isSynced, soakMs } = state;
      if (phase === 'ended') return;
      if (isSynced !== (last?.isSynced ?? true)) terminal.say(isSynced ? 'The store answers again.' : 'The store does not answer.');
      if (last !== undefined && stage > last.stage) say(last, 'passed.');
      const isNew = stage !== last?.stage || phase !== last.phase;
      if (isNew && phase === 'soaking') say(state, reach(state), `. Soaking for ${duration(soakMs)}.`);
      last = state;
    });
    await this.#showCheckOutput(isSecret);
    const end = await run.result;
    await this.#check?.ended();
    if (end.outcome === 'completed' || end.outcome === 'running') return end;
    if (options.json === true) terminal.printJson(end);
    throw new Failure(failureKinds[end.outcome], end.message ?? end.outcome, ...(hints?.(end) ?? []));
  }

  /** Shows each line once. Lines that differ only in their numbers, such as times, count as the same. */
  async #showCheckOutput(isSecret: boolean): Promise<void> {
    if (this.#check === undefined) return;
    const { terminal } = this.#cli;
    const hide = await this.#cli.hider();
    const shown = new Set<string>();
    const patternOf = (text: string): string => text.replaceAll(/[\d\s]+/g, ' ');
    this.#check.onOutput = (lines, hasPassed) => {
      const added = lines.filter((text) => !hasPassed || !shown.has(patternOf(text)));
      if (added.length === 0) return;
      for (const text of added) shown.add(patternOf(text));
      if (hasPassed) terminal.warn('the check has passed with error output');
      else terminal.say('Further output of the check:');
      terminal.say(isSecret ? '  (omitted, because it may reveal a secret)' : added.map((text) => `  ${brief(hide(text), 300)}`));
    };
  }
}

function parseSoak(text: string): number {
  const ms = parseDuration(text);
  if (ms > 86_400_000) throw new Error('it must be at most 1d');
  return ms;
}

/** An unset variable in a script must not let every stage pass. */
function parseCheck(text: string): string {
  if (text.trim() === '') throw new Error('it is empty: name a program, or leave the option out');
  return text;
}
