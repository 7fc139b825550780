/** Rule in which evaluators have replaced their references. All rules that use an evaluator share its objects. */
export interface Resolved {
  readonly rule: unknown;
  /** Length of its JSON. */
  readonly characters: number;
  /** Longest chain of evaluators within it. */
  readonly depth: number;
}

/** Stored rule of an evaluator. Keep the object for as long as its key does not change, so that its flags are not compiled again. */
export interface Source {
  readonly rule: unknown;
  last?: Resolved & { readonly id: number; readonly names: readonly string[]; readonly versions: string };
}

/** Limits a rule with its evaluators written out, as other evaluators get it. A few that each refer twice to the next would be endless. */
const charactersMax = 10_000_000;
const depthMax = 100;

const sharedRules = new WeakSet<object>();
let lastId = 0;

/** Returns whether a part of a resolved rule is the whole rule of an evaluator. */
export function isShared(part: object): boolean {
  return sharedRules.has(part);
}

/** Evaluators of a project at one point in time. */
export class Evaluators {
  readonly #sources: ReadonlyMap<string, Source>;
  readonly #found = new Map<string, NonNullable<Source['last']>>();
  readonly #faults = new Map<string, string>();

  constructor(sources: ReadonlyMap<string, Source>) {
    this.#sources = sources;
  }

  /**
   * Replaces each `$ref` by the evaluator that it names.
   *
   * @param names - gets the names that were looked up, even if the call throws
   * @throws TypeError for a missing evaluator, for circular references, and above the limits
   */
  resolve(given: unknown, names: Set<string> = new Set(), within: readonly string[] = []): Resolved {
    let characters = JSON.stringify(given ?? null).length;
    let depth = 0;
    const replaced = (part: unknown): unknown => {
      if (typeof part !== 'object' || part === null) return part;
      if (Array.isArray(part)) return part.map(replaced);
      if (!Object.hasOwn(part, '$ref')) return Object.fromEntries(Object.entries(part).map(([name, inner]) => [name, replaced(inner)]));
      const name = String((part as { readonly $ref: unknown }).$ref);
      names.add(name);
      const found = this.#get(name, within);
      characters += found.characters;
      depth = Math.max(depth, found.depth + 1);
      return found.rule;
    };
    const rule = replaced(given);
    if (depth > depthMax) throw tooDeep();
    if (characters > charactersMax)
      throw new TypeError(
        'with its evaluators written out, the rule has more than 10,000,000 characters: refer to each evaluator less often',
      );
    return { rule, characters, depth };
  }

  /** Returns a text that changes whenever the resolved rule of one of the evaluators does. */
  versionsOf(names: Iterable<string>, within: readonly string[] = []): string {
    const versionOf = (name: string): string | number => {
      try {
        return this.#get(name, within).id;
      } catch (error) {
        // Within another evaluator, the fault is that evaluator's too.
        if (within.length > 0) throw error;
        return (error as Error).message;
      }
    };
    return Array.from(names, versionOf).join();
  }

  #get(name: string, within: readonly string[]): NonNullable<Source['last']> {
    const known = this.#found.get(name);
    if (known !== undefined) return known;
    const fault = this.#faults.get(name);
    if (fault !== undefined) throw new TypeError(fault);
    try {
      const found = this.#load(name, [...within, name]);
      this.#found.set(name, found);
      return found;
    } catch (error) {
      // The fault of an inner evaluator can depend on the way to it.
      if (within.length === 0) this.#faults.set(name, (error as Error).message);
      throw error;
    }
  }

  #load(name: string, path: readonly string[]): NonNullable<Source['last']> {
    if (path.indexOf(name) < path.length - 1) throw new TypeError(`the evaluators refer to each other in a circle: ${path.join(' -> ')}`);
    if (path.length > depthMax) throw tooDeep();
    const source = this.#sources.get(name);
    if (source === undefined) throw new TypeError(`there is no valid evaluator ${JSON.stringify(name)}`);
    if (source.last !== undefined && source.last.versions === this.versionsOf(source.last.names, path)) return source.last;
    const names = new Set<string>();
    const resolved = this.resolve(source.rule, names, path);
    if (typeof resolved.rule === 'object' && resolved.rule !== null) sharedRules.add(resolved.rule);
    source.last = { ...resolved, id: ++lastId, names: [...names], versions: this.versionsOf(names, path) };
    return source.last;
  }
}

function tooDeep(): TypeError {
  return new TypeError(`more than ${depthMax} evaluators refer to each other in a chain: write some of them out`);
}
