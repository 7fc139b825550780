/** Recognises a member whose disk has gone back in time, also after it has caught up. See DESIGN.md for the reasons. */
import { quorum } from '../../membership/reconfiguration.ts';
import type { PeerMark } from '../../storage/contract.ts';
import type { ListedMember, MemberReport, Report } from '../status/report.ts';
import type { Mark, Start } from './state-file.ts';

/** Number of its latest starts that a member remembers. */
const startsMax = 16;

/** The state of `peer-guard.ts` for another member. */
interface Contact {
  readonly mark: PeerMark | undefined;
  readonly isRefused: boolean;
}

/** Adds a start. A start with the same or a higher incarnation was of data that has been replaced since. */
export function withStart(starts: readonly Start[], start: Start): readonly Start[] {
  return [...starts.filter(({ incarnation }) => incarnation < start.incarnation), start].slice(-startsMax);
}

/** Returns whether a member's start history shows that its disk was rolled back behind `mark`, the progress that a peer has seen. */
export function isOlderThan(mark: Mark, starts: readonly Start[]): boolean {
  const [first] = starts;
  if (first === undefined) return false;
  if (starts.every(({ incarnation }) => incarnation < mark.incarnation)) return true;
  if (starts.some(({ incarnation, index }) => incarnation > mark.incarnation && index < mark.index)) return true;
  const mayHaveForgotten = starts.length >= startsMax && first.incarnation > mark.incarnation;
  return mark.processId !== undefined && !mayHaveForgotten && !starts.some(({ processId }) => processId === mark.processId);
}

/** Returns the report of the member with this id at this address. */
function reportOf({ id, address }: Pick<Mark, 'id' | 'address'>, reports: readonly Report[]): MemberReport | undefined {
  return reports.find((report) => report.address === address && report.member?.id === id)?.member;
}

/** Returns the mark of a voter after a round. It follows a new start only once the voter's report shows that nothing was lost. */
function nextMark(known: Mark | undefined, seen: Mark, report: MemberReport | undefined): Mark | undefined {
  const starts = report?.starts ?? [];
  if (known !== undefined && (seen.incarnation < known.incarnation || isOlderThan(known, starts))) return known;
  if (known?.incarnation === seen.incarnation) return { ...seen, ...known, index: Math.max(known.index, seen.index) };
  const isConfirmed = starts.some(({ incarnation }) => incarnation >= seen.incarnation);
  return isConfirmed ? seen : known;
}

/** Keeps the marks of the other voters. */
export class RollbackDetector {
  marks: readonly Mark[];

  constructor(stored: readonly Mark[] = []) {
    this.marks = stored;
  }

  /** Takes over the marks in the member's data, before the member runs. */
  recall(others: readonly Pick<Mark, 'id' | 'address'>[], markOf: (id: string) => PeerMark | undefined, reports: readonly Report[]): void {
    this.marks = [...new Map([...others, ...this.marks].map((one) => [one.id, one])).values()].flatMap(({ id, address }) => {
      const known = this.#markOf(id);
      const mark = markOf(id);
      if (mark === undefined) return known ?? [];
      const seen = { id, address, ...mark };
      return nextMark(known, seen, reportOf(seen, reports)) ?? seen;
    });
  }

  /** Updates the marks from the packets that the running member has received. */
  observe(others: readonly ListedMember[], contactWith: (id: string) => Contact, reports: readonly Report[]): void {
    this.marks = others.flatMap(({ id, address }) => {
      const known = this.#markOf(id);
      const { mark, isRefused } = contactWith(id);
      if (mark === undefined) return known ?? [];
      const report = reportOf({ id, address }, reports);
      const isTrusted = !isRefused && report?.isDamaged === false;
      const start = isTrusted ? report.starts.find(({ incarnation }) => incarnation === mark.incarnation) : undefined;
      return nextMark(known, { id, address, ...mark, ...(start && { processId: start.processId }) }, report) ?? [];
    });
  }

  /** Returns the ids of the members with old disks, if they are a majority of the voters. */
  oldMajority(voters: number, reports: readonly Report[]): readonly string[] | undefined {
    const old = this.marks.filter((mark) => {
      const report = reportOf(mark, reports);
      return report !== undefined && isOlderThan(mark, report.starts);
    });
    return old.length >= quorum(Math.max(voters, this.marks.length + 1)) ? old.map(({ id }) => id) : undefined;
  }

  /** Returns whether a member runs on data that has all it has acknowledged. */
  hasReturned(id: string, reports: readonly Report[]): boolean {
    const mark = this.#markOf(id);
    const { starts = [], isDamaged = true } = (mark && reportOf(mark, reports)) ?? {};
    return mark !== undefined && !isDamaged && starts.length > 0 && !isOlderThan(mark, starts);
  }

  #markOf(id: string): Mark | undefined {
    return this.marks.find((mark) => mark.id === id);
  }
}
