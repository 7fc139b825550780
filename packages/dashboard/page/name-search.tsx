/** Search over the names of all recipes, which opens with / or Ctrl-K. */

import type { NameInfo } from '@conclave/recipes/operations';
import { useContext, useEffect, useLayoutEffect, useRef, useState } from 'preact/hooks';
import { type Answer, useFeed, useIsAway, type View } from './connection.ts';
import { count, cut, number, sentence } from './format.ts';
import { linkToName, nameKinds } from './name-kinds.ts';
import { Icon, Time } from './parts.tsx';
import { linkTo } from './place.ts';
import { Screens } from './screen.ts';

interface Result {
  readonly href: string;
  readonly name: string;
  readonly kind: string;
  readonly owner?: string | undefined;
}

export function NameSearch() {
  const [isOpen, setOpen] = useState(false);
  useLayoutEffect(() => {
    const open = (event: KeyboardEvent): void => {
      const { key, ctrlKey, metaKey, target } = event;
      const isTyping = target instanceof Element && target.matches('input:not([type=checkbox], [type=range]), textarea, select');
      const isShortcut = ctrlKey || metaKey ? key === 'k' : key === '/' && !isTyping;
      if (!isShortcut || document.querySelector('dialog[open]') !== null) return;
      event.preventDefault();
      setOpen(true);
    };
    addEventListener('keydown', open);
    return () => removeEventListener('keydown', open);
  }, []);
  return (
    <>
      <button type="button" class="open-search" aria-keyshortcuts="/ Control+K Meta+K" onClick={() => setOpen(true)}>
        <Icon path="M7 2.5a4.5 4.5 0 1 0 0 9 4.5 4.5 0 0 0 0-9zM10.5 10.5l3 3" />
        <span>Search</span>
        <span class="shortcut" aria-hidden="true">
          /
        </span>
      </button>
      {isOpen && <SearchDialog onClose={() => setOpen(false)} />}
    </>
  );
}

function SearchDialog({ onClose }: { onClose(): void }) {
  const element = useRef<HTMLDialogElement>(null);
  const [typed, setTyped] = useState('');
  const [search, setSearch] = useState('');
  const [chosen, setChosen] = useState<string>();
  const [isEntered, setEntered] = useState(false);
  const text = typed.trim();
  const answer = useFeed('names', {}, { search });
  const isAway = useIsAway();
  const found = answer.value?.search === text ? answer.value : undefined;
  const isFinal = found === undefined ? search === text && (isAway || answer.error !== undefined) : !found.isPending || isAway;
  const results = useResults(text, (isFinal ? found : answer.value)?.rows ?? []);
  const at = Math.max(
    0,
    results.findIndex(({ href }) => href === chosen),
  );
  const go = (result: Result | undefined): void => {
    element.current?.close();
    if (result !== undefined) location.hash = result.href;
  };

  useLayoutEffect(() => element.current?.showModal(), []);
  useEffect(() => {
    const timer = setTimeout(setSearch, 80, text);
    return () => clearTimeout(timer);
  }, [text]);
  useEffect(() => element.current?.querySelector('[aria-selected=true]')?.scrollIntoView({ block: 'nearest' }), [at]);
  // Enter waits for the results of the whole text, so that fast typing does not open a result of its beginning.
  useEffect(() => {
    if (isEntered && (isFinal || chosen !== undefined || results[0]?.name.toLowerCase() === text.toLowerCase())) go(results[at]);
  });

  const onKeyDown = (event: KeyboardEvent): void => {
    const step = { ArrowDown: 1, ArrowUp: results.length - 1 }[event.key];
    if (event.isComposing || (step === undefined && event.key !== 'Enter')) return;
    event.preventDefault();
    if (step === undefined) setEntered(true);
    else setChosen(results[(at + step) % results.length]?.href);
  };
  const type = (value: string): void => {
    setTyped(value);
    setChosen(undefined);
    setEntered(false);
  };
  return (
    // biome-ignore lint/a11y/useKeyWithClickEvents: the click is on the backdrop, for which the keyboard has Escape
    <dialog
      ref={element}
      class="search"
      aria-label="Search"
      onClose={onClose}
      onClick={({ target }) => target === element.current && go(undefined)}
    >
      <input
        type="text"
        role="combobox"
        aria-label="Search all names"
        aria-expanded="true"
        aria-controls="results"
        aria-activedescendant={`result-${at}`}
        placeholder="Search apps, jobs, queues, flags, locks…"
        spellcheck={false}
        autocomplete="off"
        autocapitalize="off"
        value={typed}
        onInput={(event) => type(event.currentTarget.value)}
        onKeyDown={onKeyDown}
      />
      <div id="results" role="listbox" aria-label="Results" tabIndex={0} onKeyDown={onKeyDown}>
        {results.map((result, row) => (
          <a
            key={result.href}
            id={`result-${row}`}
            role="option"
            aria-selected={row === at}
            tabIndex={-1}
            href={result.href}
            onClick={() => go(undefined)}
          >
            <span>
              {cut(result.name, 200)} {result.owner && <span class="muted">{cut(result.owner, 80)}</span>}
            </span>{' '}
            <span class="muted">{result.kind}</span>
          </a>
        ))}
      </div>
      <p role="status" class="muted">
        {text === '' ? (
          'Type a name. ↑ ↓ select, Enter opens, Esc closes.'
        ) : isFinal ? (
          <Outcome answer={answer} found={found} />
        ) : (
          'Searching…'
        )}
      </p>
    </dialog>
  );
}

function useResults(text: string, names: readonly NameInfo[]): readonly Result[] {
  const screens = useContext(Screens)
    .filter(({ title }) => title.toLowerCase().startsWith(text.toLowerCase()))
    .map(({ title }) => ({ href: linkTo(title.toLowerCase()), name: title, kind: 'Screen' }));
  if (text === '') return screens;
  const found = names.map((one) => ({ href: linkToName(one), name: one.name, kind: nameKinds[one.kind].label, owner: ownerOf(one) }));
  // A barrier and a latch of one name have the same link.
  const distinct = found.filter(({ href }, at) => found.findIndex((one) => one.href === href) === at);
  return [...screens, ...distinct, { href: linkTo('keys', { q: text }), name: `Search all keys for “${text}”`, kind: 'Keys' }];
}

function ownerOf({ owner, aliases = [], project, target }: NameInfo): string {
  if (target === undefined) return [owner ?? project, ...aliases].filter(Boolean).join(' · ');
  const { environment, service = 'all services', instance } = target;
  return [service, instance, environment !== 'default' && environment].filter(Boolean).join(' · ');
}

function Outcome({ answer: { error, knownAt }, found }: { answer: Answer<unknown>; found: View<'names'> | undefined }) {
  if (found === undefined) return <>Names cannot be searched now. {error && sentence(error.message)}</>;
  const { rows, matching, incomplete, problems } = found;
  const kinds = incomplete.map((kind) => nameKinds[kind].label.toLowerCase()).join(', ');
  return (
    <>
      {matching > rows.length ? `Best ${rows.length} of ${number(matching)} matches.` : `${count(matching, 'match', 'matches')}.`}
      {problems.length > 0 ? ' Only names that you may read were searched.' : kinds && ` Too many to search them all: ${kinds}.`}
      {knownAt !== undefined && (
        <span aria-hidden="true">
          {' '}
          Last read <Time at={knownAt} />.
        </span>
      )}
    </>
  );
}
