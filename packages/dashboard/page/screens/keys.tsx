import type { DeletedKey, DeletedKeys, KeyHistory, KeyName, KeyVersion } from '@conclave/recipes/operations';
import { useEffect, useRef, useState } from 'preact/hooks';
import { type Answer, call, useFeed } from '../connection.ts';
import { Action, Dialog, Field, tellError, useCanWrite } from '../dialog.tsx';
import { Diff } from '../diff.tsx';
import { count, cut, indented, number, size } from '../format.ts';
import { Badge, Card, Code, Empty, Facts, Heading, Loaded, Muted, Notice } from '../parts.tsx';
import { linkTo, linkWith, usePlace } from '../place.ts';
import type { Screen } from '../screen.ts';
import { Search, Table, Toggle } from '../table.tsx';
import { TimeLeft } from '../time-left.tsx';

const example = `import { connect } from '@conclave/sdk';
const client = await connect('127.0.0.1:2379');
await client.put('greeting', 'hello');`;

/** Marks a key in the URL as base64. Used for keys that are not text, or that begin with this prefix themselves. */
const binary = 'base64:';
const shownCharactersMax = 100_000;

function toParameter({ key, keyBase64 }: KeyName): string {
  if (keyBase64 === null && !key.startsWith(binary)) return key;
  return binary + (keyBase64 ?? btoa(String.fromCharCode(...new TextEncoder().encode(key))));
}

function nameIn(parameter: string): KeyName {
  if (!/^base64:([\w+/]{4})*([\w+/]{2}==|[\w+/]{3}=)?$/.test(parameter) || parameter.includes('_'))
    return { key: parameter, keyBase64: null };
  const keyBase64 = parameter.slice(binary.length);
  return { key: new TextDecoder().decode(Uint8Array.from(atob(keyBase64), (one) => one.charCodeAt(0))), keyBase64 };
}

export const keysScreen: Screen = {
  title: 'Keys',
  icon: 'M2 3.5h4.5l1.5 2h6v7.5H2z',
  Content: Keys,
};

function Keys() {
  const { folder = '', key, q, after, deleted } = usePlace().parameters;
  const root = nameIn(folder);
  const from = after === undefined ? undefined : nameIn(after);
  const panes = useRef<HTMLDivElement>(null);
  // A link to a folder disappears with its list. On a narrow screen, a key opens above the list.
  useFocus(panes, folder, '.path a:last-of-type');
  useFocus(panes, key, 'header a');
  return (
    <>
      <Heading title="Keys">
        <Toggle label="Search values too" name="values" />
        <Search label="Search all keys" delayMs={300} />
        <Action label="Add a key" kind="primary" dialog={() => <Put name={{ key: root.key, keyBase64: null }} />} />
      </Heading>
      <div ref={panes} class={key === undefined ? 'panes' : 'panes two'}>
        {key !== undefined && <Key key={key} name={nameIn(key)} />}
        <div class="stack">
          {q ? <Found text={q} after={from} /> : deleted ? <Deleted folder={root} /> : <Tree folder={root} after={from} />}
        </div>
      </div>
    </>
  );
}

/** Moves the focus when a value changes, but not when the screen opens. */
function useFocus(parent: { readonly current: HTMLElement | null }, value: string | undefined, selector: string): void {
  const last = useRef(value);
  useEffect(() => {
    if (last.current !== value) parent.current?.querySelector<HTMLElement>(selector)?.focus();
    last.current = value;
  }, [value]);
}

function Path({ folder }: { folder: KeyName }) {
  const parts = folder.keyBase64 === null ? (folder.key.match(/[^/]*\/|[^/]+/g) ?? []) : [];
  const link = (to: string) => linkWith({ folder: toParameter({ key: to, keyBase64: null }), after: undefined, deleted: undefined });
  return (
    <nav class="path" aria-label="Folders">
      <a href={link('')}>All keys</a>
      {parts.map((part, at) => (
        <a key={at} href={link(parts.slice(0, at + 1).join(''))}>
          {part}
        </a>
      ))}
      {folder.keyBase64 !== null && <span>{folder.key}</span>}
    </nav>
  );
}

function KeyLink({ name, skip = 0 }: { name: KeyName; skip?: number }) {
  const isShown = usePlace().parameters['key'] === toParameter(name);
  return (
    <a class="key" href={linkWith({ key: toParameter(name), whole: undefined })} aria-current={isShown ? 'true' : undefined}>
      {cut(name.key.slice(skip), 300) || '(the folder’s own key)'}
    </a>
  );
}

function Pages({ after, last }: { after: KeyName | undefined; last: KeyName | false | undefined }) {
  if (!after && !last) return null;
  return (
    <footer>
      {after && <a href={linkWith({ after: undefined })}>First page</a>}
      {last && <a href={linkWith({ after: toParameter(last) })}>Next</a>}
    </footer>
  );
}

function Tree({ folder, after }: { folder: KeyName; after: KeyName | undefined }) {
  const answer = useFeed('tree', { folder, after });
  const deleted = <a href={linkWith({ deleted: '1' })}>Deleted keys</a>;
  if (answer.value?.count === 0 && folder.key === '' && answer.value.problems.length === 0)
    return (
      <Empty title="The store has no keys" code={example}>
        Add one here, or in code. {deleted}
      </Empty>
    );
  return (
    <Card>
      <header>
        <Path folder={folder} />
        <div class="tools">
          {answer.value && <Muted>{count(answer.value.count, 'key')}</Muted>}
          {deleted}
        </div>
      </header>
      <Loaded answer={answer}>
        {({ entries, hasMore }) => (
          <>
            {entries.length === 0 && <p class="none">This folder has no keys.</p>}
            <ul class="tree" aria-label="Keys and folders">
              {entries.map((entry) => (
                <li key={toParameter(entry)}>
                  {entry.isFolder ? (
                    <a class="folder" href={linkWith({ folder: toParameter(entry), after: undefined })}>
                      <span>{cut(entry.key.slice(folder.key.length), 300)}</span> <Muted>{count(entry.count, 'key')}</Muted>
                    </a>
                  ) : (
                    <KeyLink name={entry} skip={folder.key.length} />
                  )}
                </li>
              ))}
            </ul>
            <Pages after={after} last={hasMore && entries.at(-1)} />
          </>
        )}
      </Loaded>
    </Card>
  );
}

function Found({ text, after }: { text: string; after: KeyName | undefined }) {
  const values = usePlace().parameters['values'] !== undefined;
  const answer = useFeed('search', { text, values, after });
  const found = answer.value;
  const progress = found && `${found.isDone ? 'searched' : 'searching…'} ${count(found.searched, 'key')}`;
  return (
    <Card title="Search" note={<span role="status">{progress}</span>}>
      <Loaded answer={answer}>
        {({ keys, hasMore, isDone }) => (
          <>
            {keys.length === 0 && isDone && <p class="none">No key contains this text.</p>}
            <ul class="tree" aria-label="Keys found">
              {keys.map((name) => (
                <li key={toParameter(name)}>
                  <KeyLink name={name} />
                </li>
              ))}
            </ul>
            <Pages after={after} last={hasMore && keys.at(-1)} />
          </>
        )}
      </Loaded>
    </Card>
  );
}

function Deleted({ folder }: { folder: KeyName }) {
  const [answer, setAnswer] = useState<Answer<DeletedKeys>>({});
  const [round, setRound] = useState(0);
  useEffect(() => {
    let isCurrent = true;
    call('keys.deleted', folder).then(
      (value) => isCurrent && setAnswer({ value }),
      (error) => isCurrent && setAnswer({ error }),
    );
    return () => {
      isCurrent = false;
    };
  }, [toParameter(folder), round]);
  const again = () => setRound((last) => last + 1);
  return (
    <Card>
      <header>
        <Path folder={folder} />
        <div class="tools">
          <button type="button" onClick={again}>
            Refresh
          </button>
          <a href={linkWith({ deleted: undefined })}>Existing keys</a>
        </div>
      </header>
      <Loaded answer={answer}>
        {({ keys, hasMore, afterRevision, revision }) => (
          <>
            <Table<DeletedKey>
              label="Deleted keys"
              rows={keys}
              idOf={toParameter}
              empty="No key of this folder was deleted."
              columns={[
                { title: 'Deleted key', kind: 'name', cell: (name) => <KeyLink name={name} skip={folder.key.length} /> },
                { title: 'Revision', kind: 'number', cell: ({ revision }) => revision },
                { title: 'Actions', kind: 'actions', cell: (name) => <Undelete name={name} ifRevision={name.revision} onDone={again} /> },
              ]}
            />
            <footer class="muted">
              {hasMore && `Showing the latest ${keys.length}. `}Covers the revisions {Number(afterRevision) + 1} to {revision}, without keys
              that had a lease.
            </footer>
          </>
        )}
      </Loaded>
    </Card>
  );
}

function Key({ name }: { name: KeyName }) {
  const isWhole = usePlace().parameters['whole'] !== undefined;
  const answer = useFeed('key', { ...name, isWhole });
  const [revealed, setRevealed] = useState<KeyHistory>();
  const versions = (answer.value?.versions ?? []).map((one) => revealed?.versions.find(({ revision }) => revision === one.revision) ?? one);
  const [latest] = versions;
  const current = latest?.isDeleted ? undefined : latest;
  const lease = useFeed('lease', current?.lease ? { id: current.lease } : undefined).value;
  const canWrite = useCanWrite();
  const reveal = () => (revealed ? setRevealed(undefined) : call('keys.reveal', name).then(setRevealed, tellError));
  const tools = (
    <>
      {canWrite && current && (revealed || current.hidden) && (
        <button type="button" onClick={() => void reveal()}>
          {revealed ? 'Hide the value' : 'Show the value'}
        </button>
      )}
      {current && isEditable(current) && <Action label="Edit" about={name.key} dialog={() => <Put name={name} current={current} />} />}
      {current && <Action label="Delete" about={name.key} kind="danger" dialog={() => <Delete name={name} current={current} />} />}
      {latest?.isDeleted && versions[1]?.lease === null && <Undelete name={name} ifRevision={latest.revision} />}
      <a href={linkWith({ key: undefined, whole: undefined })}>Close</a>
    </>
  );
  return (
    <div class="stack">
      <Card title={cut(name.key, 1_000)} tools={tools}>
        <Loaded answer={answer}>
          {() =>
            current === undefined ? (
              <p class="none">
                {latest
                  ? `This key was deleted at revision ${latest.revision}.${versions[1]?.lease ? ' It had a lease, so it cannot be undeleted.' : ''}`
                  : 'This key does not exist, and the history of the store does not know it.'}
              </p>
            ) : (
              <>
                <Facts
                  facts={{
                    Revision: current.revision,
                    Writes: number(current.version),
                    Size: size(current.sizeBytes),
                    Lease: current.lease ? <a href={linkTo('cluster')}>{current.lease}</a> : 'none',
                    ...(lease?.times && { 'Expires in': <TimeLeft {...lease.times} at={lease.at} /> }),
                  }}
                />
                <div class="body">
                  <Value version={current} />
                </div>
              </>
            )
          }
        </Loaded>
      </Card>
      {answer.value && latest && (
        <Card
          title="History"
          tools={
            !isWhole &&
            current &&
            !answer.value.hasMore &&
            !answer.value.isCompacted && <a href={linkWith({ whole: '1' })}>Look for earlier deletions</a>
          }
        >
          <ol class="versions">
            {versions.map((version, at) => (
              <Version key={version.revision} name={name} version={version} before={versions[at + 1]} latest={latest} />
            ))}
          </ol>
          {answer.value.hasMore && <footer class="muted">For older versions, run conclave history.</footer>}
          {answer.value.isCompacted && <footer class="muted">Older versions were compacted.</footer>}
        </Card>
      )}
    </div>
  );
}

function Value({ version: { value, encoding } }: { version: KeyVersion }) {
  if (value === null) return <Muted>•••••• This looks like a secret, so it is not shown.</Muted>;
  if (value === '') return <Muted>The value is empty.</Muted>;
  const shown = indented(value);
  return (
    <>
      {encoding === 'base64' && <Muted>Binary data, shown in base64.</Muted>}
      {shown.length > shownCharactersMax && <Muted>The value is truncated. For all of it, run conclave get.</Muted>}
      <Code text={value} shown={cut(shown, shownCharactersMax)} label="value" />
    </>
  );
}

function Version({
  name,
  version,
  before,
  latest,
}: {
  name: KeyName;
  version: KeyVersion;
  before: KeyVersion | undefined;
  latest: KeyVersion;
}) {
  const { revision, isDeleted, hidden, value, sizeBytes } = version;
  const ifRevision = latest.isDeleted ? '0' : latest.revision;
  const restoring = () => (
    <Dialog
      title={`Restore the value of revision ${revision}?`}
      verb="Restore"
      done="The value was restored."
      journal="none"
      run={() => call('keys.restore', { ...name, revision, ifRevision })}
    >
      {hidden ? <p>The value is secret, so it is not shown.</p> : <Diff old={latest.value} value={value} />}
    </Dialog>
  );
  return (
    <li>
      <div class="line">
        <Badge tone={isDeleted ? 'critical' : version.version === 1 ? 'good' : 'plain'}>
          {isDeleted ? 'deleted' : version.version === 1 ? 'created' : 'changed'}
        </Badge>
        <span>revision {revision}</span>
        {!isDeleted && <Muted>{size(sizeBytes)}</Muted>}
        <div class="tools">
          {!isDeleted && version !== latest && !(latest.isDeleted && version.lease) && (
            <Action label="Restore" about={`revision ${revision}`} dialog={restoring} />
          )}
        </div>
      </div>
      {!isDeleted &&
        !hidden &&
        !before?.hidden &&
        (before || version.version === 1 ? (
          <Diff old={before?.value ?? null} value={value} />
        ) : (
          version !== latest && <Value version={version} />
        ))}
    </li>
  );
}

/** A field of text cannot keep binary data, or line ends of mixed kinds. */
function isEditable({ value, encoding }: KeyVersion): boolean {
  return value !== null && encoding === 'text' && (!value.includes('\r') || !/\r(?!\n)|(?<!\r)\n/.test(value));
}

function Put({ name, current }: { name: KeyName; current?: KeyVersion }) {
  const old = current?.value ?? null;
  const [key, setKey] = useState(name.key);
  const [text, setText] = useState(old?.replaceAll('\r\n', '\n') ?? '');
  const value = old?.includes('\r\n') ? text.replaceAll('\n', '\r\n') : text;
  return (
    <Dialog
      title={current ? `Edit ${cut(key, 200)}` : 'Add a key'}
      verb="Save"
      done={`${cut(key, 200)} was saved.`}
      journal="none"
      isBlocked={value === old}
      run={() => call('keys.put', { ...name, key, value, ifRevision: current?.revision ?? '0' })}
    >
      {!current && <Field label="Key" value={key} onChange={setKey} isRequired />}
      <Field label="Value" lines={8} value={text} onChange={setText} />
      {current && value !== old && <Diff old={old} value={value} />}
      <Caution name={key} current={current} />
    </Dialog>
  );
}

function Delete({ name, current }: { name: KeyName; current: KeyVersion }) {
  return (
    <Dialog
      title={`Delete ${cut(name.key, 200)}?`}
      verb="Delete the key"
      done={`${cut(name.key, 200)} was deleted.`}
      isDangerous
      journal="none"
      run={() => call('keys.delete', { ...name, ifRevision: current.revision })}
    >
      <p>{current.lease ? 'This cannot be undone.' : 'It can be undeleted until the store compacts its history.'}</p>
      <Caution name={name.key} current={current} />
    </Dialog>
  );
}

function Caution({ name, current }: { name: string; current: KeyVersion | undefined }) {
  if (current?.lease)
    return <Notice tone="warning">This key has a lease. It expires by itself, or a running program owns it, for example as a lock.</Notice>;
  return name.startsWith('conclave/') ? (
    <Notice tone="warning">
      This key belongs to a recipe. A change here is neither validated nor recorded, so prefer the recipe’s own screen.
    </Notice>
  ) : null;
}

function Undelete({ name: { key, keyBase64 }, ifRevision, onDone }: { name: KeyName; ifRevision: string; onDone?(): void }) {
  const dialog = () => (
    <Dialog
      title={`Undelete ${cut(key, 200)}?`}
      verb="Undelete"
      done={`${cut(key, 200)} is back.`}
      journal="none"
      run={() => call('keys.undelete', { key, keyBase64, ifRevision }).finally(onDone)}
    >
      <p>The key comes back with its last value.</p>
    </Dialog>
  );
  return <Action label="Undelete" about={key} dialog={dialog} />;
}
