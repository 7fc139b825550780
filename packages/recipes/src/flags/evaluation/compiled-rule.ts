/** Compiles JsonLogic to a function. See "Evaluation" in ../DESIGN.md. */

import { Constants, defaultMethods, LogicEngine, splitPath } from 'json-logic-engine';
import { isObject } from '../../core/json-text.ts';
import type { FlagContext } from '../definition/flag-definition.ts';
import { isConstantList, type Operation } from '../definition/rule.ts';
import { amountOf, checkedMember, givenAt, idTextOf, memberOf, plainOf } from './attributes.ts';
import { isShared } from './evaluators.ts';
import { operationFault } from './faults.ts';
import { affixTest, joined, type Operator, type Subject, split, twoParts, versionTest } from './operators.ts';
import { type Compared, comparedIn } from './type-check.ts';

export { Subject } from './operators.ts';

/**
 * Place within a rule. `logic` is the rule itself, and what only {@link logical} operators enclose. `item` is within an operator that gives
 * its inner rule other data than the context, such as `some`. The result at an `id` goes to the hash of `fractional`, and that at an
 * `id-part` is joined into such an id. Any other place is a `value`.
 */
type Scope = 'logic' | 'value' | 'item' | 'id' | 'id-part';

type Conversion = (given: unknown) => unknown;

/** The members of the engine's state that an operator needs while it is compiled. */
interface Building {
  readonly insideIterator?: boolean;
  compile(code: TemplateStringsArray, ...parts: readonly unknown[]): unknown;
}

/** Code of a rule. It is `deterministic` if the engine has computed its result already. */
type Built = ((context: object) => unknown) & { readonly deterministic: boolean };

interface Reading {
  /** Rule for the value of a missing attribute. */
  readonly fallback?: unknown;
  /** Corrects a falsy or missing value where the engine interprets the rule. */
  readonly ifFalsy?: (context: unknown, otherwise: unknown) => unknown;
  /** Returns the code that reads the attribute. Default: a call of `read`. */
  readonly lookup?: (state: Building) => unknown;
}

const logical: ReadonlySet<string> = new Set(['if', 'and', 'or', '!', '!!']);
/** Operators whose second argument has the scope `item`. */
const iterators: ReadonlySet<string> = new Set(['all', 'every', 'filter', 'map', 'none', 'reduce', 'some']);
/** Operators whose later arguments all have it. */
const chains: ReadonlySet<string> = new Set(['pipe', 'try']);
/** Names of an item, and of the two values of `reduce`, for which the engine has shortcuts with results of their own. */
const wholeItems: ReadonlySet<unknown> = new Set(['', 'accumulator', 'current']);
/** Converts an attribute for its place. An id stays as it was passed, so that it keeps its bucket. */
const conversions: Readonly<Record<Scope, Conversion>> = {
  // As text, 0n would be true.
  logic: (given) => (typeof given === 'bigint' ? given : plainOf(given)),
  value: plainOf,
  item: plainOf,
  id: (given) => given,
  'id-part': (given) => (typeof given === 'object' && given !== null ? idTextOf(given, joined) : given),
};
/** Length from which a list is kept out of the code, which would build it at each evaluation. */
const longList = 8;
/** Name of the time for `missing`, whose code for a name with a dot gives other results within a comparison or a text. */
const undottedTime = '$conclaveTime';

/** Key under which a view has a copy of its context, for a rule that takes all of it. */
const wholeContext = Symbol('whole context');

/** Number of operations up to which a rule has evaluators written out where their neighbours can matter. */
const writtenOutMax = 200;

/** Compiled evaluator, or what its compilation threw. */
type Attempt = CompiledRule | { readonly thrown: unknown };

const ofEvaluators = { logic: new WeakMap<object, Attempt>(), item: new WeakMap<object, Attempt>() };
const setsByList = new WeakMap<readonly unknown[], ReadonlySet<unknown>>();
/** Flag of the innermost evaluation. A getter of a context can begin another. */
let running: Subject | undefined;
const subjectOf = (): Subject => running as Subject;

/** Rule of a flag or an evaluator. */
export class CompiledRule {
  readonly #engine = new LogicEngine();
  readonly #root: unknown;
  readonly #run: Built;
  /** Operations outside of its evaluators. */
  #operations: Operation[] = [];
  readonly #evaluators = new Set<CompiledRule>();
  #callCount = 0;
  #isTimed = false;
  /** Set if it may read `$flagd` or outer data by a name that is computed, or as part of the whole context. */
  #readsAnyName = false;
  /** Set if the engine itself reads the context: for `missing`, or by a name that is computed. */
  #needsView = false;
  #fault: string | undefined;
  readonly compared: readonly Compared[];

  private constructor(rule: unknown, scope: Scope) {
    this.#root = rule;
    this.#run = this.#engine.build(this.#prepared(rule, scope)) as Built;
    this.compared = [...new Set([...comparedIn(this.#operations), ...[...this.#evaluators].flatMap(({ compared }) => compared)])];
    this.#operations = [];
  }

  /** First fault in the arguments of an operator of flagd, in the order of the rule with its evaluators written out. */
  get fault(): string | undefined {
    return this.#fault;
  }

  /** Compiles a result of `Evaluators.resolve`, and that of an evaluator only once. @throws anything, if it cannot be compiled */
  static of(rule: unknown, scope: 'logic' | 'item' = 'logic'): CompiledRule {
    if (!isObject(rule) || !isShared(rule)) return new CompiledRule(rule, scope);
    const attempt = CompiledRule.#attemptOf(rule, scope);
    if ('thrown' in attempt) throw attempt.thrown;
    return attempt;
  }

  static #attemptOf(evaluator: object, scope: 'logic' | 'item'): Attempt {
    return ofEvaluators[scope].getOrInsertComputed(evaluator, () => {
      try {
        return new CompiledRule(evaluator, scope);
      } catch (thrown) {
        return { thrown };
      }
    });
  }

  /** @throws anything that the rule or a getter of the context throws */
  evaluate(subject: Subject, context: FlagContext, wall: () => number): unknown {
    if (this.#isTimed) subject.seconds = Math.floor(wall() / 1_000);
    const outer = running;
    running = subject;
    try {
      return this.#run(this.#needsView ? viewOf(context, subject) : context);
    } finally {
      running = outer;
    }
  }

  /** Returns a part of the rule for the engine, with calls of prepared functions in place of the operations that have one. */
  #prepared(part: unknown, scope: Scope, convert = conversions[scope]): unknown {
    if (Array.isArray(part)) {
      if (!isConstantList(part)) return part.map((inner) => this.#prepared(inner, scope === 'id' ? 'value' : scope));
      return part.length < longList ? part : this.#call(() => part, [], true);
    }
    // `{}` is data, and the engine refuses an object with several operators.
    const [entry, ...more] = isObject(part) ? Object.entries(part) : [];
    if (entry === undefined || more.length > 0) return part;
    if (part !== this.#root && isShared(part as object) && (scope === 'logic' || this.#operations.length > writtenOutMax)) {
      const evaluator = CompiledRule.#attemptOf(part as object, scope === 'item' ? scope : 'logic');
      // The engine computes a constant rule at once. Written out, one that throws may fail only for the users who reach it.
      if ('thrown' in evaluator) {
        if (this.#operations.length > writtenOutMax) throw evaluator.thrown;
      } else {
        const hidesOuterData = scope === 'item' && evaluator.#readsAnyName;
        if (!hidesOuterData) return this.#callEvaluator(evaluator);
      }
    }
    const [operator, given] = entry;
    const args: readonly unknown[] = Array.isArray(given) ? given : [given];
    this.#operations.push([operator, args]);
    this.#fault ||= operationFault([operator, args]);
    const own = operator === 'var' ? this.#preparedVariable(given, scope, convert) : this.#preparedOperation(operator, given, scope);
    const prepared = own ?? { [operator]: this.#preparedArguments(operator, given, scope) };
    return operator === 'val' ? this.#converted(prepared, convert) : prepared;
  }

  /** Returns undefined for an operation that is left to the engine. */
  #preparedOperation(operator: string, given: unknown, scope: Scope): object | undefined {
    const args: readonly unknown[] = Array.isArray(given) ? given : [given];
    const [first, second] = args;
    const calling = (call: Operator, inner = given): object => this.#call(call, this.#preparedArguments(operator, inner, scope));
    const ofFlagd = (call: Operator): object => calling(scope === 'item' ? refuseInItem : call);
    switch (operator) {
      case 'starts_with':
        return ofFlagd(affixTest('startsWith'));
      case 'ends_with':
        return ofFlagd(affixTest('endsWith'));
      case 'sem_ver':
        return ofFlagd(versionTest(args, subjectOf));
      case 'fractional': {
        const id = Array.isArray(first) ? [] : [first];
        const buckets = args.slice(id.length);
        const isConstant =
          scope !== 'item' && Array.isArray(given) && args.length > 0 && buckets.every((one) => Array.isArray(one) && isConstantList(one));
        const call = split(
          {
            id: Array.isArray(given) ? id[0] : undefined,
            constant: isConstant ? buckets : undefined,
            refuse: scope === 'item' ? refuseInItem : undefined,
          },
          subjectOf,
        );
        return isConstant
          ? this.#call(
              call,
              id.map((one) => this.#preparedId(one)),
            )
          : calling(call);
      }
      case 'in': {
        if (!Array.isArray(given) || !Array.isArray(second) || !isConstantList(second)) return undefined;
        const values = setsByList.getOrInsertComputed(second, () => new Set(second));
        return this.#call((item) => values.has(item[0]), this.#preparedArguments(operator, [first], scope), true);
      }
      case 'missing':
        this.#noteReads(args, scope);
        if (!args.includes('$flagd.timestamp')) return undefined;
        return {
          missing: this.#preparedArguments(
            operator,
            args.map((name) => (name === '$flagd.timestamp' ? undottedTime : name)),
            scope,
          ),
        };
      case 'missing_some':
        return this.#noteReads(Array.isArray(second) ? second : [undefined], scope);
      case 'val':
      case 'exists':
        return this.#noteReads([undefined], scope);
      default:
        // A rule must not name one of the prepared functions.
        if (!Object.hasOwn(defaultMethods, operator)) throw new TypeError(`there is no operator ${operator}`);
        return undefined;
    }
  }

  /** Returns undefined for a whole item of an iterator, which was converted with its list. */
  #preparedVariable(given: unknown, scope: Scope, convert: Conversion): object | undefined {
    const args: readonly unknown[] = Array.isArray(given) ? given : [given];
    const [name] = args;
    if (scope !== 'item' && name === '$flagd.flagKey') return this.#read(() => subjectOf().name);
    if (scope !== 'item' && name === '$flagd.timestamp') {
      this.#isTimed = true;
      return this.#read(() => subjectOf().seconds);
    }
    if (scope === 'item' && wholeItems.has(name)) return undefined;
    const prepared = this.#preparedArguments('var', given, scope);
    // In some places, the engine takes the name 0 for the whole context.
    if (!isPlainName(name, scope) || args.length > 2 || given === 0) {
      this.#noteReads([name], scope);
      return this.#converted({ var: prepared }, convert);
    }
    const path = splitPath(String(name));
    const fallback = Array.isArray(prepared) ? prepared[1] : null;
    const read = (context: unknown): unknown => convert(givenAt(context, path));
    // The engine's interpreter returns false, 0 or '' if a path meets that value on its way.
    const original = { var: prepared };
    const ifFalsy = (context: unknown, otherwise: unknown): unknown => this.#engine.run(original, context) && otherwise;
    const [only = '', ...more] = path;
    if (scope === 'item' || more.length > 0) return this.#read(read, { fallback, ifFalsy });
    // Code that has the name looks it up several times faster. A text needs no further check.
    const finish = sync((context: object, value: unknown, common: unknown) =>
      typeof value === 'string' && common === undefined ? value : convert(checkedMember(context, only, value)),
    );
    return this.#read(read, {
      fallback,
      lookup: (state) => state.compile`${finish}(context, context[${only}], Object.prototype[${only}])`,
    });
  }

  /** Returns an operation that converts an attribute that the engine has read. */
  #converted(operation: object, convert: Conversion): object {
    return this.#call((given) => convert(Object(given[0])[wholeContext] ?? given[0]), [operation], true);
  }

  /** Returns an operation that the engine treats like its own `var`, with `read` in place of its lookup. */
  #read(read: (context: unknown) => unknown, reading: Reading = {}): object {
    const { fallback = null, ifFalsy = (_, otherwise) => otherwise, lookup = (state) => state.compile`${sync(read)}(context)` } = reading;
    const name = `call${this.#callCount++}`;
    this.#engine.addMethod(name, {
      method([otherwise]: readonly unknown[], context: unknown) {
        const value = read(context);
        return value || ifFalsy(context, value === undefined ? otherwise : value);
      },
      deterministic: (_: unknown, { insideIterator }: Building) => insideIterator,
      // The engine's `var` leaves its value in `prev`, which changes how the comparison around it checks the types.
      compile: ([otherwise]: readonly unknown[], state: Building) => state.compile`(prev = ${lookup(state)} ?? ${otherwise})`,
    } as never);
    return { [name]: [fallback] };
  }

  /** Keeps the two parts of an id apart, if `cat` joins two attributes and the result goes straight to `fractional`. */
  #preparedId(id: unknown): unknown {
    const [[operator, given] = [], ...more] = isObject(id) && !isShared(id) ? Object.entries(id) : [];
    if (!Array.isArray(given) || more.length > 0) return this.#prepared(id, 'id');
    if (operator === 'if' && given.length === 3)
      return { if: [this.#prepared(given[0], 'value'), this.#preparedId(given[1]), this.#preparedId(given[2])] };
    const isPair = operator === 'cat' && given.length === 2 && given.every((part) => typeof Object(part).var === 'string');
    return isPair ? this.#call(twoParts, this.#preparedArguments(operator, given, 'id')) : this.#prepared(id, 'id');
  }

  #preparedArguments(operator: string, given: unknown, outer: Scope): unknown {
    const count = Array.isArray(given) ? given.length : 1;
    const convert = /^[<>]=?$/.test(operator) ? amountOf : undefined;
    const preparedAt = (part: unknown, at = 0): unknown => this.#prepared(part, scopeOfArgument(operator, outer, { at, count }), convert);
    if (operator === 'preserve') return given;
    if (operator === 'eachKey' && isObject(given))
      return Object.fromEntries(Object.entries(given).map(([name, part]) => [name, preparedAt(part)]));
    if (!Array.isArray(given)) return preparedAt(given);
    // The engine would take a list from a call for the list of arguments.
    if (given.length === 1 && Array.isArray(given[0]) && isConstantList(given[0])) return given;
    return given.map(preparedAt);
  }

  /** Notes that the engine reads these names itself, and whether one of them may reach `$flagd`. */
  #noteReads(names: readonly unknown[], scope: Scope): undefined {
    this.#needsView = true;
    if (names.every((name) => isPlainName(name, scope))) return;
    this.#readsAnyName = true;
    this.#isTimed = true;
  }

  #callEvaluator(evaluator: CompiledRule): object {
    this.#evaluators.add(evaluator);
    this.#fault ||= evaluator.#fault;
    this.#isTimed ||= evaluator.#isTimed;
    this.#needsView ||= evaluator.#needsView;
    this.#readsAnyName ||= evaluator.#readsAnyName;
    const run = evaluator.#run;
    return this.#call((_, context) => run(context), [], run.deterministic);
  }

  /**
   * Returns an operation that calls a function with the values of `args`. The code gets only a name that is made here.
   *
   * @param isPure - lets the engine compute a constant call ahead. It must match the replaced operation, because that changes some results
   */
  #call(operator: Operator, args: unknown = [], isPure = false): object {
    const name = `call${this.#callCount++}`;
    this.#engine.addMethod(name, operator, { deterministic: isPure });
    return { [name]: args };
  }
}

/** Marks a function for the engine, which would otherwise await its result. */
function sync<Fn extends object>(fn: Fn): Fn {
  return Object.assign(fn, { [Constants.Sync]: true });
}

function scopeOfArgument(operator: string, outer: Scope, { at, count }: { readonly at: number; readonly count: number }): Scope {
  if (outer === 'item' || (at === 1 && iterators.has(operator)) || (at > 0 && chains.has(operator))) return 'item';
  if (operator === 'fractional') return at === 0 ? 'id' : 'value';
  if (outer === 'logic') return logical.has(operator) ? outer : 'value';
  if (outer === 'value') return 'value';
  if (operator === 'cat') return 'id-part';
  const isLast = at === count - 1;
  const isResult =
    operator === 'or' || operator === '??' || (operator === 'and' && isLast) || (operator === 'if' && (at % 2 === 1 || isLast));
  return isResult ? outer : 'value';
}

/** Returns whether a name is a constant, and leads neither to `$flagd` nor to outer data. */
function isPlainName(name: unknown, scope: Scope): boolean {
  if (typeof name !== 'string') return typeof name === 'number';
  return !name.includes('../') && (scope === 'item' || (name !== '' && !name.startsWith('$flagd')));
}

/** Returns what the engine reads in place of a context: its attributes, and the flag's name and time, which no attribute can replace. */
function viewOf(context: FlagContext, { name, seconds }: Subject): object {
  const $flagd = { flagKey: name, timestamp: seconds };
  const get = (_: object, key: string | symbol): unknown => {
    if (key === wholeContext) return { ...context, $flagd };
    if (key === '$flagd') return $flagd;
    return key === undottedTime ? seconds : memberOf(context, key as string);
  };
  return new Proxy({}, { get, has: (_, key) => Object.hasOwn(context, key) || get(context, key) !== undefined });
}

/** flagd-core fails here, and callers get their defaults. A result would move users. */
function refuseInItem(): never {
  throw new TypeError('the operators of flagd cannot be applied to the items of a list');
}
