import type { Finding } from '@conclave/recipes/operations';
import { hasLoaded, useFeed } from './connection.ts';
import { FindingCount } from './findings.tsx';
import { menu, screens } from './menu.ts';
import { showsOnly } from './name-kinds.ts';
import { Icon } from './parts.tsx';
import { linkTo, usePlace } from './place.ts';
import type { Screen } from './screen.ts';
import { remembered, useValue } from './state.ts';

/** Links to all screens. Those of the recipes that the store has no trace of are folded away at the end. */
export function Navigation({ findings, onFollow }: { findings: readonly Finding[]; onFollow(): void }) {
  const current = usePlace().screen;
  const answer = useFeed('unused', useValue(hasLoaded) ? {} : undefined).value;
  // The last visit gives the menu its shape until the answer is there, so that entries do not move under the pointer.
  const unused = remembered(`unused:${location.pathname}`, answer?.unused.join())?.split(',') ?? [];
  const findingsOf = (screen: Screen) => findings.filter(({ area }) => area === idOf(screen));
  const folded = screens.filter((screen) => showsOnly(idOf(screen), unused) && findingsOf(screen).length === 0);
  const link = (screen: Screen) => (
    <a key={screen.title} href={linkTo(idOf(screen))} aria-current={idOf(screen) === current ? 'page' : undefined} onClick={onFollow}>
      <Icon path={screen.icon} />
      {screen.title}
      <FindingCount findings={findingsOf(screen)} />
    </a>
  );
  return (
    <nav aria-label="Screens">
      {menu.map(({ title, screens: all }) => {
        const used = all.filter((screen) => !folded.includes(screen));
        return (
          used.length > 0 && (
            <div key={title ?? ''}>
              {title && <p class="group">{title}</p>}
              {used.map(link)}
            </div>
          )
        );
      })}
      {folded.length > 0 && (
        <details open={folded.some((screen) => idOf(screen) === current)}>
          <summary class="group">Not in use ({folded.length})</summary>
          {folded.map(link)}
        </details>
      )}
    </nav>
  );
}

function idOf({ title }: Screen): string {
  return title.toLowerCase();
}
