import type { Feed, RequestOptions } from '@conclave/sdk';
import type { Listing } from '../../core/listings/listing.ts';
import type { Area, Examination } from './finding.ts';

/** List from which one or two areas are examined. */
export interface Source<T extends Listing = Listing> {
  readonly areas: readonly Area[];
  read(options: RequestOptions): Promise<T>;
  watch(options: Pick<RequestOptions, 'deadlineMs'>): Feed<T>;
  /** Returns an examination for each area. */
  examine(listing: T): readonly Examination[];
  /** Returns the list of the recipe, for the applications. Default: the listing itself. */
  listOf?(listing: T): object;
}
