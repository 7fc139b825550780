/** Small parts that all screens are made of. */

import type { Listing, ProcessInfo } from '@conclave/recipes/operations';
import type { ComponentChildren } from 'preact';
import { useEffect, useState } from 'preact/hooks';
import { type Answer, clock, now, session, useIsAway } from './connection.ts';
import { duration, fullTime, number, sentence, visible } from './format.ts';
import { linkTo } from './place.ts';
import { useValue } from './state.ts';

export type Tone = 'good' | 'warning' | 'critical' | 'info' | 'plain';

interface Parent {
  readonly children?: ComponentChildren;
}

/** Heading of a screen. `path` has the links to the screens above it. */
export function Heading(props: Parent & { title: string; path?: readonly (readonly [string, string])[]; badge?: ComponentChildren }) {
  const { title, path = [], badge, children } = props;
  const store = useValue(session)?.store.name;
  useEffect(() => {
    // The store comes first, because a narrow tab shows only the beginning.
    document.title = visible([store, title, 'Conclave'].filter(Boolean).join(' · '));
  }, [title, store]);
  return (
    <div class="heading">
      <div class="title">
        {path.map(([name, href]) => (
          <span key={href} class="above">
            <a href={href}>{name}</a>
          </span>
        ))}
        <h1 tabIndex={-1}>{title}</h1>
        {badge}
      </div>
      {children && <div class="tools">{children}</div>}
    </div>
  );
}

export function Card({ title, note, tools, children }: Parent & { title?: string; note?: ComponentChildren; tools?: ComponentChildren }) {
  return (
    <section class="card" aria-label={title}>
      {title && (
        <header>
          <h2>{title}</h2>
          {note && <span class="muted">{note}</span>}
          {tools && <div class="tools">{tools}</div>}
        </header>
      )}
      {children}
    </section>
  );
}

/** @param path - of an SVG in a square of 16 */
export function Icon({ path }: { path: string }) {
  return (
    <svg class="icon" viewBox="0 0 16 16" aria-hidden="true">
      <path d={path} />
    </svg>
  );
}

export function Badge({ tone = 'plain', children }: Parent & { tone?: Tone }) {
  return <span class={`badge ${tone}`}>{children}</span>;
}

export function Notice({ tone, children }: Parent & { tone: Tone }) {
  return <div class={`notice ${tone}`}>{children}</div>;
}

export function Muted({ children }: Parent) {
  return <span class="muted">{children}</span>;
}

/** Second line of a cell. */
export function Detail({ children }: Parent) {
  return <span class="detail">{children}</span>;
}

export function Facts({ facts }: { facts: Readonly<Record<string, ComponentChildren>> }) {
  return (
    <dl class="facts">
      {Object.entries(facts).map(([name, value]) => (
        <div key={name}>
          <dt>{name}</dt>
          <dd>{value}</dd>
        </div>
      ))}
    </dl>
  );
}

/** Bar of shares, with its figures as children beside it. */
export function Meter({ parts, total, children }: Parent & { parts: readonly (readonly [Tone, number])[]; total: number }) {
  return (
    <span class="gauge">
      <span class="meter" aria-hidden="true">
        {parts.map(
          ([tone, value]) => value > 0 && <span key={tone} class={tone} style={{ width: `${(100 * value) / Math.max(total, value)}%` }} />,
        )}
      </span>
      {children}
    </span>
  );
}

/** Share of the instances that are healthy. */
export function Availability({ available, instances }: { available: number; instances: number }) {
  const text = `${number(available)} of ${number(instances)}`;
  return (
    <Meter
      total={instances}
      parts={[
        ['good', available],
        [available === 0 ? 'critical' : 'warning', instances - available],
      ]}
    >
      {available === 0 ? <Badge tone="critical">{text}</Badge> : text}
    </Meter>
  );
}

/** Links to values, such as versions, each with the number of those that have it. */
export function Chips(props: { tally: readonly (readonly [string, number])[]; hasMore: boolean; linkOf(value: string): string }) {
  const { tally, hasMore, linkOf } = props;
  return (
    <span class="chips">
      {tally.map(([value, many]) => (
        <a key={value} class="chip" href={linkOf(value)}>
          {value} <Muted>×{number(many)}</Muted>
        </a>
      ))}
      {hasMore && <Muted>and more</Muted>}
    </span>
  );
}

/** Distance to a time, which counts on. With `isAge`, it has no "ago". */
export function Time({ at, isAge = false }: { at: string | number | null | undefined; isAge?: boolean }) {
  useValue(clock);
  const time = new Date(at ?? Number.NaN);
  if (Number.isNaN(time.getTime())) return <Muted>unknown</Muted>;
  const ms = now() - time.getTime();
  return (
    <time dateTime={time.toISOString()} title={fullTime(time.getTime())}>
      {isAge ? duration(ms) : ms < -1_000 ? `in\u00a0${duration(-ms)}` : ms < 1_000 ? 'just\u00a0now' : `${duration(ms)}\u00a0ago`}
    </time>
  );
}

export function Process({ process }: { process: ProcessInfo | null | undefined }) {
  if (!process)
    return (
      <span class="muted" title="A program in another language, or without an identity">
        unknown
      </span>
    );
  return (
    <span>
      {process.application}{' '}
      <Muted>
        on {process.host} · pid&nbsp;{process.pid}
      </Muted>
    </span>
  );
}

/** Author, time and reason of a change. */
export function Author({ by, at, reason }: { by: string | null; at: string | null; reason: string | null }) {
  if (by === null && at === null) return <Muted>author not recorded</Muted>;
  return (
    <span>
      {by ?? 'unknown'}{' '}
      <Muted>
        {at && <Time at={at} />}
        {reason && ` · ${reason}`}
      </Muted>
    </span>
  );
}

/** Text that can be scrolled by keyboard, and copied. */
export function Code({ text, shown = text, label }: { text: string; shown?: string; label: string }) {
  const [isCopied, setCopied] = useState(false);
  const copy = async (): Promise<void> => {
    await navigator.clipboard.writeText(text);
    setCopied(true);
    setTimeout(setCopied, 1_500, false);
  };
  return (
    <div class="code">
      <Scrolling label={label}>
        <pre>{shown}</pre>
      </Scrolling>
      {navigator.clipboard && (
        <button type="button" class="quiet" aria-label={`Copy ${label}`} onClick={() => void copy()}>
          {isCopied ? 'Copied' : 'Copy'}
        </button>
      )}
    </div>
  );
}

export function Scrolling({ label, children }: Parent & { label: string }) {
  return (
    // biome-ignore lint/a11y/noNoninteractiveTabindex: a region that scrolls must be reachable by keyboard
    <figure class="scrolling" aria-label={label} tabIndex={0}>
      {children}
    </figure>
  );
}

/** Shown instead of an empty list, with the code that would fill it. */
export function Empty({ title, code, children }: Parent & { title: string; code: string }) {
  return (
    <section class="card empty">
      <h2>{title}</h2>
      <p class="muted">{children}</p>
      <Code text={code} label="example" />
    </section>
  );
}

/** Shows the value of a feed with its error and its problems, or that it is loading. */
export function Loaded<Value extends Listing>({ answer, children }: { answer: Answer<Value>; children(value: Value): ComponentChildren }) {
  const { value, error } = answer;
  const isAway = useIsAway();
  if (isAway && value === undefined)
    return <p class="none later">No data. This was not loaded before the outage, and appears when the connection is back.</p>;
  if (error?.code === 'permission-denied' && value === undefined)
    return (
      <Notice tone="info">
        <details>
          <summary>Your roles do not allow you to read this</summary>
          {sentence(error.message)}
        </details>
      </Notice>
    );
  return (
    <>
      {error && (
        <Notice tone="critical">
          <p role="alert">
            {sentence(error.message)} {value && 'The data below may be out of date.'}
          </p>
        </Notice>
      )}
      {value && <Problems problems={value.problems} />}
      {value ? children(value) : !error && <Loading />}
    </>
  );
}

function Loading() {
  return (
    <p class="loading" role="status">
      Loading…
    </p>
  );
}

function Problems({ problems }: Pick<Listing, 'problems'>) {
  if (problems.length === 0) return null;
  const isDenied = problems.some(({ code }) => code === 'permission-denied');
  const failure = problems.some(({ code }) => code === 'timed-out')
    ? 'A read timed out, so this may be incomplete'
    : 'Some keys could not be read';
  // A narrow role is no fault.
  const isFault = problems.some(({ code }) => code !== 'permission-denied');
  return (
    <Notice tone={isFault ? 'warning' : 'info'}>
      <details open={isFault && problems.length < 3}>
        <summary>{isDenied ? 'A permission is missing, so this may be incomplete' : failure}</summary>
        <ul>
          {problems.map(({ code, key, message }) => (
            <li key={key + message}>
              {code !== 'permission-denied' && key && (
                <code>{code === 'timed-out' ? key : <a href={linkTo('keys', { key })}>{key}</a>}</code>
              )}{' '}
              {sentence(message)}
            </li>
          ))}
        </ul>
      </details>
    </Notice>
  );
}

export function Logo() {
  return (
    <svg viewBox="0 0 24 24" aria-hidden="true">
      <circle cx="12" cy="6" r="4" />
      <circle cx="5" cy="18" r="4" />
      <circle cx="19" cy="18" r="4" />
    </svg>
  );
}
