import type { Diagnosis } from '@conclave/recipes/operations';
import { type ComponentType, Fragment, options, render } from 'preact';
import { useEffect, useErrorBoundary, useRef, useState } from 'preact/hooks';
import { hasLoaded, isCatchingUp, isStale, outage, session, useFeed, useIsOld, type View } from './connection.ts';
import { Overlays } from './dialog.tsx';
import { count, sentence, visible } from './format.ts';
import { Badge, Heading, Notice, Time, type Tone } from './parts.tsx';
import { linkTo, usePlace } from './place.ts';
import { Barriers } from './screens/barriers.tsx';
import { Changes } from './screens/changes.tsx';
import { Cluster } from './screens/cluster.tsx';
import { Counters } from './screens/counters.tsx';
import { Flags } from './screens/flags.tsx';
import { Jobs } from './screens/jobs.tsx';
import { Keys } from './screens/keys.tsx';
import { Leaders } from './screens/leaders.tsx';
import { Locks } from './screens/locks.tsx';
import { Overview } from './screens/overview.tsx';
import { Queues } from './screens/queues.tsx';
import { Semaphores } from './screens/semaphores.tsx';
import { Services } from './screens/services.tsx';
import { Settings } from './screens/settings.tsx';
import { Shards } from './screens/shards.tsx';
import { remembered, useValue } from './state.ts';

/** Screens in the order of the menu, each with the path of its icon in a square of 16. */
const screens: readonly (readonly [name: string, Screen: ComponentType, icon: string])[] = [
  ['Overview', Overview, 'M1.5 8.5h3l2-5 3 9 2-4h3'],
  ['Locks', Locks, 'M3.5 7h9v6.5h-9zM5.5 7V5a2.5 2.5 0 0 1 5 0v2'],
  ['Semaphores', Semaphores, 'M5 1.5h6v13H5zM8 4.5v.5M8 7.75v.5M8 11v.5'],
  ['Leaders', Leaders, 'M3 12.5h10l1-8-3.5 3L8 3 5.5 7.5 2 4.5z'],
  ['Shards', Shards, 'M8 2a6 6 0 1 0 0 12A6 6 0 0 0 8 2zM8 2v6l5.2 3M8 8l-5.2 3'],
  ['Jobs', Jobs, 'M8 2a6 6 0 1 0 0 12A6 6 0 0 0 8 2zM8 4.8V8l2.2 1.5'],
  ['Barriers', Barriers, 'M10.5 2v12M13.5 2v12M2 4h5.5M4 8h3.5M2 12h5.5'],
  ['Counters', Counters, 'M6.5 2.5l-1.5 11M11 2.5l-1.5 11M3 6h10.5M2.5 10H13'],
  ['Queues', Queues, 'M2.5 4v8M6 4v8M9 8h5M12 5.5 14.5 8 12 10.5'],
  ['Services', Services, 'M2.5 2.5h11V7h-11zM2.5 9h11v4.5h-11zM5 4.75h.5M5 11.25h.5'],
  ['Settings', Settings, 'M2 4.5h12M2 11.5h12M5.5 2.5v4M10.5 9.5v4'],
  ['Flags', Flags, 'M3.5 14V2.5h9l-2 3 2 3h-9'],
  ['Changes', Changes, 'M2.5 5.5h10l-2.5-2.5M13.5 10.5h-10l2.5 2.5'],
  ['Keys', Keys, 'M2 3.5h4.5l1.5 2h6v7.5H2z'],
  ['Cluster', Cluster, 'M8 1.5l5.5 3.2v6.6L8 14.5l-5.5-3.2V4.7zM8 8v6.5M8 8l5.5-3.3M8 8 2.5 4.7'],
];

const themes = ['system', 'light', 'dark'];

// Every text of the page passes through here, so no screen can forget it.
options.vnode = ({ type, props }) => {
  const { children } = props;
  if ((typeof type !== 'string' && type !== Fragment) || children === undefined) return;
  const shown = (child: unknown): unknown => (typeof child === 'string' ? visible(child) : Array.isArray(child) ? child.map(shown) : child);
  props.children = shown(children) as typeof children;
};

function Page() {
  const { screen, parameters } = usePlace();
  const diagnosis = useFeed('doctor', useValue(hasLoaded) ? {} : undefined).value;
  const Screen = screens.find(([name]) => name.toLowerCase() === screen)?.[1] ?? Unknown;
  const isOld = useIsOld();
  const cluster = useFeed('cluster', {}).value;
  // These parameters name another page of a screen. The others filter the same page.
  const view = JSON.stringify([screen, ...['name', 'layer', 'environment', 'service', 'instance', 'path'].map((name) => parameters[name])]);
  const isFirst = useRef(true);
  useEffect(() => {
    if (!isFirst.current) {
      scrollTo(0, 0);
      focusHeading();
    }
    isFirst.current = false;
  }, [view]);
  return (
    <>
      <header class="side">
        <button type="button" class="skip" onClick={focusHeading}>
          Skip to the content
        </button>
        <a class="brand" href={linkTo('overview')}>
          <svg viewBox="0 0 24 24" aria-hidden="true">
            <circle cx="12" cy="6" r="4" />
            <circle cx="5" cy="18" r="4" />
            <circle cx="19" cy="18" r="4" />
          </svg>
          Conclave
        </a>
        <Menu screen={screen} diagnosis={diagnosis} />
        <Status cluster={cluster} />
      </header>
      <main class={isOld ? 'old' : undefined}>
        <Warning cluster={cluster} />
        {cluster?.setback && (
          <Notice tone="critical">
            <strong>The store went back in time</strong> <Time at={cluster.setback.at} />, from revision {cluster.setback.from} to{' '}
            {cluster.setback.to}. It was restored or started empty: later writes are lost, and fencing tokens may repeat.
          </Notice>
        )}
        <Guarded key={view} Screen={Screen} />
        <Overlays />
      </main>
    </>
  );
}

function focusHeading(): void {
  document.querySelector('h1')?.focus({ preventScroll: true });
}

function Menu({ screen, diagnosis }: { screen: string; diagnosis: Diagnosis | undefined }) {
  return (
    <nav aria-label="Screens">
      {screens.map(([name, , icon]) => {
        const findings = diagnosis?.findings.filter(({ area }) => area === name.toLowerCase()) ?? [];
        return (
          <a key={name} href={linkTo(name.toLowerCase())} aria-current={name.toLowerCase() === screen ? 'page' : undefined}>
            <svg viewBox="0 0 16 16" aria-hidden="true">
              <path d={icon} />
            </svg>
            {name}
            {findings[0] && (
              <span class={`count ${findings[0].severity}`} role="img" aria-label={count(findings.length, 'finding')}>
                {findings.length}
              </span>
            )}
          </a>
        );
      })}
    </nav>
  );
}

function Status({ cluster }: { cluster: View<'cluster'> | undefined }) {
  const user = useValue(session);
  const [tone, text] = useConnectionState(cluster);
  const [theme, setTheme] = useState(remembered('theme') ?? 'system');
  document.documentElement.dataset['theme'] = theme;
  const next = themes[(themes.indexOf(theme) + 1) % themes.length] as string;
  return (
    <div class="status">
      <a class="state" href={linkTo('cluster')}>
        <span class={`dot ${tone}`} />
        {text}
      </a>
      {user && (
        <span class="user muted">
          {user.endpoints.slice(0, 1).join()}
          {user.endpoints.length > 1 && ` +${user.endpoints.length - 1}`}
        </span>
      )}
      {user && (
        <span class="user muted">
          {user.name}
          {user.namespace && ` in ${user.namespace}`}
        </span>
      )}
      {user?.readOnly && <Badge>read-only</Badge>}
      <button type="button" class="quiet" onClick={() => setTheme(remembered('theme', next) ?? next)}>
        Theme: {theme}
      </button>
    </div>
  );
}

function useConnectionState(cluster: View<'cluster'> | undefined): readonly [Tone, string] {
  const [lost, isOld, isBehind] = [useValue(outage), useValue(isStale), useValue(isCatchingUp)];
  if (lost !== undefined) return ['critical', 'Disconnected'];
  if (cluster?.outage || isOld) return ['critical', cluster?.outage === 'no-leader' ? 'No leader' : 'No answer'];
  if (cluster === undefined || isBehind) return ['plain', 'Connecting'];
  const up = cluster.members.filter(({ isReachable }) => isReachable).length;
  if (cluster.health === 'degraded' && up < cluster.members.length) return ['warning', `Live · ${up} of ${cluster.members.length} members`];
  return ['good', 'Live'];
}

function Warning({ cluster }: { cluster: View<'cluster'> | undefined }) {
  const [lost, isOld] = [useValue(outage), useValue(isStale) || Boolean(cluster?.outage)];
  return (
    <div role="alert" class="warning-bar">
      {lost ? (
        <Notice tone="critical">
          <strong>Disconnected.</strong> {sentence(lost.message)} This page may be old, and keeps trying.{' '}
          <span aria-hidden="true">
            Its last update was <Time at={lost.since} />.
          </span>
        </Notice>
      ) : (
        isOld && (
          <Notice tone="critical">
            <strong>The store does not answer.</strong> This page may be old, and recovers by itself. See the{' '}
            <a href={linkTo('cluster')}>cluster</a>.
          </Notice>
        )
      )}
    </div>
  );
}

/** Keeps a fault of one screen from ending the page. */
function Guarded({ Screen }: { Screen: ComponentType }) {
  const [error] = useErrorBoundary(reportError);
  if (!error) return <Screen />;
  return (
    <>
      <Heading title="This screen has failed" />
      <Notice tone="critical">{sentence(`${error.message}`)} Load the page again, or use the command conclave.</Notice>
    </>
  );
}

function Unknown() {
  return (
    <>
      <Heading title="No such screen" />
      <p>
        Choose one from the menu, or go to the <a href={linkTo('overview')}>overview</a>.
      </p>
    </>
  );
}

render(<Page />, document.body);
