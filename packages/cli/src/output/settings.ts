import type {
  ConfiguredServices,
  EffectiveSetting,
  EffectiveSettings,
  ImportedSetting,
  KeptValue,
  SettingExplanation,
  SettingIssue,
  SettingsCheck,
  SettingsImport,
  SettingsProgress,
  ShownValue,
} from '@conclave/recipes/operations';
import { details, line, none, table, type View } from './layout.ts';
import { age, brief, count, processName, type Text, tinted } from './text.ts';

/** Length of the old and new value together, above which a preview shows only their difference. */
const previewCharactersMax = 400;

export function settingValue({ value, hidden }: ShownValue, charactersMax = 80): Text {
  return hidden === null ? brief(JSON.stringify(value), charactersMax) : tinted('dim', `(${hidden.replace('-', ' ')})`);
}

export function issuesText(issues: readonly SettingIssue[]): string {
  return issues.map(({ path, reason }) => (path === '' ? reason : `${path}: ${reason}`)).join('; ');
}

/** Lists the old and new values of a change, and the settings within its path that it deletes. */
export function previewLines(path: string, check: SettingsCheck): View {
  const lines = check.edits.map(({ name, old, value, hidden, summary }) => {
    const whole = `${old ?? '(none)'} → ${value ?? '(none)'}`;
    return line(`  ${name}: ${hidden === null && whole.length <= previewCharactersMax ? whole : summary}`);
  });
  const deleted = deletedWithin(path, check);
  return [lines?.length ? lines : `  ${path}: no change`, deleted !== '' && line(tinted('warn', `It deletes ${deleted}.`))];
}

/** Lists every setting that an import changes, with its whole values, and with the manual change that it would replace. */
export function importLines(subject: string, { settings }: SettingsImport): View {
  const deleted = settings.filter(({ action }) => action === 'delete').length;
  const lines = settings.map(({ path, action, old, value, hidden, manual, isNew }) => {
    const shown = (text: string | null, isMissing: boolean): string => (isMissing ? '(none)' : hidden === null ? `${text}` : '(secret)');
    return [
      line(`  ${path}: ${shown(old, action === 'create')} → ${shown(value, action === 'delete')}`),
      isNew === true && '    new name: the running schema lacks it, so the value is not checked',
      manual !== null && manualLine(manual),
    ];
  });
  return [
    `This changes ${count(settings.length, 'setting')} in ${subject}${deleted > 0 ? `, and deletes ${deleted} of them` : ''}:`,
    lines,
  ];
}

function manualLine({ at, by, reason }: NonNullable<ImportedSetting['manual']>): View {
  const start = ['    ', tinted('warn', 'changed by hand')];
  if (at === null) return line(start, ', without an entry in the journal');
  return line(start, by ? ` by ${by}` : '', ', ', age(at), reason ? `: ${reason}` : '');
}

export function deletedWithin(path: string, { deleted }: SettingsCheck): string {
  return deleted.filter((one) => one !== path).join(', ');
}

export function directoryTable({ services, environments, sharedSettings }: ConfiguredServices): View {
  const rows = services.map(({ service, environment, settings, processes, refusing, hasSchema }) => [
    service,
    environment,
    settings,
    [processes, refusing > 0 ? tinted('bad', ` (${refusing} refusing)`) : ''],
    hasSchema ? 'yes' : 'no',
  ]);
  const layers = [
    ['shared', sharedSettings] as const,
    ...environments.map(({ environment, settings }) => [`environment/${environment}`, settings] as const),
  ];
  return [
    table(['SERVICE', 'ENVIRONMENT', 'SETTINGS', 'PROCESSES', 'SCHEMA'], rows, 'No service has settings or reports.'),
    layers.map(([name, settings]) => settings > 0 && `The layer ${name} has ${count(settings, 'setting')}.`),
  ];
}

export function settingsTable({ settings, instanceSettings, issues, blockers }: EffectiveSettings): View {
  const own = instanceSettings.map(({ instance, path }) => [instance, path]);
  const rows = settings.map((setting) => {
    const [origin] = setting.origins;
    return [setting.path, valuesInUse(setting), origin?.layer ?? null, origin?.by ?? null, age(origin?.at)];
  });
  return [
    table(['SETTING', 'VALUE', 'LAYER', 'BY', 'WHEN'], rows, 'No settings.'),
    own.length > 0 && ['', 'These instances have a value of their own, which wins there:', table(['INSTANCE', 'SETTING'], own)],
    issues.length > 0 && ['', tinted('bad', `The schema objects: ${issuesText(issues)}`)],
    blockerLines(blockers),
  ];
}

export function explanation(setting: SettingExplanation): View {
  const { path, origins, kept, blockers, exceptions, field } = setting;
  const [winner] = origins;
  const rows = origins.map((origin) => [
    origin === winner && kept.length === 0 ? tinted('good', origin.layer) : origin.layer,
    [settingValue(origin), refusal(origin.refusedBy)],
    origin.by,
    age(origin.at),
    origin.reason,
    origin.revision === null ? origin.key : `revision ${origin.revision}`,
  ]);
  const others = exceptions.map(({ process, instance, origin }) => [
    processName(process),
    instance,
    origin?.layer ?? null,
    origin && [settingValue(origin), refusal(origin.refusedBy)],
    origin?.by ?? null,
    age(origin?.at),
    origin?.reason ?? null,
  ]);
  return [
    kept.length > 0
      ? [kept.map((one) => line(`${path} is `, keptText(one, setting), one.whyUnknown ? `: ${one.whyUnknown}.` : '.')), '']
      : winner === undefined
        ? none(`No layer sets ${path}.`)
        : [line(`${path} is `, settingValue(setting, Number.POSITIVE_INFINITY), `, from the layer ${winner.layer}.`), ''],
    table(['LAYER', 'VALUE', 'BY', 'WHEN', 'REASON', 'SOURCE'], rows),
    field !== undefined &&
      (field.description ?? field.accepts) !== null && [
        '',
        details([field.description !== null && ['Description', field.description], field.accepts !== null && ['Accepts', field.accepts]]),
      ],
    others.length > 0 && [
      '',
      'Another value wins in these processes:',
      table(['PROCESS', 'INSTANCE', 'LAYER', 'VALUE', 'BY', 'WHEN', 'REASON'], others),
    ],
    blockerLines(blockers),
  ];
}

/** Lists only the processes that have not accepted, or have something to say. */
export function progressTable({ total, accepted, refused, lagging, isComplete, processes }: SettingsProgress): View {
  if (total === 0) return none('No process reports. A running service does so, unless it has report: false.');
  const rest = [refused > 0 ? `, ${refused} refused` : '', lagging > 0 ? `, ${lagging} not seen yet` : ''];
  const rows = processes
    .filter(({ state, issues }) => state !== 'accepted' || issues.length > 0)
    .map(({ process, service, instance, state, issues }) => [
      processName(process),
      instance === null ? service : `${service}/${instance}`,
      tinted(state === 'refused' ? 'bad' : state === 'lagging' ? 'warn' : 'good', state),
      issuesText(issues) || null,
    ]);
  return [
    line(tinted(isComplete ? 'good' : 'warn', `Accepted by ${accepted} of ${count(total, 'process', 'processes')}`), rest, '.'),
    table(['PROCESS', 'SERVICE', 'STATE', 'WHY'], rows),
  ];
}

function valuesInUse(setting: EffectiveSetting): Text {
  return setting.kept.length === 0 ? settingValue(setting) : setting.kept.map((one, at) => [at === 0 ? '' : '; ', keptText(one, setting)]);
}

/** Returns a text such as `50 in 2 processes (5000 is refused)`. */
function keptText(kept: KeptValue, stored: ShownValue): Text {
  const { state, isRemoval, processes, layer, whyUnknown } = kept;
  const value = whyUnknown !== null ? 'unknown' : layer === null ? 'not set' : settingValue(kept);
  const change = isRemoval ? 'its removal' : stored.hidden === null ? settingValue(stored) : 'its change';
  const verdict = state === 'refused' ? tinted('bad', 'is refused') : tinted('warn', 'waits');
  return [value, ` in ${count(processes, 'process', 'processes')} (`, change, ' ', verdict, ')'];
}

function blockerLines(blockers: EffectiveSettings['blockers']): View {
  const rows = blockers.map(({ environment, service, instance, processes, total, path, reason }) => [
    path || 'all settings',
    [environment, service, ...(instance === null ? [] : [instance])].join('/'),
    `${processes} of ${total}`,
    reason,
  ]);
  const heading = tinted('bad', 'All changes wait in these processes until you correct or delete the invalid setting:');
  return rows.length > 0 && ['', heading, table(['INVALID', 'SERVICE', 'PROCESSES', 'WHY'], rows)];
}

function refusal(processes: number): Text {
  return processes === 0 ? '' : tinted('bad', ` (not used by ${count(processes, 'process', 'processes')})`);
}
