/** Findings of the doctor, with their evidence and cures. */

import type { Check, Finding, Notice } from '@conclave/recipes/operations';
import type { ComponentChildren } from 'preact';
import { hasLoaded, knownAt, session, useFeed, type View } from './connection.ts';
import { count, sentence, shellWord, withLocalTimes } from './format.ts';
import { Badge, Card, Code, Time } from './parts.tsx';
import { linkTo } from './place.ts';
import { useValue } from './state.ts';

/** Tabs of a queue's page that show the items of a finding, by its code. */
const itemStates: Readonly<Record<string, string>> = { 'dead-letters': 'dead', 'consumer-hung': 'running' };

/** Follows the doctor once the screen has loaded, because its many requests would delay the screen's own. */
export function useDiagnosis(): View<'doctor'> | undefined {
  return useFeed('doctor', useValue(hasLoaded) ? {} : undefined).value;
}

/** Shows the findings about one entry of an area. Without a name, it shows all of the area. */
export function FindingsAbout({ area, name }: { area: Finding['area']; name?: string }) {
  const diagnosis = useDiagnosis();
  const isAbout = (finding: Notice): boolean => finding.area === area && (name === undefined || finding.subject === name);
  return diagnosis === undefined ? null : <AllFindings diagnosis={diagnosis} only={isAbout} />;
}

/** Shows the current findings and notices, and below them those that the doctor cannot confirm now. */
export function AllFindings({ diagnosis, only = () => true }: { diagnosis: View<'doctor'>; only?(finding: Notice): boolean }) {
  const { findings, notices = [], earlier, isPending } = diagnosis;
  // Uses the age of the screen too, because it allows for the delay until a silent store is noticed.
  const screenKnownAt = useValue(knownAt) ?? Number.POSITIVE_INFINITY;
  return (
    <>
      <Findings findings={findings.filter(only)} />
      <Losses notices={notices.filter(only).filter(isLoss)} />
      <Findings
        title="Long waits"
        note="These may be healthy. Look here if work seems stuck."
        findings={notices.filter((one) => only(one) && !isLoss(one))}
      />
      {earlier && (
        <Findings
          title="Last known findings"
          note={
            <>
              Seen <Time at={Math.min(earlier.knownAt, screenKnownAt)} />. They{' '}
              {isPending ? 'are being checked again' : 'cannot be checked now'}.
            </>
          }
          findings={earlier.findings.filter(only)}
        />
      )}
    </>
  );
}

export function Losses({ notices }: { notices: readonly Notice[] }) {
  return <Findings title="Lost processes" note="The others carry on." findings={notices} />;
}

/** Returns whether the user's roles keep an area from showing anything. Locks and elections may be under any key, so each role reads some. */
export function isHidden({ area, state, readable, visible }: Check): boolean {
  if (readable === undefined || state === 'failed') return false;
  return visible === undefined || (visible === 'none' && (area === 'locks' || area === 'leaders'));
}

/** Returns whether a notice is about lost processes. */
export function isLoss({ code }: Notice): boolean {
  return code === 'processes-lost';
}

export function Findings({
  findings,
  title = 'What to do',
  note,
}: {
  findings: readonly (Notice & Partial<Pick<Finding, 'severity'>>)[];
  title?: string;
  note?: ComponentChildren;
}) {
  const user = useValue(session);
  if (findings.length === 0) return null;
  return (
    <Card title={title} note={note}>
      <ul class="findings">
        {findings.map((finding) => (
          <li key={`${finding.code} ${finding.subject} ${finding.title}`}>
            <h3>
              <Badge tone={finding.severity ?? 'info'}>{finding.severity ?? 'notice'}</Badge>{' '}
              <a href={linkOf(finding)}>{sentence(finding.title).slice(0, -1)}</a>
            </h3>
            <div class="evidence muted">
              {finding.evidence.map((line, at) => (
                <p key={at}>{sentence(withLocalTimes(line))}</p>
              ))}
            </div>
            <p>{sentence(finding.cure.replace(/conclave (?:forget|jobs remove)\b.*/s, (line) => forThisStore(line, user)))}</p>
            {finding.command && <Code text={forThisStore(finding.command, user)} label="command" />}
          </li>
        ))}
      </ul>
    </Card>
  );
}

/** @param findings - worst first */
export function FindingCount({ findings }: { findings: readonly Finding[] }) {
  if (findings[0] === undefined) return null;
  return (
    <span class={`count ${findings[0].severity}`} role="img" aria-label={count(findings.length, 'finding')}>
      {findings.length}
    </span>
  );
}

/** Adds the store and the namespace to each command of a line, which would otherwise act on the default ones. */
function forThisStore(line: string, user: typeof session.value): string {
  const options =
    user === undefined
      ? ''
      : ` --endpoints=${shellWord(user.endpoints.join())}${user.namespace && ` --namespace=${shellWord(user.namespace)}`}`;
  return line.replace(/'[^']*'|(?<=^|&& )conclave(?= )/g, (match) => (match === 'conclave' ? match + options : match));
}

function linkOf({ area, code, subject, key, count: faults }: Notice): string {
  if (key !== undefined && faults === 1) return linkTo('keys', { key });
  if (subject === null || area === 'cluster') return linkTo(area);
  return linkTo(
    area,
    area === 'settings' || area === 'flags' || area === 'counters' ? { q: subject } : { name: subject, state: itemStates[code] },
  );
}
