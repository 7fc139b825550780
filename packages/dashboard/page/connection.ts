/** Talks to the handler: one stream for everything that the page shows, and one request for each action. */

import { useLayoutEffect, useMemo, useRef } from 'preact/hooks';
import type { Calls } from '../src/calls.ts';
import type { FeedRequest, Feeds } from '../src/feeds.ts';
import type { Message, PageSession } from '../src/hub.ts';
import type { Failure } from '../src/refusal.ts';
import type { Window } from '../src/window.ts';
import { remembered, State, useValue } from './state.ts';

export type View<Name extends keyof Feeds> = ReturnType<Feeds[Name]['view']>;

/** Latest answer of a feed. With an error, `value` is the last one before it. */
export interface Answer<Value> {
  readonly value?: Value | undefined;
  readonly error?: Failure | undefined;
  /** Set in an outage: the time until which the value was current. */
  readonly knownAt?: number | undefined;
}

interface Subscription {
  readonly request: FeedRequest;
  readonly answer: State<Answer<{ readonly isSynced: boolean }>>;
}

/** Reason why the page has no stream, and the time at which it last had one. */
export const outage = new State<{ readonly message: string; readonly since: number } | undefined>(undefined);
/** Whether the store has stopped answering for something that the page shows. */
export const isStale = new State(false);
/** Whether the cluster is known not to serve. */
const isStoreDown = new State(false);
/** Time at which the store was last seen to go back in time. */
export const setbackAt = new State<number | undefined>(undefined);
/** Time until which the oldest part of the screen was current. Undefined while no part is old. */
export const knownAt = new State<number | undefined>(undefined);
/** Set once the first screen has all its answers. Feeds that it can do without wait for this, so that they do not slow it down. */
export const hasLoaded = new State(false);
/** Set from when a hidden tab gives up its stream until all feeds have answered again. */
export const isCatchingUp = new State(false);
export const session = new State<PageSession | undefined>(undefined);
/** Time of the handler, once a second. Ages then do not depend on the clock of the browser's machine. */
export const clock = new State(Date.now());

/** Time without a line after which the stream counts as broken. The handler sends one every 5 s. */
const silenceMs = 12_000;
/** A browser allows six connections to an origin for all tabs together, so a hidden tab gives up its stream. */
const hiddenMs = 1_000;
/** Feeds of the menu and the search. They do not count when deciding how old a screen's data is. */
const frameFeeds: ReadonlySet<string> = new Set(['unused', 'names']);
const pastAnswersMax = 100;

const subscriptions = new Set<Subscription>();
/** Last answers by their requests, oldest first, for the screens that are opened while the handler cannot be reached. */
const pastAnswers = new Map<string, Subscription['answer']['value']>();
const token = takeToken();
/** Whether people log in to this dashboard. */
export const hasLogin = 'hasLogin' in document.documentElement.dataset;
const loginName = `session:${location.pathname}`;
/** Stored in place of a secret that the handler has refused. */
const endedMark = 'ended';
/** Secret of the session. It is fixed for the life of the page, which loads again for another, so no answer outlasts its person. */
const loginSecret = (hasLogin && remembered(loginName)) || '';
export const hasSessionEnded = loginSecret === endedMark;
export const isLoggedIn = loginSecret !== '' && !hasSessionEnded;
let stream: AbortController | undefined;
let restart = 0;
let failures = 0;
let clockOffset = 0;
let heardAt = Date.now();

setInterval(() => document.hidden || clock.set(now()), 1_000);
document.addEventListener('visibilitychange', () => connectIn(document.hidden ? hiddenMs : 0));
addEventListener('online', () => connectIn(0));
// Reloads for a new token. A restarted dashboard's link differs only in its fragment, so the browser would load nothing.
addEventListener('hashchange', () => location.hash.startsWith('#token=') && location.reload());

// Reloads if another tab has logged in or out, also while this page was in the browser's back-forward cache.
for (const event of hasLogin ? ['storage', 'pageshow'] : [])
  addEventListener(event, () => (remembered(loginName) ?? '') === loginSecret || startAgain());

/** @throws Error with the message of the handler */
export async function logIn(name: string, password: string): Promise<void> {
  const response = await post('login', { name, password }, AbortSignal.timeout(60_000)).catch((cause: unknown) => {
    throw new Error('the dashboard cannot be reached: try again', { cause });
  });
  if (!response.ok) throw await errorOf(response);
  remembered(loginName, (await response.json()).result);
  if (remembered(loginName) === undefined) throw new Error('the browser cannot keep the session: allow this site to store data');
  startAgain();
}

export async function logOut(): Promise<void> {
  remembered(loginName, '');
  stream?.abort();
  stream = undefined;
  // If the handler cannot be reached, the session lasts until it expires, but no browser has its secret any more.
  await post('logout', {}, AbortSignal.timeout(5_000)).catch(() => undefined);
  startAgain();
}

/** Empties the page first, because it stays on the screen while the handler does not answer. */
function startAgain(): void {
  document.body.replaceChildren();
  location.reload();
}

export function now(): number {
  return Date.now() + clockOffset;
}

/** Returns whether anything that the page shows may be old. */
export function useIsOld(): boolean {
  return [useIsAway(), useValue(isStale), useValue(isCatchingUp)].some(Boolean);
}

/** Returns whether the store or the handler is away, so that nothing can be read or changed. */
export function useIsAway(): boolean {
  return [useValue(outage), useValue(isStoreDown)].some(Boolean);
}

/** Follows a feed while the component is shown. Keeps the last value while only the window changes. Waits without a subject. */
export function useFeed<Name extends keyof Feeds>(
  name: Name,
  subject: Parameters<Feeds[Name]['open']>[1] | undefined,
  window?: Window,
): Answer<View<Name>> {
  const id = JSON.stringify([name, subject]);
  const windowId = JSON.stringify(window);
  const answer = useMemo(() => new State<Answer<View<Name>>>({}), [id]);
  const request = useRef<FeedRequest>({ name });
  request.current = { name, subject, window };
  useLayoutEffect(() => {
    if (subject === undefined) return;
    const subscription: Subscription = { request: request.current, answer: answer as Subscription['answer'] };
    subscriptions.add(subscription);
    if (outage.value !== undefined) subscription.answer.set(pastAnswers.get(JSON.stringify(subscription.request)) ?? {});
    noteAge();
    connectIn(0);
    return () => {
      keep(subscription);
      subscriptions.delete(subscription);
      noteAge();
      connectIn(0);
    };
  }, [answer, windowId]);
  return useValue(answer);
}

/** @throws Error with the `code` and `message` of the handler */
export async function call<Name extends keyof Calls>(
  name: Name,
  body: Parameters<Calls[Name]['run']>[1] & { readonly reason?: string },
): Promise<Awaited<ReturnType<Calls[Name]['run']>>> {
  const response = await post(name, body, AbortSignal.timeout(60_000)).catch((cause: unknown) => {
    throw new Error('the dashboard did not answer, so it is not known whether this was done: check before you repeat it', { cause });
  });
  if (!response.ok) throw await errorOf(response);
  return (await response.json()).result;
}

/** Moves the token from the address to the storage of this origin, so that it is in no screenshot and no copied link. */
function takeToken(): string | undefined {
  const address = new URL(location.href);
  const name = `token:${address.pathname}`;
  const form = document.documentElement.dataset['hasToken'];
  const given = form === 'raw' ? /[?&]token=(.*)/.exec(address.search)?.[1] : form && address.searchParams.get('token');
  if (form === 'raw') address.search = address.search.replace(/token=.*/, '');
  address.searchParams.delete('token');
  // The browser has the token of such a link already, or it would not have got this page.
  if (address.hash.startsWith('#token=')) {
    const place = /#\/[^#]*$/.exec(address.hash)?.[0] ?? '';
    address.hash = remembered(name)?.endsWith(place) ? '' : place;
  }
  history.replaceState(null, '', address);
  return remembered(name, given ?? undefined);
}

async function post(route: string, body: object, signal: AbortSignal): Promise<Response> {
  // Another tab may have been opened with a newer link.
  const latest = remembered(`token:${location.pathname}`) ?? token;
  const proof = hasLogin ? { 'x-conclave-session': loginSecret } : latest && { 'x-conclave-token': latest };
  const headers = { 'content-type': 'application/json', ...proof };
  const response = await fetch(`?route=${route}`, { method: 'POST', headers, body: JSON.stringify(body), signal, redirect: 'manual' });
  if (isLoggedIn && response.status === 401) {
    if (remembered(loginName) === loginSecret) remembered(loginName, endedMark);
    startAgain();
  }
  return response;
}

async function errorOf(response: Response): Promise<Error> {
  const failure: Failure | undefined = await response.json().then(
    (json) => json?.error,
    () => undefined,
  );
  const otherwise =
    response.type === 'opaqueredirect'
      ? 'the application asks you to sign in: load the page again'
      : `the server answered with status ${response.status}`;
  return Object.assign(new Error(failure?.message ?? otherwise), { code: failure?.code });
}

function connectIn(delayMs: number): void {
  if (hasLogin && !isLoggedIn) return;
  clearTimeout(restart);
  restart = window.setTimeout(() => {
    stream?.abort();
    stream = document.hidden ? undefined : new AbortController();
    if (stream === undefined) isCatchingUp.set(true);
    else void follow(stream);
  }, delayMs);
}

async function follow(own: AbortController): Promise<void> {
  const followed = [...subscriptions];
  const lost = (message: string): void => {
    if (own !== stream) return;
    stream = undefined;
    own.abort();
    for (const subscription of subscriptions) subscription.answer.set(keep(subscription));
    noteAge();
    outage.set({ message, since: heardAt });
    connectIn(Math.min(5_000, 250 * 2 ** failures++));
  };
  const watchSilence = (): number => window.setTimeout(lost, silenceMs, 'the dashboard does not answer');
  let silence = watchSilence();
  const answered = new Set<number>();
  try {
    const response = await post('watch', { feeds: followed.map(({ request }) => request) }, own.signal);
    if (!response.ok || response.body === null) return lost((await errorOf(response)).message);
    for await (const message of messagesOf(response.body)) {
      clearTimeout(silence);
      silence = watchSilence();
      receive(message, followed);
      if ('feed' in message && answered.add(message.feed).size === followed.length) isCatchingUp.set(false);
      if ('isLast' in message) return connectIn(0);
    }
    lost('the dashboard has ended the connection');
  } catch {
    lost('the dashboard cannot be reached');
  } finally {
    clearTimeout(silence);
  }
}

function receive(message: Message, followed: readonly Subscription[]): void {
  if ('now' in message) {
    clockOffset = message.now - Date.now();
    if (message.session !== undefined && JSON.stringify(message.session) !== JSON.stringify(session.value)) session.set(message.session);
  } else {
    const answer = followed[message.feed]?.answer;
    answer?.set(
      'error' in message ? { ...answer.value, error: message.error } : { value: message.value as never, knownAt: message.knownAt },
    );
    if (followed[message.feed]?.request.name === 'cluster' && 'value' in message) {
      const cluster = message.value as View<'cluster'>;
      isStoreDown.set(cluster.outage !== null);
      if (cluster.setback !== null) setbackAt.set(cluster.setback.at);
    }
    noteAge();
  }
  [failures, heardAt] = [0, now()];
  outage.set(undefined);
  if (followed.every(({ request, answer: { value } }) => request.name === 'cluster' || value.value || value.error)) hasLoaded.set(true);
  isStale.set(
    followed.some(
      ({
        answer: {
          value: { value, error },
        },
      }) => value?.isSynced === false || (value && error),
    ),
  );
}

/** Stores the answer of a subscription that is no longer updated, and returns it with its time. */
function keep({ request, answer: { value: answer } }: Subscription): Subscription['answer']['value'] {
  if (answer.value === undefined) return answer;
  const id = JSON.stringify(request);
  const past = { value: answer.value, knownAt: answer.knownAt ?? heardAt };
  pastAnswers.delete(id);
  if (answer.error === undefined) pastAnswers.set(id, past);
  for (const oldest of pastAnswers.keys()) if (pastAnswers.size > pastAnswersMax) pastAnswers.delete(oldest);
  return past;
}

function noteAge(): void {
  const times = [...subscriptions].flatMap(({ request, answer }) => (frameFeeds.has(request.name) ? [] : (answer.value.knownAt ?? [])));
  knownAt.set(times.length === 0 ? undefined : Math.min(...times));
}

async function* messagesOf(body: ReadableStream<BufferSource>): AsyncGenerator<Message> {
  const reader = body.pipeThrough(new TextDecoderStream()).getReader();
  let rest = '';
  for (let read = await reader.read(); !read.done; read = await reader.read()) {
    const lines = read.value.split('\n');
    lines[0] = rest + lines[0];
    rest = lines.pop() ?? '';
    for (const line of lines) yield JSON.parse(line);
  }
}
