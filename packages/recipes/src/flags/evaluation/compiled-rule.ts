/** Compiles JsonLogic to a function. See "Evaluation" in ../DESIGN.md. */

import { defaultMethods, LogicEngine } from 'json-logic-engine';
import { isObject } from '../../core/json-text.ts';
import type { FlagContext } from '../definition/flag-definition.ts';
import { isConstantList, type Operation } from '../definition/rule.ts';
import { isShared } from './evaluators.ts';
import { operationFault } from './faults.ts';
import { affixTest, type Operator, type Subject, split, twoParts, versionTest } from './operators.ts';
import { type Compared, comparedIn } from './type-check.ts';

export { Subject } from './operators.ts';

/**
 * Place within a rule. `logic` is the rule itself, and what only {@link logical} operators enclose. `item` is within an operator that gives
 * its inner rule other data than the context, such as `some`. Any other place is a `value`.
 */
type Scope = 'logic' | 'value' | 'item';

/** Code of a rule. It is `deterministic` if the engine has computed its result already. */
type Built = ((context: object) => unknown) & { readonly deterministic: boolean };

const logical: ReadonlySet<string> = new Set(['if', 'and', 'or', '!', '!!']);
/** Operators whose second argument has the scope `item`. */
const iterators: ReadonlySet<string> = new Set(['all', 'every', 'filter', 'map', 'none', 'reduce', 'some']);
/** Operators whose later arguments all have it. */
const chains: ReadonlySet<string> = new Set(['pipe', 'try']);
/** Length from which a list is kept out of the code, which would build it at each evaluation. */
const longList = 8;
/** Name of the time for `missing`, whose code for a name with a dot gives other results within a comparison or a text. */
const undottedTime = '$conclaveTime';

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
  /** Set if it may read `$flagd` by a name that is computed, or as part of the whole context. */
  #needsCopy = false;
  #hasUndottedTime = false;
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
      return this.#run(this.#needsCopy ? this.#copyOf(context, subject) : context);
    } finally {
      running = outer;
    }
  }

  #copyOf(context: FlagContext, { name, seconds }: Subject): object {
    const copy = { ...context, $flagd: { flagKey: name, timestamp: seconds } };
    return this.#hasUndottedTime ? Object.assign(copy, { [undottedTime]: seconds }) : copy;
  }

  /** Returns a part of the rule for the engine, with calls of prepared functions in place of the operations that have one. */
  #prepared(part: unknown, scope: Scope): unknown {
    if (Array.isArray(part)) {
      if (!isConstantList(part)) return part.map((inner) => this.#prepared(inner, scope));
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
        const hidesOuterData = scope === 'item' && evaluator.#needsCopy;
        if (!hidesOuterData) return this.#callEvaluator(evaluator);
      }
    }
    const [operator, given] = entry;
    const args: readonly unknown[] = Array.isArray(given) ? given : [given];
    this.#operations.push([operator, args]);
    this.#fault ||= operationFault([operator, args]);
    return this.#preparedOperation(operator, given, scope) ?? { [operator]: this.#preparedArguments(operator, given, scope) };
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
      case 'var':
        if (scope === 'item' || (first !== '$flagd.flagKey' && first !== '$flagd.timestamp')) return this.#noteReads([first], scope);
        this.#isTimed ||= first === '$flagd.timestamp';
        // The engine checks the types in a comparison differently beside a `var`, so this stays one, of a name that no context has.
        return { var: ['\0', this.#call(first === '$flagd.flagKey' ? () => subjectOf().name : () => subjectOf().seconds)] };
      case 'missing':
        this.#noteReads(args, scope);
        if (!args.includes('$flagd.timestamp')) return undefined;
        this.#hasUndottedTime = true;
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

  /** Keeps the two parts of an id apart, if `cat` joins two attributes and the result goes straight to `fractional`. */
  #preparedId(id: unknown): unknown {
    const [[operator, given] = [], ...more] = isObject(id) && !isShared(id) ? Object.entries(id) : [];
    if (!Array.isArray(given) || more.length > 0) return this.#prepared(id, 'value');
    if (operator === 'if' && given.length === 3)
      return { if: [this.#prepared(given[0], 'value'), this.#preparedId(given[1]), this.#preparedId(given[2])] };
    const isPair = operator === 'cat' && given.length === 2 && given.every((part) => typeof Object(part).var === 'string');
    return isPair ? this.#call(twoParts, this.#preparedArguments(operator, given, 'value')) : this.#prepared(id, 'value');
  }

  #preparedArguments(operator: string, given: unknown, outer: Scope): unknown {
    const scope = outer === 'logic' && !logical.has(operator) ? 'value' : outer;
    if (operator === 'preserve') return given;
    if (operator === 'eachKey' && isObject(given))
      return Object.fromEntries(Object.entries(given).map(([name, part]) => [name, this.#prepared(part, scope)]));
    if (!Array.isArray(given)) return this.#prepared(given, scope);
    // The engine would take a list from a call for the list of arguments.
    if (given.length === 1 && Array.isArray(given[0]) && isConstantList(given[0])) return given;
    const isInner = (at: number): boolean => (at === 1 && iterators.has(operator)) || (at > 0 && chains.has(operator));
    return given.map((part, at) => this.#prepared(part, isInner(at) ? 'item' : scope));
  }

  /** Notes whether one of the names may reach `$flagd`. */
  #noteReads(names: readonly unknown[], scope: Scope): undefined {
    const isPlain = (name: unknown): boolean =>
      typeof name === 'number' ||
      (typeof name === 'string' && !name.includes('../') && (scope === 'item' || (name !== '' && !name.startsWith('$flagd'))));
    if (names.every(isPlain)) return;
    this.#needsCopy = true;
    this.#isTimed = true;
  }

  #callEvaluator(evaluator: CompiledRule): object {
    this.#evaluators.add(evaluator);
    this.#fault ||= evaluator.#fault;
    this.#isTimed ||= evaluator.#isTimed;
    this.#needsCopy ||= evaluator.#needsCopy;
    this.#hasUndottedTime ||= evaluator.#hasUndottedTime;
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

/** flagd-core fails here, and callers get their defaults. A result would move users. */
function refuseInItem(): never {
  throw new TypeError('the operators of flagd cannot be applied to the items of a list');
}
