import { zonedTime } from './format.ts';
import { Detail, Time } from './parts.tsx';

/** Distance to a time, above the time itself with its zone. */
export function ExactTime({ at }: { at: string | null }) {
  return (
    <>
      <Time at={at} />
      {at && <Detail>{zonedTime(Date.parse(at))}</Detail>}
    </>
  );
}
