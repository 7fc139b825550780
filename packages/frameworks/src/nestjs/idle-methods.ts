import type { Logger } from '@conclave/sdk';
import type { ModulesContainer } from '@nestjs/core';
import { invalidArgument } from '../errors.ts';
import { type Duty, dutiesOf } from './decorators.ts';

interface Owner {
  readonly duty: Duty;
  readonly token: unknown;
  readonly instance: object;
}

/**
 * Warns of each method that will not run as its decorator says. Returns the further instances of providers that several modules list,
 * whose jobs the first instance runs.
 *
 * @throws ConclaveError `invalid-argument` if two methods declare one job
 */
export function checkMethods(modules: ModulesContainer, log: Logger): ReadonlySet<object> {
  const warn = (message: string): void => log.error({ code: 'CONCLAVE_JOB_NOT_RUN' }, message);
  const warnOfNever = (object: unknown): void => {
    for (const { title } of dutiesOf(Object(object)))
      warn(`${title} never runs, because its instance is no provider that lasts: move it to a singleton provider`);
  };
  const owners = new Map<string, Owner>();
  const seen = new Set<unknown>();
  const copies = new Set<object>();
  const all = [...modules.values()];
  for (const wrapper of all.flatMap(({ providers, controllers }) => [...providers.values(), ...controllers.values()])) {
    const { token, instance, metatype } = wrapper;
    if (!wrapper.isDependencyTreeStatic() || wrapper.isTransient) {
      if (typeof token === 'function') warnOfNever(token.prototype);
      else if (wrapper.isFactory) {
        // Wraps the factory, because the class of its result is unknown until it has run.
        wrapper.metatype = async (...args: unknown[]): Promise<unknown> => {
          const made: unknown = await Reflect.apply(metatype as () => unknown, undefined, args);
          if (!seen.has(made)) warnOfNever(made);
          return made;
        };
      }
      continue;
    }
    if (typeof instance !== 'object' || instance === null || seen.has(instance)) continue;
    seen.add(instance);
    for (const duty of dutiesOf(instance)) {
      const owner: Owner = owners.get(duty.subject) ?? { duty, token, instance };
      owners.set(duty.subject, owner);
      if (owner.duty === duty && owner.token === token) {
        if (owner.instance !== instance) copies.add(instance);
        continue;
      }
      const both = [owner, { duty, instance }].map((one) => `${one.instance.constructor.name}.${String(one.duty.key)}`).join(' and ');
      const message = `${both} both declare ${duty.subject}, so only one of them runs at a time: give each a decorator with its own name`;
      if (duty.isJob) throw invalidArgument(message);
      warn(message);
    }
  }
  const types = new Set([...seen].map((instance) => Object(instance).constructor));
  for (const { metatype } of all.flatMap(({ injectables, middlewares }) => [...injectables.values(), ...middlewares.values()]))
    if (!types.has(metatype)) warnOfNever(metatype?.prototype);
  return copies;
}
