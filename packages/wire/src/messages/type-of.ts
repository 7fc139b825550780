/** Returns the tag of a value, such as `Date` or `Temporal.Instant`. Also works for values of another realm, or of a polyfill. */
export function tagOf(given: unknown): string {
  return Object.prototype.toString.call(given).slice('[object '.length, -1);
}

/** Describes the type of a value: `undefined`, `a boolean`, `a Date`, `a Temporal.Duration`. */
export function typeOf(given: unknown): string {
  if (given === undefined || given === null || Number.isNaN(given)) return String(given);
  const tag = tagOf(given);
  if (tag === 'Date' && Number.isNaN(Number(given))) return 'an invalid Date';
  const name = typeof given !== 'object' ? typeof given : tag === 'Object' ? given.constructor?.name || tag : tag;
  return `${/^[aeio]/i.test(name) ? 'an' : 'a'} ${name === 'Object' ? 'object' : name}`;
}

/** Shows a number, and describes any other value by its type. */
export function numberOrType(given: unknown): string {
  return typeof given === 'number' ? String(given) : typeOf(given);
}
