/** Dialogs that confirm a change, and the message that follows it. */

import type { ComponentChildren, TargetedFocusEvent, TargetedKeyboardEvent, TargetedMouseEvent, VNode } from 'preact';
import { useEffect, useId, useLayoutEffect, useRef, useState } from 'preact/hooks';
import type { StoredChange } from '../src/calls.ts';
import { call, session, setbackAt, useIsAway } from './connection.ts';
import { sentence } from './format.ts';
import { Notice } from './parts.tsx';
import { State, useValue } from './state.ts';
import { StoreLabel } from './store-label.tsx';

interface Toast {
  readonly text: string;
  readonly isError?: boolean;
  /** Set if it stays until the next message replaces it. */
  readonly isPending?: boolean;
  /** Revision of a change that can be undone. */
  readonly undo?: string | undefined;
}

const shownDialog = new State<VNode | undefined>(undefined);
const toast = new State<Toast | undefined>(undefined);
/** Button that opened the last dialog, followed by the elements that get the focus if it is gone, best first. */
let focusPlaces: readonly (Element | null | undefined)[] = [];
addEventListener('hashchange', () => {
  shownDialog.set(undefined);
  // Hides the toast, because on another screen its Undo button would seem to undo something else.
  if (toast.value?.undo || (!toast.value?.isError && !toast.value?.isPending)) toast.set(undefined);
});
// Revisions and tokens repeat after a setback, so those of a dialog could match something that the person has never seen.
setbackAt.subscribe(() => {
  if (shownDialog.value !== undefined) say({ text: 'The dialog was closed, because the store went back in time.', isError: true });
  shownDialog.set(undefined);
});

/**
 * Button that opens a dialog. The dialog keeps the values of the moment of the click, so a change is made against what the person
 * has seen. Not shown to those who may only read; the handler refuses them in any case. Disabled in an outage.
 */
export function Action(props: { label: string; about?: string; kind?: 'primary' | 'danger'; dialog(): VNode }) {
  const { label, about, kind, dialog } = props;
  const isAway = useIsAway();
  useLayoutEffect(() => () => queueMicrotask(restoreFocus), []);
  if (useValue(session)?.readOnly !== false) return null;
  const open = (button: HTMLElement): void => {
    const row = button.closest('tr, li');
    focusPlaces = [button, row, row?.nextElementSibling, row?.previousElementSibling, button.closest('.card')];
    shownDialog.set(dialog());
  };
  return (
    <button
      type="button"
      class={kind}
      aria-label={about && `${label} ${about}`}
      disabled={isAway}
      onKeyDown={(event) => event.repeat && event.key === 'Enter' && event.preventDefault()}
      onClick={(event) => open(event.currentTarget)}
    >
      {label}
    </button>
  );
}

/** Moves the focus to a neighbour if the change has removed the button that had it. */
function restoreFocus(): void {
  if (focusPlaces[0]?.isConnected !== false || shownDialog.value !== undefined) return;
  const place = [...focusPlaces, document.querySelector('h1')].find((one) => one?.isConnected);
  focusPlaces = [];
  if (document.activeElement !== document.body || !(place instanceof HTMLElement)) return;
  place.tabIndex = -1;
  place.focus({ preventScroll: true });
}

/** Checks a change after a pause in typing. Returns undefined until there is an answer for the current change. */
export function useCheck<Change, Verdict>(change: Change | undefined, check: (change: Change) => Promise<Verdict>): Verdict | undefined {
  const id = JSON.stringify(change);
  const [answer, setAnswer] = useState<{ id: string; verdict: Verdict }>();
  useEffect(() => {
    if (change === undefined) return;
    let isCurrent = true;
    const timer = setTimeout(async () => {
      const verdict = await check(change);
      if (isCurrent) setAnswer({ id, verdict });
    }, 200);
    return () => {
      isCurrent = false;
      clearTimeout(timer);
    };
  }, [id]);
  return answer?.id === id ? answer?.verdict : undefined;
}

/** Returns false for those who may only read, and in an outage. */
export function useCanWrite(): boolean {
  const isAway = useIsAway();
  return useValue(session)?.readOnly === false && !isAway;
}

interface DialogProps<Result> {
  readonly title: string;
  /** Label of the button that makes the change. */
  readonly verb: string;
  /** Message after the change. */
  readonly done: string | ((result: Result) => string);
  readonly isDangerous?: boolean;
  readonly isBlocked?: boolean;
  /** `undoable` and `recorded` changes go into the journal, and ask for a reason. Default: `undoable`. */
  readonly journal?: 'undoable' | 'recorded' | 'none';
  /** Resolves without a revision if the change has only begun. */
  run(reason: string): Promise<Result>;
  readonly children?: ComponentChildren;
}

export function Dialog<Result extends Partial<StoredChange>>(props: DialogProps<Result>) {
  const { title, verb, done, isDangerous, isBlocked, journal = 'undoable', run, children } = props;
  const element = useRef<HTMLDialogElement>(null);
  const isAway = useIsAway();
  const [reason, setReason] = useState('');
  const [isBusy, setBusy] = useState(false);
  const [error, setError] = useState<Error & { code?: string }>();
  const [isSlow, setSlow] = useState(false);
  const isSent = useRef(false);
  const hasActed = useRef(false);
  useLayoutEffect(() => {
    element.current?.showModal();
    const field = firstField(element.current);
    const hasOwnField = field !== null && field.closest('.reason') === null;
    (hasOwnField ? field : element.current?.querySelector('h2'))?.focus();
    hasActed.current = false;
    return () => {
      queueMicrotask(restoreFocus);
      if (isSent.current) say({ text: 'The change is already under way, and cannot be cancelled.', isPending: true });
    };
  }, []);
  const submit = async (): Promise<void> => {
    if (isSent.current || isBlocked || isAway) return;
    isSent.current = true;
    setBusy(true);
    const timer = setTimeout(setSlow, 500, true);
    setError(undefined);
    try {
      const result = await run(reason).finally(() => (isSent.current = false));
      element.current?.close();
      tellDone(result, {
        text: typeof done === 'string' ? done : done(result),
        undo: journal === 'undoable' ? result.revision : undefined,
      });
    } catch (caught) {
      if (element.current?.open) setError(caught as Error);
      else tellError(caught);
    }
    clearTimeout(timer);
    setSlow(false);
    setBusy(false);
  };
  return (
    <dialog
      ref={element}
      aria-labelledby="dialog-title"
      onClose={() => shownDialog.set(undefined)}
      onFocus={({ currentTarget }) => currentTarget.querySelector('h2')?.focus()}
    >
      <form
        {...deliberateConfirmation(hasActed)}
        onSubmit={(event) => {
          event.preventDefault();
          void submit();
        }}
      >
        <StoreLabel />
        <h2 id="dialog-title" tabIndex={-1}>
          {title}
        </h2>
        {children}
        {journal !== 'none' && (
          <div class="reason">
            <Field label="Reason" hint="optional, kept in the list of changes" value={reason} onChange={setReason} />
          </div>
        )}
        {error && (
          <Notice tone="critical">
            <p role="alert">
              {error.code === 'conflict' && <strong>Conflict: this has changed in the meantime. </strong>}
              {sentence(error.message)}
              {error.code === 'conflict' && ' Close this dialog to see the current state.'}
            </p>
          </Notice>
        )}
        {isSlow && <p role="status">The change is under way, and can no longer be cancelled.</p>}
        {isAway && (
          <Notice tone="critical">
            <p role="alert">No connection to the store. Your input is kept until it is back.</p>
          </Notice>
        )}
        <div class="buttons">
          <button type="button" onClick={() => element.current?.close()}>
            {isSlow ? 'Close' : 'Cancel'}
          </button>
          <button type="submit" class={isDangerous ? 'primary danger' : 'primary'} disabled={isBlocked || isAway} aria-busy={isBusy}>
            {verb}
          </button>
        </div>
      </form>
    </dialog>
  );
}

function firstField(parent: Element | null): HTMLElement | null {
  return parent?.querySelector('input, textarea, select') ?? null;
}

/**
 * Returns the listeners of a form that keep the key or the double click that opened a dialog from confirming it. Enter counts only if it
 * is not held down, and only after the person has done something else in the dialog.
 */
function deliberateConfirmation(hasActed: { current: boolean }) {
  const acted = (): void => {
    hasActed.current = true;
  };
  return {
    onInput: acted,
    onPointerDown: acted,
    onFocusIn: ({ relatedTarget }: TargetedFocusEvent<HTMLFormElement>): void => {
      // A window that gets the focus back has no related target.
      if (relatedTarget !== null) acted();
    },
    onKeyDownCapture: (event: TargetedKeyboardEvent<HTMLFormElement>): void => {
      const { key, repeat, ctrlKey, metaKey, target, currentTarget } = event;
      // A person who begins to type gives the reason. In a checkbox, the spaces of that text would make a choice.
      if (target instanceof HTMLHeadingElement && /^\S$/u.test(key) && !ctrlKey && !metaKey)
        firstField(currentTarget.querySelector('.reason') ?? currentTarget)?.focus();
      if (key !== 'Enter' || (hasActed.current && !repeat)) return;
      event.preventDefault();
      event.stopPropagation();
    },
    onClick: (event: TargetedMouseEvent<HTMLFormElement>): void => {
      if (event.detail > 1 && event.target instanceof HTMLButtonElement && event.target.type === 'submit') event.preventDefault();
    },
  };
}

interface FieldProps {
  readonly label: string;
  readonly hint?: string;
  readonly value: string;
  onChange(value: string): void;
  /** Number of lines, for a text that may have several. */
  readonly lines?: number;
  readonly isRequired?: boolean;
  /** Values that the browser offers for a field of one line. */
  readonly suggestions?: readonly string[];
}

export function Field({ label, hint, value, onChange, lines, isRequired = false, suggestions }: FieldProps) {
  const list = useId();
  const shared = { value, required: isRequired, spellcheck: false, autocomplete: 'off' };
  return (
    // biome-ignore lint/a11y/noLabelWithoutControl: the control is one of the two below
    <label class="field">
      <span>
        {label} {hint && <span class="muted">{hint}</span>}
      </span>
      {lines === undefined ? (
        <input type="text" list={suggestions && list} {...shared} onInput={(event) => onChange(event.currentTarget.value)} />
      ) : (
        <textarea rows={lines} {...shared} onKeyDown={submitOnEnter} onInput={(event) => onChange(event.currentTarget.value)} />
      )}
      {suggestions && (
        <datalist id={list}>
          {suggestions.map((one) => (
            <option key={one} value={one} />
          ))}
        </datalist>
      )}
    </label>
  );
}

/** Lets Enter submit from a field of one line, and Ctrl-Enter from any. Shift-Enter starts a second line. */
function submitOnEnter(event: KeyboardEvent & { readonly currentTarget: HTMLTextAreaElement }): void {
  const { key, shiftKey, ctrlKey, metaKey, isComposing, currentTarget } = event;
  if (key !== 'Enter' || shiftKey || isComposing || !(ctrlKey || metaKey || currentTarget.rows === 1)) return;
  event.preventDefault();
  currentTarget.form?.requestSubmit();
}

export function Choice(props: {
  label: string;
  value: string;
  options: readonly (readonly [value: string, label: string])[];
  onChange(value: string): void;
  isInline?: boolean;
}) {
  const { label, value, options, onChange, isInline } = props;
  return (
    <label class={isInline ? undefined : 'field'}>
      <span class={isInline ? 'unseen' : undefined}>{label}</span>
      <select value={value} onChange={(event) => onChange(event.currentTarget.value)}>
        {options.map(([one, text]) => (
          <option key={one} value={one}>
            {text}
          </option>
        ))}
      </select>
    </label>
  );
}

function tellDone({ revision, waiting }: Partial<StoredChange>, done: Toast): void {
  if (revision === '0') say({ text: 'Nothing to change: it was already in that state.' });
  else say(waiting === undefined ? done : { ...done, text: sentence(waiting.message), isError: true });
}

export function tellError(error: unknown): void {
  say({ text: sentence((error as Error).message), isError: true });
}

/** Shows a message for a while. It stays while the pointer or the focus is on it, and an error until it is dismissed. */
function say(message: Toast): void {
  toast.set(message);
  const dismiss = (): void => {
    if (toast.value !== message) return;
    if (document.querySelector('.toast:is(:hover, :focus-within)') === null) toast.set(undefined);
    else setTimeout(dismiss, 2_000);
  };
  if (!message.isError && !message.isPending) setTimeout(dismiss, 10_000);
}

export function Overlays() {
  const dialog = useValue(shownDialog);
  const message = useValue(toast);
  const canWrite = useCanWrite();
  const undo = (revision: string): void => {
    toast.set(undefined);
    call('changes.undo', { revision }).then((result) => tellDone(result, { text: 'The change was undone.' }), tellError);
  };
  return (
    <>
      {dialog}
      <div role="status" class="toasts">
        {message && (
          <div class={message.isError ? 'toast critical' : 'toast'}>
            <span>{message.text}</span>
            {message.undo && canWrite && (
              <button type="button" class="quiet" onClick={() => undo(message.undo as string)}>
                Undo
              </button>
            )}
            <button type="button" class="quiet" onClick={() => toast.set(undefined)}>
              Dismiss
            </button>
          </div>
        )}
      </div>
    </>
  );
}
