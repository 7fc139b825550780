import type { Finding } from '@conclave/recipes/operations';
import { hasLoaded, useFeed } from './connection.ts';
import { FindingCount, isHidden, useDiagnosis } from './findings.tsx';
import { menu, screens } from './menu.ts';
import { showsOnly } from './name-kinds.ts';
import { Icon } from './parts.tsx';
import { linkTo, usePlace } from './place.ts';
import type { Screen } from './screen.ts';
import { remembered, useValue } from './state.ts';

/** Links to all screens. Those of the recipes that the store has no trace of, or that the user may not read, are folded away at the end. */
export function Navigation({ findings, onFollow }: { findings: readonly Finding[]; onFollow(): void }) {
  const current = usePlace().screen;
  const answer = useFeed('unused', useValue(hasLoaded) ? {} : undefined).value;
  // The last visit gives the menu its shape until the answer is there, so that entries do not move under the pointer.
  const unused = remembered(`unused:${location.pathname}`, answer?.unused.join())?.split(',') ?? [];
  const findingsOf = (screen: Screen) => findings.filter(({ area }) => area === idOf(screen));
  const closed = useDiagnosis()?.checks.filter(isHidden) ?? [];
  const hidden = screens.filter((screen) => closed.some(({ area }) => area === idOf(screen)));
  const idle = screens.filter((screen) => !hidden.includes(screen) && showsOnly(idOf(screen), unused) && findingsOf(screen).length === 0);
  const link = (screen: Screen) => (
    <a key={screen.title} href={linkTo(idOf(screen))} aria-current={idOf(screen) === current ? 'page' : undefined} onClick={onFollow}>
      <Icon path={screen.icon} />
      {screen.title}
      <FindingCount findings={findingsOf(screen)} />
    </a>
  );
  const fold = (title: string, folded: readonly Screen[]) =>
    folded.length > 0 && (
      <details open={folded.some((screen) => idOf(screen) === current)}>
        <summary class="group">
          {title} ({folded.length})
        </summary>
        {folded.map(link)}
      </details>
    );
  return (
    <nav aria-label="Screens">
      {menu.map(({ title, screens: all }) => {
        const used = all.filter((screen) => !idle.includes(screen) && !hidden.includes(screen));
        return (
          used.length > 0 && (
            <div key={title ?? ''}>
              {title && <p class="group">{title}</p>}
              {used.map(link)}
            </div>
          )
        );
      })}
      {fold('Not in use', idle)}
      {fold('Restricted', hidden)}
    </nav>
  );
}

function idOf({ title }: Screen): string {
  return title.toLowerCase();
}
