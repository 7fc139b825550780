/** Dialog that edits the rules of a flag. */

import type { FlagDefinition } from '@conclave/recipes';
import type { FlagInfo, FlagRule } from '@conclave/recipes/operations';
import { useLayoutEffect, useRef, useState } from 'preact/hooks';
import { call } from './connection.ts';
import { Choice, Dialog, useCheck } from './dialog.tsx';
import { sentence } from './format.ts';
import { Muted, Notice } from './parts.tsx';
import { type ConditionDraft, draftOf, newCondition, type RuleDraft, ruleOf, sharesFor, type Test, tests } from './rules.ts';

/** Flag that has a definition. */
export type ValidFlag = FlagInfo & { readonly definition: FlagDefinition };

interface EditorProps {
  readonly flag: ValidFlag;
  readonly sharedRules: readonly string[];
  /** Opens with a new rule above the last one. */
  readonly isAdding?: boolean;
}

export function RuleEditor({ flag, sharedRules, isAdding = false }: EditorProps) {
  const { project, name, revision: ifRevision, rules: stored, definition } = flag;
  const variants = variantsOf(definition);
  const newRule = (): RuleDraft => {
    const variant = variants.find((one) => one !== stored.at(-1)?.result.variant) ?? variants[0];
    return { ...draftOf({ conditions: [], result: { variant } }), conditions: [newCondition()] };
  };
  const [drafts, setDrafts] = useState(() => stored.map(draftOf).toSpliced(-1, 0, ...(isAdding ? [newRule()] : [])));
  const [moved, setMoved] = useState('');
  const form = useRef<HTMLDivElement>(null);
  // A control that is moved or removed loses the focus, so each such change names the control that gets it.
  const focus = useRef(isAdding ? `[data-rule="${drafts.at(-2)?.id}"] input` : 'input, select');
  useLayoutEffect(() => {
    const selector = focus.current;
    focus.current = '';
    // The dialog sets its own focus when it opens, after this effect.
    if (selector !== '') queueMicrotask(() => form.current?.querySelector<HTMLElement>(selector)?.focus());
  });
  const change = (next: RuleDraft[], selector: string): void => {
    focus.current = selector;
    setDrafts(next);
  };
  const add = (): void => {
    const rule = newRule();
    change(drafts.toSpliced(-1, 0, rule), `[data-rule="${rule.id}"] input`);
  };
  const move = (at: number, step: 1 | -1): void => {
    const rule = drafts[at] as RuleDraft;
    if (at + step < 0 || at + step > drafts.length - 2) return;
    change(drafts.toSpliced(at, 1).toSpliced(at + step, 0, rule), `[data-rule="${rule.id}"] [data-step="${step}"]`);
    setMoved(`Rule ${at + 1} is now rule ${at + step + 1}.`);
  };

  const { rules, fault: typingFault } = rulesIn(drafts);
  const isChanged = rules !== undefined && JSON.stringify(rules) !== JSON.stringify(stored.map((rule) => ruleOf(draftOf(rule))));
  const preview = useCheck(isChanged ? { project, name, rules } : undefined, (given) =>
    call('flags.previewRules', given).catch(({ message }: Error) => ({ audience: null, fault: message })),
  );
  const fault = typingFault ?? preview?.fault;
  const attributes = new Set([
    'targetingKey',
    ...drafts.flatMap(({ conditions }) => conditions.flatMap((one) => one.stored?.attribute ?? [])),
  ]);
  return (
    <Dialog
      title={`Rules of ${name}`}
      verb="Save"
      done={flag.state === 'enabled' ? `${name} was saved.` : `The rules were saved, but ${name} is still ${flag.state}.`}
      isBlocked={!preview?.audience}
      run={(reason) => call('flags.setRules', { project, name, rules: rules ?? [], ifRevision, ifKilled: flag.state === 'killed', reason })}
    >
      <div class="rule-editor" ref={form}>
        <Muted>First match wins. The attribute targetingKey is the user id.</Muted>
        {drafts.map((draft, at) => {
          const isLast = at === drafts.length - 1;
          const title = !isLast ? `Rule ${at + 1}` : at === 0 ? 'Everyone' : 'Everyone else';
          const update = (parts: Partial<RuleDraft>, selector = ''): void => change(drafts.with(at, { ...draft, ...parts }), selector);
          const mover = (step: 1 | -1, direction: string, sign: string) => (
            <button
              type="button"
              data-step={step}
              aria-label={`Move rule ${at + 1} ${direction}`}
              title={`Move ${direction}`}
              aria-disabled={at + step < 0 || at + step > drafts.length - 2}
              onClick={() => move(at, step)}
            >
              {sign}
            </button>
          );
          return (
            <div key={draft.id} data-rule={draft.id}>
              {isLast && (
                <button type="button" class="add-rule" onClick={add}>
                  Add a rule
                </button>
              )}
              <fieldset aria-label={title}>
                <div class="rule-title">
                  <strong>{title}</strong>
                  {!isLast && drafts.length > 2 && [mover(-1, 'up', '↑'), mover(1, 'down', '↓')]}
                  {!isLast && (
                    <button type="button" aria-label={`Remove rule ${at + 1}`} onClick={() => change(drafts.toSpliced(at, 1), '.add-rule')}>
                      Remove
                    </button>
                  )}
                </div>
                {!isLast && <Conditions rule={draft} sharedRules={sharedRules} update={update} />}
                <Result
                  rule={draft}
                  stored={stored.find(({ result }) => result.logic === draft.result.logic)}
                  flag={definition}
                  update={update}
                />
              </fieldset>
            </div>
          );
        })}
        <datalist id="flag-attributes">
          {[...attributes].map((attribute) => (
            <option key={attribute} value={attribute} />
          ))}
        </datalist>
        <span role="status" class="unseen">
          {moved}
        </span>
      </div>
      <dl class="audiences">
        <dt>Now</dt>
        <dd>{flag.audience}</dd>
        <dt>{flag.state === 'enabled' ? 'After saving' : flag.state === 'killed' ? 'Once revived' : 'Once enabled'}</dt>
        <dd>
          <div role="status">
            {fault ? (
              <Notice tone="warning">{sentence(fault.charAt(0).toUpperCase() + fault.slice(1))}</Notice>
            ) : preview ? (
              <strong>{preview.audience}</strong>
            ) : (
              <Muted>{isChanged ? 'Checking…' : 'No change yet.'}</Muted>
            )}
          </div>
        </dd>
      </dl>
    </Dialog>
  );
}

function rulesIn(drafts: readonly RuleDraft[]): { readonly rules?: FlagRule[]; readonly fault?: string } {
  const rules: FlagRule[] = [];
  try {
    for (const draft of drafts) rules.push(ruleOf(draft));
    return { rules };
  } catch (error) {
    return { fault: `${rules.length === drafts.length - 1 ? 'The last rule' : `Rule ${rules.length + 1}`}: ${(error as Error).message}` };
  }
}

/** Returns the names of the variants, beginning with the one that is on, as `rollout` orders them. */
function variantsOf({ variants }: FlagDefinition): string[] {
  const isOn = (name: string): number => Number(name === 'on' || variants[name] === true);
  return Object.keys(variants).sort((one, other) => isOn(other) - isOn(one));
}

interface PartProps {
  readonly rule: RuleDraft;
  /** @param selector - control that gets the focus */
  update(parts: Partial<RuleDraft>, selector?: string): void;
}

function Conditions({ rule: { id, conditions }, sharedRules, update }: PartProps & Pick<EditorProps, 'sharedRules'>) {
  const add = (): void => {
    const condition = newCondition();
    update({ conditions: [...conditions, condition] }, `[data-condition="${condition.id}"] input`);
  };
  return (
    <>
      {conditions.map((condition, at) => (
        <div key={condition.id} class="rule-line" data-condition={condition.id}>
          <Muted>{at === 0 ? 'If' : 'and'}</Muted>
          <Condition
            condition={condition}
            number={at + 1}
            sharedRules={sharedRules}
            onChange={(parts) => update({ conditions: conditions.with(at, { ...condition, ...parts }) })}
          />
          {conditions.length > 1 && (
            <button
              type="button"
              class="quiet"
              aria-label={`Remove condition ${at + 1}`}
              title="Remove this condition"
              onClick={() => update({ conditions: conditions.toSpliced(at, 1) }, `[data-rule="${id}"] .add-condition`)}
            >
              ✕
            </button>
          )}
        </div>
      ))}
      <button type="button" class="quiet add-condition" onClick={add}>
        + Add a condition
      </button>
    </>
  );
}

function Condition(props: {
  condition: ConditionDraft;
  number: number;
  sharedRules: readonly string[];
  onChange(parts: Partial<ConditionDraft>): void;
}) {
  const { condition, number, sharedRules, onChange } = props;
  const { stored, attribute, test, text } = condition;
  if (test === undefined) return <Kept text={stored?.text ?? ''} />;
  const isShared = test === 'sharedRule';
  const isList = test === 'is' || test === 'not';
  const choose = (chosen: string): void =>
    onChange({ test: chosen as Test, text: chosen === 'sharedRule' ? (sharedRules[0] ?? '') : isShared ? '' : text });
  const options = Object.entries(tests).filter(([one]) => one !== 'sharedRule' || isShared || sharedRules.length > 0);
  const typed = { type: 'text', spellcheck: false, autocomplete: 'off' } as const;
  return (
    <div class="rule-fields">
      {!isShared && (
        <input
          {...typed}
          list="flag-attributes"
          aria-label={`Attribute ${number}`}
          placeholder="attribute"
          value={attribute}
          onInput={(event) => onChange({ attribute: event.currentTarget.value })}
        />
      )}
      <Choice label={`Test ${number}`} isInline value={test} options={options} onChange={choose} />
      {isShared ? (
        <Choice
          label={`Shared rule ${number}`}
          isInline
          value={text}
          options={[...new Set([...sharedRules, text])].map((one) => [one, one])}
          onChange={(one) => onChange({ text: one })}
        />
      ) : (
        <input
          {...typed}
          class="values"
          aria-label={`Value ${number}`}
          placeholder={isList ? 'values, with commas' : test.startsWith('version') ? '2.1.0' : 'value'}
          value={text}
          onInput={(event) => onChange({ text: event.currentTarget.value })}
        />
      )}
    </div>
  );
}

/** Part that the editor cannot express. */
function Kept({ text }: { text: string }) {
  return (
    <div class="kept">
      {text} <Muted>· kept as it is; change it with Edit as JSON</Muted>
    </div>
  );
}

function Result({ rule, stored, flag, update }: PartProps & { stored: FlagRule | undefined; flag: FlagDefinition }) {
  const { result, shares } = rule;
  const variants = variantsOf(flag);
  const isCustom = result.variant === undefined && result.shares === undefined;
  const options = [
    ...variants.map((variant) => [`=${variant}`, variant] as const),
    ...(flag.defaultVariant ? [] : [['none', 'the default in the code'] as const]),
    ...(variants.length > 1 || shares ? [['shares', 'a percentage'] as const] : []),
  ];
  const choose = (chosen: string): void => {
    if (chosen === 'shares') update({ shares: sharesFor(variants, stored?.result.shares ? stored.result : result) });
    else update({ shares: undefined, result: { variant: chosen === 'none' ? null : chosen.slice(1), logic: result.logic } });
  };
  return (
    <div class="rule-line">
      <Muted>Serve</Muted>
      {isCustom ? (
        <Kept text="the result of a custom rule" />
      ) : (
        <div class="rule-fields">
          <Choice
            label="Serve"
            isInline
            value={shares ? 'shares' : result.variant === null ? 'none' : `=${result.variant}`}
            options={options}
            onChange={choose}
          />
          {shares && <Shares rule={rule} variants={variants} update={update} />}
        </div>
      )}
    </div>
  );
}

function Shares({ rule: { shares = [], splitBy }, variants, update }: PartProps & { variants: readonly string[] }) {
  const all = [
    ...shares,
    ...variants.filter((one) => !shares.some(({ variant }) => variant === one)).map((variant) => ({ variant, text: '0' })),
  ];
  const isPair = all.length === 2;
  const set = (at: number, text: string): void => {
    const rest = `${Math.round(10_000 - 100 * Number(text)) / 100}`;
    update({ shares: all.map((share, nth) => ({ ...share, text: nth === at ? text : isPair ? rest : share.text })) });
  };
  const first = all.findIndex(({ variant }) => variant === variants[0]);
  const fieldOf = (at: number) => ({
    min: 0,
    max: 100,
    value: all[at]?.text,
    onInput: ({ currentTarget }: { currentTarget: HTMLInputElement }) => set(at, currentTarget.value),
  });
  return (
    <>
      {isPair && <input type="range" aria-label={`Rollout of ${variants[0]}`} {...fieldOf(first)} />}
      {all.map(
        ({ variant }, at) =>
          (!isPair || at === first) && (
            <label key={at} class="share">
              {variant} for <input type="number" step="0.01" {...fieldOf(at)} /> %
            </label>
          ),
      )}
      <label class="share">
        split by
        <input
          type="text"
          list="flag-attributes"
          spellcheck={false}
          value={splitBy}
          onInput={(event) => update({ splitBy: event.currentTarget.value })}
        />
      </label>
    </>
  );
}
