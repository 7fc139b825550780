import type { Logger } from '@conclave/sdk';
import type { ModulesContainer } from '@nestjs/core';
import { invalidArgument } from '../errors.ts';
import { type Duty, dutiesOf } from './decorators.ts';

interface Owner {
  readonly duty: Duty;
  readonly token: unknown;
  /** Class that Nest has instantiated, unless a factory has, and the module that has provided its dependencies. */
  readonly type: unknown;
  readonly host: unknown;
  readonly instance: object;
}

/**
 * Returns the further instances of providers that several modules list, or one module under two tokens.
 * The first instance runs their methods.
 *
 * @throws ConclaveError `invalid-argument` for a method that would not run as its decorator says
 */
export function checkMethods(modules: ModulesContainer, log: Logger): ReadonlySet<object> {
  const owners = new Map<string, Owner>();
  const seen = new Set<unknown>();
  const copies = new Set<object>();
  const all = [...modules.values()];
  for (const wrapper of all.flatMap(({ providers, controllers }) => [...providers.values(), ...controllers.values()])) {
    const { token, instance, metatype } = wrapper;
    if (!wrapper.isDependencyTreeStatic() || wrapper.isTransient) {
      refuseDuties(metatype?.prototype);
      if (typeof token === 'function') refuseDuties(token.prototype);
      else if (wrapper.isFactory) {
        // The class of the result is unknown until the factory has run, and then an error would fail a request instead of the start.
        wrapper.metatype = async (...args: unknown[]): Promise<unknown> => {
          const made: unknown = await Reflect.apply(metatype as () => unknown, undefined, args);
          if (!seen.has(made)) for (const duty of dutiesOf(Object(made))) log.error({ code: 'CONCLAVE_JOB_NOT_RUN' }, neverRuns(duty));
          return made;
        };
      }
      continue;
    }
    if (typeof instance !== 'object' || instance === null || seen.has(instance)) continue;
    seen.add(instance);
    const type = wrapper.isFactory ? token : (metatype ?? token);
    const { host } = wrapper;
    for (const duty of dutiesOf(instance)) {
      const owner = owners.getOrInsert(duty.subject, { duty, token, type, host, instance });
      if (owner.duty === duty && (owner.token === token || (owner.type === type && owner.host === host))) {
        if (owner.instance !== instance) copies.add(instance);
        continue;
      }
      if (owner.duty === duty && owner.instance.constructor === instance.constructor)
        throw invalidArgument(
          `${instance.constructor.name} has two instances, and only one of them would run ${duty.subject}: provide the class once, and give it further tokens with useExisting`,
        );
      const both = [owner, { duty, instance }].map((one) => `${one.instance.constructor.name}.${String(one.duty.key)}`).join(' and ');
      throw invalidArgument(`${both} both declare ${duty.subject}, so only one of them would run: give each a decorator with its own name`);
    }
  }
  const types = new Set([...seen].map((instance) => Object(instance).constructor));
  for (const { metatype } of all.flatMap(({ injectables, middlewares }) => [...injectables.values(), ...middlewares.values()]))
    if (!types.has(metatype)) refuseDuties(metatype?.prototype);
  return copies;
}

function refuseDuties(prototype: unknown): void {
  const [duty] = dutiesOf(Object(prototype));
  if (duty !== undefined) throw invalidArgument(neverRuns(duty));
}

function neverRuns({ title }: Duty): string {
  return `${title} would never run, because its instance is no provider that lasts as long as the application: move it to a singleton provider`;
}
