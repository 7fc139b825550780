import { ConclaveError, del, isConclaveError, key, prefix, type RequestOptions } from '@conclave/sdk';
import { invalidArgument } from '../../core/errors.ts';
import type { Snapshot, StoredKey } from '../../core/key-store.ts';
import type { FlagDefinition } from '../../flags/definition/flag-definition.ts';
import { FlagEditor, type FlagEditorInit } from '../../flags/editing/flag-editor.ts';
import { flagsIn } from '../../flags/editing/flag-info.ts';
import { onOf, percentOf } from '../../flags/editing/rollout.ts';
import { type Stage, type StageOptions, toStages } from '../core/stages.ts';

/** Course that a rollout in stages would take with the flag as it is now. */
export interface RolloutPlan {
  /** Present percentage. A flag without a rule counts as 0 or 100. */
  readonly percent: number;
  /** A stage below the present percentage is skipped, so that the same stages go on with an interrupted rollout. */
  readonly stages: readonly { readonly stage: string; readonly isSkipped: boolean }[];
  /** Revision at which the flag was read. */
  readonly revision: string;
}

/** Rollout that has been checked. */
export interface PreparedRollout extends Omit<RolloutPlan, 'stages'> {
  readonly target: FlagEditorInit;
  readonly name: string;
  readonly stages: readonly Stage[];
  /** Stored definition, which a failed check restores. */
  readonly text: string;
}

/** Checks everything that can be known before a rollout. Writes nothing. */
export async function prepareRollout(target: FlagEditorInit, name: string, options: StageOptions): Promise<PreparedRollout> {
  const { layout, store } = target;
  const stages = toStages(options.stages);
  const count = stages.find(({ isShare }) => !isShare);
  if (count !== undefined)
    throw invalidArgument(`the stages of a flag are percentages, such as 1%,10%,100%: write ${count.text} with a percent sign`);
  await assertPermitted(target, name, options);
  const now = await store.read([prefix(layout.home)], options);
  const editor = new FlagEditor(target);
  const flagKey = editor.existing(now, name);
  const flag = enabledFlag(target, name, now);
  const last = stages.at(-1) as Stage;
  editor.assertValid(now, editor.percentWrites(now, name, last.amount));
  const percent = percentOf(flag) ?? (flag.defaultVariant === onOf(flag) ? 100 : 0);
  if (last.amount < percent)
    throw invalidArgument(
      `the flag ${name} is at ${percent}% already, and a rollout in stages only raises it: name a higher stage than ${last.text}, or lower it without stages`,
    );
  return { target, name, stages, percent, text: (now.keys.get(flagKey) as StoredKey).value, revision: `${now.revision}` };
}

/** Returns the definition of a flag. A check would pass for a flag whose rule has no effect, and prove nothing. */
function enabledFlag({ client, name: project, layout, compiler }: FlagEditorInit, name: string, now: Snapshot): FlagDefinition {
  const all = flagsIn({ project, layout, set: compiler.read([...now.keys.values()]) }, undefined, () => client.runtime.wall());
  const { state = 'invalid', definition } = all.find((one) => one.name === name) ?? {};
  if (state === 'enabled') return definition as FlagDefinition;
  const cure = { killed: 'revive it', disabled: 'set its state to ENABLED', invalid: 'set its whole definition' }[state];
  throw invalidArgument(`the flag ${name} is ${state}, so no stage would have an effect: ${cure} first`);
}

async function assertPermitted({ client, layout }: FlagEditorInit, name: string, { deadlineMs, signal }: RequestOptions): Promise<void> {
  const written = [layout.keyOf('flag', name), layout.changesKeyOf('flag', name)];
  try {
    // The store checks the permission for a branch that does not run.
    await client
      .txn()
      .if(...written.map((one) => key(one).version.lessThan(0)))
      .then(...written.map((one) => del(one)))
      .commit({ deadlineMs, signal });
  } catch (cause) {
    if (!isConclaveError(cause, 'permission-denied')) throw cause;
    const message = `the user may not roll out ${name}: grant read and write permission for ${layout.home} and ${layout.changes}`;
    throw new ConclaveError({ code: 'permission-denied', message, outcome: 'not-applied', cause });
  }
}
