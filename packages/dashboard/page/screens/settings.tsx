import type {
  EffectiveSetting,
  SettingBlocker,
  SettingField,
  SettingOrigin,
  SettingsCheck,
  SettingsNames,
  ShownValue,
  StoredLayer,
} from '@conclave/recipes/operations';
import { useRef, useState } from 'preact/hooks';
import type { TrialSummary } from '../../src/views/trials.ts';
import { type Answer, call, useFeed, type View } from '../connection.ts';
import { Action, Choice, Dialog, Field, tellError, useCanWrite, useCheck } from '../dialog.tsx';
import { Diff } from '../diff.tsx';
import { count, cut, number, sentence } from '../format.ts';
import { History } from '../history.tsx';
import { Author, Badge, Card, Code, Detail, Empty, Heading, Loaded, Meter, Muted, Notice, Process, Time } from '../parts.tsx';
import { linkTo, linkWith, type Parameters, usePlace } from '../place.ts';
import type { Screen } from '../screen.ts';
import { faultOf, inputOf, meaningOf, SettingInput, storedOf } from '../setting-input.tsx';
import { Pager, Search, Table, useWindow } from '../table.tsx';
import { defaultStaging, optionsOf, Plan, planOf, StagingFields, Trial } from '../trial.tsx';

/** Layer whose settings a screen shows, with those below it. */
type Target = SettingsNames & { readonly layer: StoredLayer };

const example = `import { config } from '@conclave/recipes';
const schema = z.object({ limit: z.number().default(10) });
const settings = await config(client, 'cart', { schema });`;

const editsMax = 20;
const layers: readonly StoredLayer[] = ['shared', 'environment', 'service', 'instance'];
const layerNames: Readonly<Record<SettingOrigin['layer'], string>> = {
  schema: 'default of the schema',
  defaults: 'default in the code',
  file: 'file',
  shared: 'shared',
  environment: 'environment',
  service: 'service',
  instance: 'instance',
  'secret-file': 'secret file',
  env: 'variable',
};
const paces = [
  ['once', 'To all processes at once'],
  ['stages', 'In stages: try it on a few processes first'],
] as const;

export const settingsScreen: Screen = {
  title: 'Settings',
  icon: 'M2 4.5h12M2 11.5h12M5.5 2.5v4M10.5 9.5v4',
  Content: Settings,
  changes: [
    {
      kind: 'setting',
      label: 'Settings',
      link({ subjectParts = {}, edits: [first] }) {
        const { layer, environment, service, instance } = subjectParts;
        return linkTo('settings', { layer: service === undefined ? layer : undefined, environment, service, instance, path: first?.name });
      },
    },
  ],
};

function Settings() {
  const { parameters } = usePlace();
  const target = targetIn(parameters);
  if (target === undefined) return <All />;
  return parameters['path'] === undefined ? <Layer target={target} /> : <Why target={target} path={parameters['path']} />;
}

function targetIn({ layer, environment = 'default', service, instance }: Parameters): Target | undefined {
  if (service !== undefined) return { layer: instance === undefined ? 'service' : 'instance', environment, service, instance };
  return layer === 'shared' ? { layer } : layer === 'environment' ? { layer, environment } : undefined;
}

function titleOf({ layer, environment, service, instance }: Target): string {
  if (layer === 'shared') return 'All services';
  if (layer === 'environment') return `All services in the environment ${environment}`;
  return `${service}${environment === 'default' ? '' : ` in ${environment}`}${layer === 'instance' ? `, instance ${instance}` : ''}`;
}

function All() {
  const answer = useFeed('configured', {}, useWindow());
  return (
    <>
      <Heading title="Settings" badge={answer.value && <Muted>{count(answer.value.total, 'service')}</Muted>}>
        <Search label="Filter by service" />
      </Heading>
      <Loaded answer={answer}>
        {(list) =>
          list.total + list.sharedSettings + list.environments.length === 0 ? (
            <Empty title="No service has settings" code={example}>
              A service appears here once it reports its schema, or has a setting in the store.
            </Empty>
          ) : (
            <>
              <Card>
                <Table
                  label="Services with settings"
                  rows={list.rows}
                  idOf={({ environment, service }) => JSON.stringify([environment, service])}
                  empty={list.total === 0 ? 'No service has settings of its own.' : 'Nothing matches the filter.'}
                  columns={[
                    {
                      title: 'Service',
                      kind: 'name',
                      cell: ({ service, environment }) => <a href={linkTo('settings', { environment, service })}>{service}</a>,
                    },
                    { title: 'Environment', cell: ({ environment }) => environment },
                    { title: 'Own settings', kind: 'number', cell: ({ settings }) => number(settings) },
                    {
                      title: 'Processes',
                      cell: ({ processes, refusing }) =>
                        refusing > 0 ? (
                          <Badge tone="critical">
                            {refusing} of {processes} refuse a setting
                          </Badge>
                        ) : processes > 0 ? (
                          `${number(processes)} reporting`
                        ) : (
                          <Muted>no reports</Muted>
                        ),
                    },
                    {
                      title: 'Validation',
                      cell: ({ hasSchema }) => (hasSchema ? 'by its schema' : <Muted>no schema reported</Muted>),
                    },
                  ]}
                />
                <Pager list={list} />
              </Card>
              <Card title="Layers below the services" note="A service overrides its environment, which overrides the shared layer">
                <Table
                  label="Layers below the services"
                  rows={[{ environment: undefined, settings: list.sharedSettings }, ...list.environments]}
                  idOf={({ environment }) => environment ?? ''}
                  columns={[
                    {
                      title: 'Layer',
                      kind: 'name',
                      cell: ({ environment }) => {
                        const layer = environment === undefined ? 'shared' : 'environment';
                        return <a href={linkTo('settings', { layer, environment })}>{titleOf({ layer, environment })}</a>;
                      },
                    },
                    { title: 'Settings', kind: 'number', cell: ({ settings }) => number(settings) },
                  ]}
                />
              </Card>
            </>
          )
        }
      </Loaded>
    </>
  );
}

function Layer({ target }: { target: Target }) {
  const answer = useFeed('settings', target, useWindow());
  const { revision, fields = [], trial } = answer.value ?? {};
  const history = useHistory(answer.value && target);
  return (
    <>
      <Heading title={titleOf(target)} path={[['Settings', linkTo('settings')]]}>
        {target.service !== undefined && <Instances target={target} />}
        <Search label="Filter by name" />
        {revision && (
          <Action
            label="Add a setting"
            kind="primary"
            dialog={() => <Edit target={target} fields={fields} ifRevision={revision} trial={trial} />}
          />
        )}
      </Heading>
      <Loaded answer={answer}>
        {(list) => (
          <>
            <Trial key={titleOf(target)} target={target} trial={trial} revision={list.revision} changes={history.value?.changes} />
            <Blockers blockers={list.blockers} />
            {list.issues.map(({ path, reason }) => (
              <Notice key={path + reason} tone="critical">
                <code>{path}</code> {sentence(reason)}
              </Notice>
            ))}
            {list.instanceSettings.length > 0 && (
              <Notice tone="info">
                <strong>Some instances have values of their own.</strong>
                <ul>
                  {list.instanceSettings.map(({ instance, path }) => (
                    <li key={`${instance} ${path}`}>
                      <a href={linkWith({ instance, path })}>
                        {instance} overrides {path}
                      </a>
                    </li>
                  ))}
                </ul>
              </Notice>
            )}
            <Card>
              <Table
                label="Settings"
                rows={list.rows}
                idOf={({ path }) => path}
                empty={list.total === 0 ? 'No layer sets anything.' : 'Nothing matches the filter.'}
                columns={[
                  {
                    title: 'Setting',
                    kind: 'name',
                    cell: ({ path }) => {
                      const description = fields.find((field) => field.path === path)?.description;
                      return (
                        <>
                          <a href={linkWith({ path, q: undefined, from: undefined })}>{path}</a>
                          {description && <Detail>{cut(description, 120)}</Detail>}
                        </>
                      );
                    },
                  },
                  { title: 'Value', cell: (setting) => <InUse setting={setting} /> },
                  {
                    title: 'From',
                    cell: ({ origins: [winner, ...others] }) =>
                      winner && (
                        <>
                          <Origin origin={winner} />{' '}
                          {others.length > 0 && <Muted>over {others.map(({ layer }) => layerNames[layer]).join(', ')}</Muted>}
                        </>
                      ),
                  },
                  { title: 'Set by', cell: ({ origins: [winner] }) => winner?.revision && <Author {...winner} /> },
                  {
                    title: 'Actions',
                    kind: 'actions',
                    cell: (setting) => (
                      <Action
                        label="Edit"
                        about={setting.path}
                        dialog={() => <Edit target={target} setting={setting} fields={fields} ifRevision={list.revision} trial={trial} />}
                      />
                    ),
                  },
                ]}
              />
              <Pager list={list} />
            </Card>
          </>
        )}
      </Loaded>
      {answer.value && <Past target={target} history={history} />}
    </>
  );
}

function Instances({ target: { service, environment, instance = '' } }: { target: Target }) {
  const known = useFeed('configured', {}, { name: service }).value?.rows.find((one) => one.environment === environment)?.instances ?? [];
  if (known.length === 0) return null;
  const options = [['', 'All instances'] as const, ...known.slice(0, 500).map((one) => [one, one] as const)];
  return (
    <Choice
      label="Instance"
      isInline
      value={instance}
      options={options}
      onChange={(value) => location.assign(linkWith({ instance: value }))}
    />
  );
}

function Why({ target, path }: { target: Target; path: string }) {
  const answer = useFeed('why', { target, path });
  const why = answer.value;
  const history = useHistory(why && target, path);
  return (
    <>
      <Heading
        title={path}
        path={[
          ['Settings', linkTo('settings')],
          [titleOf(target), linkWith({ path: undefined })],
        ]}
      >
        {why && (
          <Action
            label="Edit"
            about={path}
            kind="primary"
            dialog={() => (
              <Edit target={target} setting={why} fields={why.field ? [why.field] : []} ifRevision={why.revision} trial={why.trial} />
            )}
          />
        )}
      </Heading>
      <Loaded answer={answer}>
        {({ origins, kept, blockers, exceptions, exceptionCount, revision, value, hidden, field, trial }) => (
          <>
            <Blockers blockers={blockers} />
            {(field?.description || field?.accepts) && (
              <p class="muted">
                {field.description && sentence(field.description)} {field.accepts && `Accepts ${cut(field.accepts, 300)}.`}
              </p>
            )}
            <Trial key={titleOf(target) + path} target={target} trial={trial} revision={revision} changes={history.value?.changes} />
            {kept.length > 0 && (
              <Card title="Value in use">
                <div class="body">
                  <InUse setting={{ value, hidden, kept }} charactersMax={2_000} />
                </div>
              </Card>
            )}
            <Card title={kept.length > 0 ? 'What the layers have' : 'Why it has this value'} note="The highest layer that sets it wins">
              <Table
                label="Layers"
                rows={origins}
                idOf={({ layer, key }) => `${layer} ${key}`}
                empty="No layer sets this path."
                columns={[
                  {
                    title: 'Layer',
                    kind: 'name',
                    cell: (origin, at) => (
                      <>
                        <Origin origin={origin} />{' '}
                        <Standing origin={origin} higher={origins.slice(0, at)} path={path} isUsed={kept.length === 0} />
                        {origin.revision === null && origin.key && <Detail>{origin.key}</Detail>}
                        {(pathOf(origin) ?? path) !== path && (
                          <Detail>
                            set as <a href={linkWith({ path: pathOf(origin) })}>{pathOf(origin)}</a>
                          </Detail>
                        )}
                      </>
                    ),
                  },
                  { title: 'Value', cell: (origin) => <Value shown={origin} charactersMax={2_000} /> },
                  { title: 'Set by', cell: (origin) => (origin.revision ? <Author {...origin} /> : <Muted>the process</Muted>) },
                  {
                    title: 'Actions',
                    kind: 'actions',
                    cell: (origin) => {
                      const layer = layers.find((one) => one === origin.layer);
                      const own = pathOf(origin) ?? path;
                      // A part of a stored object has no key that could be removed.
                      if (layer === undefined || path.startsWith(`${own}.`)) return null;
                      const seen = { origins, revision, trial };
                      const dialog = () => (
                        <Unset shown={target} layer={layer} path={own} origin={origin} seen={seen} isPart={own !== path} />
                      );
                      const about = `${own === path ? '' : `${own} `}from the layer ${layer}`;
                      return <Action label="Remove" about={about} kind="danger" dialog={dialog} />;
                    },
                  },
                ]}
              />
            </Card>
            {[{ hidden }, ...kept].some((one) => one.hidden === 'secret') && (
              <Reveal key={origins[0]?.revision} target={target} path={path} />
            )}
            {exceptions.length > 0 && (
              <Card
                title="Processes with another value"
                note={exceptionCount > exceptions.length && `${exceptions.length} of ${number(exceptionCount)}`}
              >
                <Table
                  label="Processes with another value"
                  rows={exceptions}
                  idOf={({ process, instance }) => JSON.stringify([process, instance])}
                  columns={[
                    { title: 'Process', kind: 'name', cell: ({ process }) => <Process process={process} /> },
                    { title: 'Instance', cell: ({ instance }) => instance && <a href={linkWith({ instance })}>{instance}</a> },
                    { title: 'Value', cell: ({ origin }) => (origin ? <Value shown={origin} /> : <Muted>not set</Muted>) },
                    {
                      title: 'From',
                      cell: ({ origin }) =>
                        origin && (
                          <>
                            <Origin origin={origin} /> {origin.revision === null ? <Muted>{origin.key}</Muted> : <Author {...origin} />}
                          </>
                        ),
                    },
                  ]}
                />
              </Card>
            )}
          </>
        )}
      </Loaded>
      {why && <Past target={target} path={path} history={history} />}
    </>
  );
}

/** Follows the latest changes of the layers. With a path, keeps only those that concern it. */
function useHistory(target: Target | undefined, path?: string): Answer<View<'settingHistory'>> {
  const answer = useFeed('settingHistory', target);
  const { value } = answer;
  if (value === undefined || path === undefined) return answer;
  return { ...answer, value: { ...value, changes: value.changes.filter(({ edits }) => edits.some(({ name }) => areRelated(name, path))) } };
}

/** Says whether a value applies. The parts of an object can come from several origins. */
function Standing({
  origin,
  higher,
  path,
  isUsed,
}: {
  origin: SettingOrigin;
  higher: readonly SettingOrigin[];
  path: string;
  isUsed: boolean;
}) {
  const own = pathOf(origin) ?? path;
  const rivals = higher.map((one) => pathOf(one) ?? path).filter((other) => areRelated(own, other));
  if (rivals.length === 0) return isUsed ? <Badge tone="good">wins</Badge> : null;
  const isObject = typeof origin.value === 'object' && origin.value !== null && !Array.isArray(origin.value);
  return <Muted>{isObject ? 'merged with those above' : 'overridden'}</Muted>;
}

/** Returns the path that a value is stored under, which may be a parent or a child of the shown one. */
function pathOf({ key, revision }: SettingOrigin): string | undefined {
  return revision === null ? undefined : key?.split('/').at(-1);
}

function areRelated(path: string, other: string): boolean {
  return `${path}.`.startsWith(`${other}.`) || other.startsWith(`${path}.`);
}

/** Shows how far the changes have come, and their history. */
function Past({ target, path, history }: { target: Target; path?: string; history: Answer<View<'settingHistory'>> }) {
  return (
    <>
      <Progress target={target} />
      <Card title="History" note={path !== undefined && history.value?.hasMore && 'Among the last 20 changes of these layers'}>
        <Loaded answer={history}>{(list) => <History list={list} />}</Loaded>
      </Card>
    </>
  );
}

function Reveal({ target, path }: { target: Target; path: string }) {
  const [secret, setSecret] = useState<EffectiveSetting>();
  if (!useCanWrite()) return null;
  const toggle = () => (secret ? setSecret(undefined) : call('settings.reveal', { target, path }).then(setSecret, tellError));
  return (
    <Card
      title="Secret"
      tools={
        <button type="button" onClick={() => void toggle()}>
          {secret ? 'Hide the value' : 'Show the value'}
        </button>
      }
    >
      {secret && (
        <div class="body">
          {secret.kept.length > 0 ? (
            <InUse setting={secret} charactersMax={Infinity} />
          ) : secret.hidden === null ? (
            <Code text={textOf(secret.value)} label="secret" />
          ) : (
            'Only the process knows this value.'
          )}
        </div>
      )}
    </Card>
  );
}

function Origin({ origin: { layer, revision, refusedBy } }: { origin: SettingOrigin }) {
  return (
    <>
      <Badge tone={revision === null ? 'plain' : 'info'}>{layerNames[layer]}</Badge>{' '}
      {refusedBy > 0 && <Badge tone="warning">not used by {refusedBy}</Badge>}
    </>
  );
}

/** Shows the value of the layers, or the values that processes keep in its place. */
function InUse({ setting, charactersMax = 120 }: { setting: Omit<EffectiveSetting, 'path' | 'origins'>; charactersMax?: number }) {
  if (setting.kept.length === 0) return <Value shown={setting} />;
  return (
    <>
      {setting.kept.map((kept, at) => (
        <div key={at}>
          {kept.layer === null ? (
            <Muted>{kept.whyUnknown ? 'unknown' : 'not set'}</Muted>
          ) : (
            <Value shown={kept} charactersMax={charactersMax} />
          )}{' '}
          in {count(kept.processes, 'process', 'processes')}
          <Detail>
            <Badge tone={kept.state === 'refused' ? 'critical' : 'warning'}>{kept.state === 'refused' ? 'refused' : 'waits'}</Badge>{' '}
            {kept.isRemoval
              ? 'its removal'
              : setting.hidden
                ? 'its change'
                : `the change to ${cut(JSON.stringify(setting.value), charactersMax)}`}
          </Detail>
          {kept.whyUnknown && <Detail>{sentence(kept.whyUnknown)}</Detail>}
        </div>
      ))}
    </>
  );
}

function Blockers({ blockers }: { blockers: readonly SettingBlocker[] }) {
  if (blockers.length === 0) return null;
  return (
    <Notice tone="critical">
      <strong>All changes wait in the processes that refuse a setting.</strong> Correct or remove it, or undo its change, and the others
      arrive with that.
      <ul>
        {blockers.map(({ path, reason, processes, total, environment, service, instance }, at) => {
          const names = { environment, service, instance: instance ?? undefined };
          return (
            <li key={at}>
              <a href={linkTo('settings', { ...names, path: path || undefined })}>{path || 'All settings'}</a>, in {number(processes)} of{' '}
              {count(total, 'process', 'processes')} of {titleOf({ ...names, layer: instance === null ? 'service' : 'instance' })}:{' '}
              {cut(reason, 400)}
            </li>
          );
        })}
      </ul>
    </Notice>
  );
}

function Value({ shown: { value, hidden }, charactersMax = 120 }: { shown: ShownValue; charactersMax?: number }) {
  if (hidden !== null) return <Muted>{hidden === 'secret' ? '•••••• secret' : 'not reported'}</Muted>;
  return <code class="setting-value">{cut(JSON.stringify(value), charactersMax)}</code>;
}

function Progress({ target }: { target: Target }) {
  const answer = useFeed('progress', target, { offset: useWindow('process').offset });
  const gauge = ({ total, accepted, refused, lagging }: View<'progress'>) => (
    <Meter
      total={total}
      parts={[
        ['good', accepted],
        ['critical', refused],
        ['warning', lagging],
      ]}
    >
      {number(accepted)} of {count(total, 'process', 'processes')} accepted{refused > 0 && `, ${refused} refused`}
      {lagging > 0 && `, ${lagging} behind`}
    </Meter>
  );
  return (
    <Card title="Rollout to the processes" tools={answer.value?.total ? gauge(answer.value) : undefined}>
      <Loaded answer={answer}>
        {(list) => (
          <>
            <Table
              label="Processes"
              rows={list.rows}
              idOf={({ environment, service, id }) => JSON.stringify([environment, service, id])}
              empty="No process reports. A running process says here whether it has accepted a change."
              columns={[
                { title: 'Process', kind: 'name', cell: ({ process }) => <Process process={process} /> },
                {
                  title: 'Reads',
                  cell: ({ service, environment, instance }) =>
                    titleOf({ layer: instance === null ? 'service' : 'instance', service, environment, instance: instance ?? undefined }),
                },
                {
                  title: 'State',
                  kind: 'wide',
                  cell: ({ state, issues }) => (
                    <>
                      <Badge tone={state === 'accepted' ? 'good' : state === 'refused' ? 'critical' : 'warning'}>
                        {state === 'lagging' ? 'behind' : state}
                      </Badge>
                      {issues.map(({ path, reason }) => (
                        <Detail key={path + reason}>{path ? `${path}: ${reason}` : reason}</Detail>
                      ))}
                    </>
                  ),
                },
              ]}
            />
            <Pager list={list} pager="process" />
          </>
        )}
      </Loaded>
    </Card>
  );
}

function textOf(value: unknown): string {
  return typeof value === 'string' ? value : JSON.stringify(value);
}

interface EditProps {
  readonly target: Target;
  readonly setting?: EffectiveSetting;
  readonly fields: readonly SettingField[];
  readonly ifRevision: string;
  /** Trial that the service has already. */
  readonly trial: TrialSummary | undefined;
}

function Edit({ target: shown, setting, fields, ifRevision, trial }: EditProps) {
  const [winner] = setting?.origins ?? [];
  const [path, setPath] = useState(setting?.path ?? '');
  const field = fields.find((one) => one.path === path);
  const initial = setting === undefined || setting.hidden !== null || winner === undefined ? null : inputOf(field, setting.value);
  const [input, setInput] = useState(initial ?? '');
  const [layer, setLayer] = useState(shown.layer);
  const [secret, setSecret] = useState(false);
  const [isEmptyMeant, setEmptyMeant] = useState(false);
  const [pace, setPace] = useState('once');
  const [staging, setStaging] = useState(defaultStaging);
  const target = { ...shown, layer };
  // Without a value to show, the field begins empty, which therefore cannot stand for an empty text by itself.
  const offersEmpty =
    path !== '' && initial === null && input === '' && (field === undefined || field.kind === 'text' || field.kind === 'json');
  const isEmpty = offersEmpty && isEmptyMeant;
  const text = isEmpty ? '""' : storedOf(field, input);
  // The edit replaces the value of its layer, which may not be the one that wins. An object can have several keys there.
  const own = setting?.origins.filter((one) => one.layer === layer) ?? [];
  const old = own.length === 1 && own[0]?.hidden === null ? own[0].value : undefined;
  const value = meaningOf(text);
  const hasValue = initial !== null || input !== '' || isEmpty;
  const isChanged = path !== '' && hasValue && (secret || JSON.stringify(value) !== JSON.stringify(old));
  const fault = isChanged ? faultOf(field, input) : undefined;
  const check = useCheck(isChanged && fault === undefined ? { target, path, text, secret } : undefined, verdictOn);
  // The field stays masked while the next check is under way.
  const hiddenPath = useRef<string>(undefined);
  if (check?.edits.some(({ name, hidden }) => name === path && hidden === 'secret')) hiddenPath.current = path;
  const isSecret = secret || setting?.hidden === 'secret' || hiddenPath.current === path;
  // Only the check knows whether a path without a value is secret.
  const showsDiff = !isSecret && (own.length === 0 || old !== undefined) && (initial !== null || check !== undefined);
  const oldInput = typeof old === typeof value ? inputOf(field, old) : JSON.stringify(old);
  const change = { target, path, text, secret, ifRevision };
  const isReady = isChanged && fault === undefined && check?.isValid !== false;
  const isStaged = layer === 'service' && pace === 'stages';
  const stages = isStaged && isReady ? optionsOf(staging) : undefined;
  const planned = useCheck(stages && { ...change, ...stages }, planOf);
  const endsTrial = !isStaged && layer !== 'instance' && trial?.settings.some((one) => areRelated(one.path, path));
  const replaced = check?.replaced.filter((one) => one.path !== setting?.path) ?? [];
  const order = Object.keys(layerNames);
  const choices = layers.slice(0, layers.indexOf(shown.layer) + 1).map((one) => [one, titleOf({ ...shown, layer: one })] as const);
  return (
    <Dialog
      title={setting ? `Edit ${setting.path}` : 'Add a setting'}
      verb={isStaged ? 'Start the trial' : 'Save'}
      done={isStaged ? `The trial of ${path} has begun.` : `${path} was saved.`}
      isBlocked={!isReady || check === undefined || (isStaged && !planned?.plan)}
      run={(reason) =>
        stages ? call('trials.start', { ...change, ...stages, reason }).then(() => ({})) : call('settings.set', { ...change, reason })
      }
    >
      {!setting && (
        <Field
          label="Name"
          hint="with dots, such as db.poolSize"
          value={path}
          suggestions={fields.map((one) => one.path)}
          onChange={setPath}
          isRequired
        />
      )}
      {field?.description && <p class="muted">{sentence(cut(field.description, 1_000))}</p>}
      <SettingInput field={field} text={input} isSecret={isSecret} onChange={setInput} />
      {offersEmpty && (
        <label class="toggle">
          <input type="checkbox" checked={isEmptyMeant} onChange={() => setEmptyMeant(!isEmptyMeant)} />
          Set it to an empty text. Otherwise an empty field changes nothing
        </label>
      )}
      {choices.length > 1 && (
        <Choice label="Applies to" value={layer} options={choices.toReversed()} onChange={(one) => setLayer(one as StoredLayer)} />
      )}
      {setting?.hidden !== 'secret' && (
        <label class="toggle">
          <input type="checkbox" checked={secret} onChange={() => setSecret(!secret)} />
          Secret: hide it here and keep it out of the journal
        </label>
      )}
      {isChanged && !fault && showsDiff && (
        <Diff old={oldInput ?? check?.edits.find(({ name }) => name === path)?.old ?? null} value={input} />
      )}
      {layer === 'service' && <Choice label="Rollout" value={pace} options={paces} onChange={setPace} />}
      {isStaged && <StagingFields staging={staging} onChange={setStaging} />}
      {replaced.length > 0 && (
        <Notice tone="warning">
          This replaces {count(replaced.length, 'setting')} of the layer: {cut(replaced.map((one) => one.path).join(', '), 400)}
        </Notice>
      )}
      {check && <Effects path={path} check={check} />}
      {winner && order.indexOf(winner.layer) > order.indexOf(layer) && (
        <Notice tone="warning">
          The layer “{layerNames[winner.layer]}” still wins here, so this value applies only where that layer is not set.
        </Notice>
      )}
      {endsTrial && <Notice tone="warning">A trial of this setting is running. Saving ends it.</Notice>}
      <div role="status">
        {fault ? (
          <Notice tone="critical">{fault}</Notice>
        ) : isStaged && isReady ? (
          <Plan staging={staging} planned={planned} />
        ) : (
          check && <Check check={check} />
        )}
      </div>
    </Dialog>
  );
}

type Verdict = Pick<SettingsCheck, 'isValid' | 'isChecked' | 'whyUnchecked' | 'issues' | 'edits' | 'deleted' | 'failedTrial'> & {
  readonly replaced: readonly EffectiveSetting[];
};

function verdictOn(change: { target: Target; path: string; text?: string; secret?: boolean }): Promise<Verdict> {
  const failed = ({ message }: Error): Verdict => ({
    isValid: true,
    isChecked: false,
    whyUnchecked: message,
    issues: [],
    edits: [],
    deleted: [],
    replaced: [],
  });
  return call('settings.check', change).catch(failed);
}

/** Shows the stored values that a change replaces beyond the one in the dialog, and a trial that its value has failed. */
function Effects({ path, check: { edits, deleted, failedTrial } }: { path: string; check: Verdict }) {
  const lost = deleted.filter((one) => one !== path);
  return (
    <>
      {(lost.length > 0 || edits.length > 1) && (
        <Notice tone="warning">
          {lost.length > 0 && <strong>This deletes {cut(lost.join(', '), 2_000)}.</strong>}
          {edits.slice(0, editsMax).map(({ name, summary = '' }) => (
            <p key={name}>
              {name}: <code>{cut(summary, 400)}</code>
            </p>
          ))}
          {edits.length > editsMax && <Muted>and {count(edits.length - editsMax, 'more setting')}</Muted>}
        </Notice>
      )}
      {failedTrial && (
        <Notice tone="warning">
          <strong>
            {failedTrial.edits.some(({ hidden }) => hidden !== null) ? 'A secret value, possibly this one,' : 'This value'} has failed a
            trial.
          </strong>{' '}
          {sentence(failedTrial.reason ?? '')} <Time at={failedTrial.at} />
        </Notice>
      )}
    </>
  );
}

function Check({ check: { isValid, isChecked, whyUnchecked, issues } }: { check: Verdict }) {
  if (isValid)
    return isChecked ? (
      <Notice tone="good">The schemas of the services accept this.</Notice>
    ) : (
      <Notice tone="warning">Not checked: {sentence(whyUnchecked ?? '')}</Notice>
    );
  return (
    <Notice tone="critical">
      <strong>This would be refused.</strong>
      {[...new Set(issues.map(({ path, reason }) => (path ? `${path}: ${reason}` : reason)))].map((line) => (
        <p key={line}>{line}</p>
      ))}
    </Notice>
  );
}

interface UnsetProps {
  readonly shown: Target;
  readonly layer: StoredLayer;
  readonly path: string;
  readonly origin: SettingOrigin;
  readonly seen: Pick<View<'why'>, 'origins' | 'revision' | 'trial'>;
  /** Set if the page shows an object that contains the path. */
  readonly isPart: boolean;
}

function Unset({ shown: page, layer, path, origin: row, seen: { revision: ifRevision, trial, ...seen }, isPart }: UnsetProps) {
  const target = { ...page, layer };
  const part = useFeed('why', isPart ? { target: page, path } : undefined).value;
  // The parts of the path in the same layer are removed with it.
  const isWithin = (one: SettingOrigin): boolean => one.layer === layer && pathOf(one)?.startsWith(`${path}.`) === true;
  const all = (isPart ? part : seen)?.origins ?? [];
  const origins = all.filter((one) => !isWithin(one));
  const at = origins.findIndex(({ key }) => key === row.key);
  const origin = origins[at];
  const next = origins[at + 1];
  const check = useCheck({ target, path }, verdictOn);
  const shown = (one: SettingOrigin | undefined): string | null =>
    one === undefined ? null : one.hidden === null ? textOf(one.value) : `(${one.hidden}, from ${layerNames[one.layer]})`;
  return (
    <Dialog
      title={`Remove ${path}?`}
      verb="Remove"
      done={`${path} was removed.`}
      isDangerous
      isBlocked={check === undefined || !check.isValid}
      run={(reason) => call('settings.unset', { target, path, ifRevision, reason })}
    >
      <p>
        This removes it from “{titleOf(target)}”.{' '}
        {origin && (next ? `The next value is from the layer “${layerNames[next.layer]}”.` : 'No lower layer sets it.')}
      </p>
      {origin && !all.some(isWithin) && <Diff old={shown(origin)} value={shown(next)} />}
      {trial?.settings.some((one) => areRelated(one.path, path)) && (
        <Notice tone="warning">A trial of this setting is running. Removing ends it.</Notice>
      )}
      {check && <Effects path={path} check={check} />}
      <div role="status">{check && <Check check={check} />}</div>
    </Dialog>
  );
}
