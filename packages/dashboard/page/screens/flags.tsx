import type { FlagContext, FlagDefinition } from '@conclave/recipes';
import type { FlagInfo, FlagMismatch, FlagRuleResult } from '@conclave/recipes/operations';
import type { ComponentChildren } from 'preact';
import { useState } from 'preact/hooks';
import { call, useFeed } from '../connection.ts';
import { Action, Dialog, Field, useCanWrite } from '../dialog.tsx';
import { Diff } from '../diff.tsx';
import { count, cut, indented, sentence } from '../format.ts';
import { History } from '../history.tsx';
import { Badge, Card, Code, Detail, Empty, Heading, Loaded, Meter, Muted, Notice } from '../parts.tsx';
import { linkTo, usePlace } from '../place.ts';
import { RuleEditor, type ValidFlag } from '../rule-editor.tsx';
import { listIn } from '../rules.ts';
import type { Screen } from '../screen.ts';
import { Pager, Search, Table, Toggle, useWindow } from '../table.tsx';
import { useTurnedOn } from '../turned-on.tsx';

const example = `import { flags, rollout } from '@conclave/recipes';
const shop = await flags(client, 'shop');
await shop.set('new-checkout', rollout({ percent: 10 }));`;

const reasons: Readonly<Record<string, string>> = {
  STATIC: 'the flag has no rules',
  TARGETING_MATCH: 'by the rules',
  DEFAULT: 'no rule matches',
  ERROR: 'the flag cannot be evaluated',
};

const mismatchLabels: Readonly<Record<FlagMismatch['kind'], string>> = {
  missing: 'missing',
  'other-type': 'another type',
  undeclared: 'not declared',
};

export const flagsScreen: Screen = {
  title: 'Flags',
  icon: 'M3.5 14V2.5h9l-2 3 2 3h-9',
  Content: Flags,
  changes: [
    {
      kind: 'flag',
      label: 'Flags',
      link: ({ subject, edits: [first] }) => linkTo('flags', { project: subject, name: first?.name }),
      showsValues: ({ action }) => action !== 'kill' && action !== 'revive',
      showsSummary: true,
    },
  ],
};

function Flags() {
  const { project, name } = usePlace().parameters;
  return project === undefined || name === undefined ? <All /> : <One project={project} name={name} />;
}

/** Returns the user that the address names, or what is wrong with their attributes. */
function useContext(): { readonly context?: FlagContext; readonly fault?: string } {
  const { user, attributes = '' } = usePlace().parameters;
  if (user === undefined && attributes.trim() === '') return {};
  const fault = 'Write attributes as country=de, plan=pro or as an object in JSON.';
  const parsed = (text: string): unknown => {
    try {
      return JSON.parse(text);
    } catch {
      return text;
    }
  };
  const pairs = listIn(attributes.replace(/[\s;]+(?=[\w.-]+=)/g, ',')).map((pair) => /^([^=]+?)\s*=\s*(.*)$/.exec(pair));
  const isJson = attributes.trim().startsWith('{');
  if (isJson ? typeof parsed(attributes) === 'string' : pairs.includes(null)) return { fault };
  const given = isJson ? (parsed(attributes) as FlagContext) : {};
  for (const [, path = '', value = ''] of isJson ? [] : (pairs as RegExpExecArray[])) {
    // Rules read a dot as a step into an object.
    const names = path.split('.');
    if (names.includes('__proto__')) return { fault };
    let inner = given as Record<string, unknown>;
    for (const name of names.slice(0, -1)) {
      inner[name] = { ...(inner[name] as object) };
      inner = inner[name] as Record<string, unknown>;
    }
    inner[names.at(-1) as string] = parsed(value);
  }
  return { context: { ...given, ...(user !== undefined && { targetingKey: user }) } };
}

function Trial({ fault, children }: { fault: string | undefined; children?: ComponentChildren }) {
  return (
    <Card title="What does this user get?">
      <div class="body trial">
        <Search label="User id (targetingKey)" name="user" />
        <Search label="Attributes, such as country=de, plan=pro" name="attributes" />
        <p role="status">{fault ? <Muted>{fault}</Muted> : children}</p>
      </div>
    </Card>
  );
}

function Gets({ flag: { evaluation, state } }: { flag: FlagInfo }) {
  if (evaluation === null) return null;
  const { value, variant, reason } = evaluation;
  return (
    <>
      {value === null ? (
        <Badge>the default in the code</Badge>
      ) : (
        <Badge tone={value === true ? 'good' : value === false ? 'plain' : 'info'}>
          <code>{cut(JSON.stringify(value), 60)}</code>
        </Badge>
      )}{' '}
      <Muted>
        {variant !== null && `variant ${variant}, `}
        {reason === 'DISABLED' ? `the flag is ${state}` : (reasons[reason] ?? reason)}
      </Muted>
    </>
  );
}

function All() {
  const { context, fault } = useContext();
  const { user, attributes } = usePlace().parameters;
  const answer = useFeed('flags', { context }, useWindow());
  return (
    <>
      <Heading title="Flags" badge={answer.value && <Muted>{count(answer.value.total, 'flag')}</Muted>}>
        <Toggle label="Only killed, disabled or invalid flags" />
        <Search label="Filter flags" />
        <Action label="Create a flag" kind="primary" dialog={() => <Create project={answer.value?.rows[0]?.project ?? ''} />} />
      </Heading>
      {answer.value?.total !== 0 && <Trial fault={fault} />}
      <Loaded answer={answer}>
        {(list) =>
          list.total === 0 ? (
            <Empty title="There are no flags" code={example}>
              Create one here, or in code.
            </Empty>
          ) : (
            <Card>
              <Table
                label="Flags"
                rows={list.rows}
                idOf={({ project, name }) => JSON.stringify([project, name])}
                columns={[
                  {
                    title: 'Flag',
                    kind: 'name',
                    cell: ({ project, name, description, issue }) => (
                      <>
                        <a href={linkTo('flags', { project, name, user, attributes })}>{name}</a>
                        {description && <Detail>{cut(description, 120)}</Detail>}
                        {issue && <Detail>{issue}</Detail>}
                      </>
                    ),
                  },
                  { title: 'Project', cell: ({ project }) => project },
                  { title: 'State', cell: (flag) => <State flag={flag} listedAt={list.revision} /> },
                  { title: 'Who gets it', kind: 'widest', cell: ({ audience }) => audience },
                  list.rows.some(({ declaredBy }) => declaredBy) && {
                    title: 'Declared by',
                    cell: ({ declaredBy }) => declaredBy?.join(', '),
                  },
                  context !== undefined && { title: 'This user gets', cell: (flag) => <Gets flag={flag} /> },
                ]}
              />
              <Pager list={list} />
            </Card>
          )
        }
      </Loaded>
      {answer.value && <Mismatches {...answer.value.mismatches} />}
    </>
  );
}

function Mismatches({ rows, matching }: { rows: readonly FlagMismatch[]; matching: number }) {
  if (rows.length === 0) return null;
  return (
    <Card
      title="The code and the store differ"
      note={matching > rows.length && `The first ${rows.length} of ${matching}. Filter to see the others`}
    >
      <Table
        label="Differences from the code"
        rows={rows}
        idOf={({ project, name }) => JSON.stringify([project, name])}
        columns={[
          {
            title: 'Flag',
            kind: 'name',
            cell: ({ project, name, kind }) => (kind === 'missing' ? name : <a href={linkTo('flags', { project, name })}>{name}</a>),
          },
          { title: 'Project', cell: ({ project }) => project },
          {
            title: 'Difference',
            cell: (mismatch) => (
              <span class="switched">
                <Badge tone={mismatch.kind === 'undeclared' ? 'plain' : 'warning'}>{mismatchLabels[mismatch.kind]}</Badge>
                <KillMissing mismatch={mismatch} />
              </span>
            ),
          },
          {
            title: 'Effect',
            kind: 'wide',
            cell: ({ message, declaredDefaults }) => sentence(declaredDefaults ? `${message}: ${declaredDefaults.text}` : message),
          },
        ]}
      />
    </Card>
  );
}

function One({ project, name }: { project: string; name: string }) {
  const { context, fault } = useContext();
  const answer = useFeed('flags', { project }, { name });
  const history = useFeed('flagHistory', { project, name });
  const trial = useFeed('flags', { project, context }, { name });
  const flag = answer.value?.rows[0];
  const mismatch = answer.value?.mismatches.rows[0];
  const sharedRules = answer.value?.evaluators ?? [];
  const shared = sharedRules.find((one) => one.name === name);
  const valid = flag?.definition ? (flag as ValidFlag) : undefined;
  const canWrite = useCanWrite();
  return (
    <>
      <Heading
        title={name}
        path={[
          ['Flags', linkTo('flags')],
          [project, linkTo('flags', { q: project })],
        ]}
        badge={flag && answer.value && <State flag={flag} listedAt={answer.value.revision} />}
      >
        {mismatch && <KillMissing mismatch={mismatch} />}
        {flag && !isRemoved(flag) && <Action label="Edit as JSON" dialog={() => <EditJson flag={flag} />} />}
      </Heading>
      <Loaded answer={answer}>
        {() => (
          <>
            {flag === undefined && shared && (
              <Card title="Shared rule" note="Flags of this project refer to it by its name">
                <div class="body">
                  <Code text={JSON.stringify(shared.rule, null, 2)} label="shared rule" />
                </div>
              </Card>
            )}
            {flag === undefined && !shared && (
              <Notice tone="warning">There is no such flag. If it was deleted, its history can undo that.</Notice>
            )}
            {flag?.state === 'killed' && (
              <Notice tone="critical">
                Killed{flag.killedBy && ` by ${flag.killedBy}`}. {killEffect(flag)}, and the rules have no effect until you revive the flag.
              </Notice>
            )}
            {flag?.issue && <Notice tone={flag.state === 'invalid' ? 'critical' : 'warning'}>{sentence(flag.issue)}</Notice>}
            {mismatch && <Notice tone={mismatch.kind === 'undeclared' ? 'info' : 'warning'}>{sentence(mismatch.message)}</Notice>}
            {flag && <Audience flag={flag} />}
            {valid && <Rules flag={valid} sharedRules={sharedRules.map((one) => one.name)} />}
            {flag && <Trial fault={fault ?? trial.error?.message}>{trial.value?.rows[0] && <Gets flag={trial.value.rows[0]} />}</Trial>}
          </>
        )}
      </Loaded>
      <Card title="History">
        <Loaded answer={history}>{(list) => <History list={list} />}</Loaded>
      </Card>
      {flag && !isRemoved(flag) && canWrite && (
        <p class="flag-footer">
          <Muted>Once no code reads this flag, you can delete it.</Muted>
          <Action label="Delete" about={name} dialog={() => <Remove flag={flag} />} />
        </p>
      )}
    </>
  );
}

/** Returns whether only the kill switch of a flag is left. */
function isRemoved({ definition, invalidText }: FlagInfo): boolean {
  return definition === null && invalidText === null;
}

function killEffect({ definition }: Pick<FlagInfo, 'definition'>): string {
  const [first = false] = Object.values(definition?.variants ?? {});
  return typeof first === 'boolean' ? 'It is off for everyone' : 'Callers get the default in their code';
}

function State({ flag, listedAt }: { flag: FlagInfo; listedAt: string }) {
  const { name, state, isOffForAll } = flag;
  const isEnabled = state === 'enabled';
  // A flag that is off for all is not green, which would say that the feature is in effect.
  return (
    <span class="switched">
      <Badge tone={isOffForAll || state === 'disabled' ? 'plain' : isEnabled ? 'good' : 'critical'}>{isOffForAll ? 'off' : state}</Badge>
      {state === 'killed' && <Action label="Revive" about={name} dialog={() => <Revive flag={flag} listedAt={listedAt} />} />}
      {state === 'disabled' && <Action label="Enable" about={name} dialog={() => <Enable flag={flag} />} />}
      {state !== 'killed' && <Action label="Kill" about={name} dialog={() => <Kill flag={flag} />} />}
    </span>
  );
}

function KillMissing({ mismatch: { project, name, declaredDefaults } }: { mismatch: FlagMismatch }) {
  if (declaredDefaults === undefined) return null;
  const audience = `The flag does not exist, so callers get the default in their code: ${declaredDefaults.text}.`;
  return <Action label="Kill" about={name} dialog={() => <Kill flag={{ project, name, audience, definition: null }} />} />;
}

function Kill({ flag }: { flag: Pick<FlagInfo, 'project' | 'name' | 'audience' | 'definition'> }) {
  const { project, name } = flag;
  return (
    <Dialog
      title={`Kill ${name}?`}
      verb="Kill"
      done={`${name} is killed. ${killEffect(flag)}.`}
      isDangerous
      run={(reason) => call('flags.kill', { project, name, reason })}
    >
      <p>
        {killEffect(flag)} at once{flag.definition === null ? ',' : '. The rules are kept'} until you revive the flag.
      </p>
      <p class="muted">Now: {flag.audience}</p>
    </Dialog>
  );
}

function Revive({ flag, listedAt }: { flag: FlagInfo; listedAt: string }) {
  const { project, name, definition, revision } = flag;
  const { isPending, notices } = useTurnedOn(project, { revive: name });
  const why = isRemoved(flag)
    ? 'removed'
    : definition === null
      ? 'invalid'
      : definition.state === 'DISABLED' && 'disabled in its definition';
  return (
    <Dialog
      title={`Revive ${name}?`}
      verb="Revive"
      done={why ? `${name} is no longer killed, but still ${why}.` : `${name} is revived.`}
      isBlocked={isPending}
      run={(reason) => call('flags.revive', { project, name, ifRevision: isRemoved(flag) ? listedAt : revision, reason })}
    >
      <p>{flag.audience}</p>
      {why && <Notice tone="warning">This ends only the kill. The flag is also {why}.</Notice>}
      {notices}
    </Dialog>
  );
}

function Enable({ flag: { project, name, audience, revision } }: { flag: FlagInfo }) {
  return (
    <Dialog
      title={`Enable ${name}?`}
      verb="Enable"
      done={`${name} is enabled.`}
      run={(reason) => call('flags.enable', { project, name, ifRevision: revision, reason })}
    >
      <p>{audience}</p>
    </Dialog>
  );
}

function Audience({ flag }: { flag: FlagInfo }) {
  const { description, definition, declaredBy } = flag;
  const label = description ? 'Edit the description' : 'Add a description';
  return (
    <Card title="Who gets it" tools={definition && <Action label={label} dialog={() => <Describe flag={flag} />} />}>
      <div class="body">
        <p class="audience">{flag.audience}</p>
        {description && <p class="muted">{cut(description, 2_000)}</p>}
        {declaredBy && <p class="muted">Declared by {declaredBy.join(', ')}</p>}
      </div>
    </Card>
  );
}

function Describe({ flag: { project, name, description: old, revision } }: { flag: FlagInfo }) {
  const [text, setText] = useState(old ?? '');
  const description = text.trim();
  return (
    <Dialog
      title={`Describe ${name}`}
      verb="Save"
      done={`${name} was saved.`}
      isBlocked={description === (old ?? '')}
      run={(reason) => call('flags.setDescription', { project, name, description, ifRevision: revision, reason })}
    >
      <Field label="Description" hint="what the flag is for, and when it can go" lines={3} value={text} onChange={setText} />
    </Dialog>
  );
}

function Rules({ flag, sharedRules }: { flag: ValidFlag; sharedRules: readonly string[] }) {
  const { definition, rules } = flag;
  return (
    <Card
      title="Rules"
      note="First match wins"
      tools={
        <>
          <Action label="Add a rule" dialog={() => <RuleEditor flag={flag} sharedRules={sharedRules} isAdding />} />
          <Action label="Edit the rules" kind="primary" dialog={() => <RuleEditor flag={flag} sharedRules={sharedRules} />} />
        </>
      }
    >
      <ol class="flag-rules">
        {rules.map(({ conditions, result }, at) => (
          <li key={at}>
            <Muted>{conditions.length > 0 && at + 1}</Muted>
            <span>
              {conditions.length === 0 && (at === 0 ? 'Everyone' : 'Everyone else')}
              {conditions.map(({ text }, nth) => (
                <span key={nth}>
                  <span class="word">{nth === 0 ? 'If' : 'and'}</span> {text}{' '}
                </span>
              ))}
            </span>
            <span>
              <span class="word">serve</span> <Served result={result} />
            </span>
          </li>
        ))}
      </ol>
      <footer class="chips">
        <Muted>Variants</Muted>
        {Object.entries(definition.variants).map(([variant, value]) => (
          <span key={variant} class="chip">
            {variant} <Muted>{cut(JSON.stringify(value), 60)}</Muted>
          </span>
        ))}
      </footer>
    </Card>
  );
}

function Served({ result: { variant, shares, splitBy } }: { result: FlagRuleResult }) {
  if (shares === undefined)
    return <strong>{variant === undefined ? 'the result of a custom rule' : (variant ?? 'the default in the code')}</strong>;
  const served = shares.filter(({ percent }) => percent > 0);
  if (served.length === 1) return <strong>{served[0]?.variant}</strong>;
  const on = shares.length === 2 ? shares.find((share) => share.variant === 'on') : undefined;
  return (
    <span class="gauge">
      <strong>{served.map((share) => `${share.variant} for ${share.percent}\u00a0%`).join(', ')}</strong>
      {on && <Meter total={100} parts={[['info', on.percent]]} />}
      {splitBy !== 'targetingKey' && <Muted>split by {splitBy}</Muted>}
    </span>
  );
}

function EditJson({ flag }: { flag: FlagInfo }) {
  const blank = { state: 'ENABLED', variants: { on: true, off: false }, defaultVariant: 'off' };
  const [text, setText] = useState(
    flag.invalidText === null ? JSON.stringify(flag.definition ?? blank, null, 2) : indented(flag.invalidText),
  );
  let [definition, fault]: [FlagDefinition | undefined, string?] = [undefined];
  try {
    definition = JSON.parse(text);
  } catch (error) {
    fault = (error as Error).message;
  }
  const { project, name, revision: ifRevision } = flag;
  const old = flag.definition === null ? flag.invalidText : JSON.stringify(flag.definition);
  const value = JSON.stringify(definition);
  const { isPending, notices } = useTurnedOn(project, definition && old !== value ? { flags: [{ name, value: definition }] } : undefined);
  return (
    <Dialog
      title={`Edit ${name}`}
      verb="Save"
      done={`${name} was saved.`}
      isBlocked={!definition || old === value || isPending}
      run={(reason) =>
        call('flags.set', {
          project,
          name,
          definition: definition as FlagDefinition,
          ifRevision,
          ifKilled: flag.state === 'killed',
          reason,
        })
      }
    >
      <Field label="Definition" hint="in the format of flagd" lines={12} value={text} onChange={setText} />
      {fault && <Notice tone="critical">This is not JSON: {fault}</Notice>}
      {definition && old !== value && <Diff old={old} value={value} />}
      {notices}
    </Dialog>
  );
}

function Remove({ flag }: { flag: FlagInfo }) {
  const { project, name, revision } = flag;
  const { isPending, notices } = useTurnedOn(project, { flags: [{ name, value: null }] });
  return (
    <Dialog
      title={`Delete ${name}?`}
      verb="Delete the flag"
      done={`${name} was deleted.`}
      isDangerous
      isBlocked={isPending}
      run={(reason) => call('flags.remove', { project, name, ifRevision: revision, ifKilled: flag.state === 'killed', reason })}
    >
      <p>
        {flag.state === 'killed'
          ? 'This removes the flag with its rules. Its name stays killed.'
          : 'This removes the flag with its rules, and every caller gets the default in its code. To keep the rules, kill it instead.'}
      </p>
      {notices}
      <p class="muted">Now: {flag.audience}</p>
    </Dialog>
  );
}

function Create(props: { project: string }) {
  const [project, setProject] = useState(props.project);
  const [name, setName] = useState('');
  const [percent, setPercent] = useState('0');
  const [users, setUsers] = useState('');
  const [description, setDescription] = useState('');
  const isValid = Number(percent) >= 0 && Number(percent) <= 100;
  const flag = { project: project.trim(), name: name.trim(), percent: Number(percent), users: listIn(users) };
  return (
    <Dialog
      title="Create a flag"
      verb="Create"
      done={`${name} was created.`}
      // An undo may turn the feature on, which only the dialog in the history tells.
      journal="recorded"
      isBlocked={!isValid}
      run={(reason) => call('flags.create', { ...flag, description: description.trim() || undefined, reason })}
    >
      <div class="pair">
        <Field label="Name" value={name} onChange={setName} isRequired />
        <Field label="Project" value={project} onChange={setProject} isRequired />
        <Field label="Percent" hint="from 0 to 100" value={percent} onChange={setPercent} />
        <Field label="Always on for" hint="user ids, with commas" value={users} onChange={setUsers} />
      </div>
      <Field label="Description" hint="optional" value={description} onChange={setDescription} />
      {!isValid && <Notice tone="warning">Enter a percentage from 0 to 100.</Notice>}
    </Dialog>
  );
}
