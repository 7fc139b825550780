import { hash } from 'node:crypto';
import { invalidOption } from './refusal.ts';

/** Colours that are legible in both themes. */
export type StoreColor = 'red' | 'orange' | 'yellow' | 'green' | 'teal' | 'blue' | 'purple' | 'gray';

/** Tells the stores apart, so that production does not look like staging. */
export interface StoreLabelOptions {
  /** Name of the store on every screen, in the tab and in confirmations, of up to 40 characters. Default: its address. */
  readonly name?: string | undefined;
  /** Default: red for a name such as `production`, yellow for one such as `staging`, and otherwise a colour that follows from the name. */
  readonly color?: StoreColor | undefined;
}

export interface StoreLabel {
  readonly name: string;
  readonly color: StoreColor;
}

const calmColors: readonly StoreColor[] = ['green', 'teal', 'blue', 'purple', 'gray'];
const colors: readonly StoreColor[] = ['red', 'orange', 'yellow', ...calmColors];

/** @throws ConclaveError `invalid-argument` */
export function assertLabel({ name, color }: StoreLabelOptions): void {
  if (name !== undefined && !(typeof name === 'string' && /^(?=.*\S)\P{Cc}{1,40}$/u.test(name)))
    throw invalidOption('the name of the store must be one line of 1 to 40 characters, such as "production"');
  if (color !== undefined && !colors.includes(color))
    throw invalidOption(`the color of the store must be one of ${colors.join(', ')}, not "${String(color)}"`);
}

export function labelOf(options: StoreLabelOptions, endpoints: readonly string[]): StoreLabel {
  const name = options.name ?? endpoints.toSorted()[0] ?? 'store';
  return { name, color: options.color ?? colorOf(name) };
}

function colorOf(name: string): StoreColor {
  const has = (words: string): boolean => new RegExp(`(?<![a-z])(${words})(?![a-z])`, 'i').test(name);
  if (has('staging|stage|stg|(pre|non)[-_ ]?prod(uction)?')) return 'yellow';
  if (has('production|prod|prd|live')) return 'red';
  return calmColors[hash('sha256', name, 'buffer').readUInt32BE() % calmColors.length] as StoreColor;
}
