import { type ModulesContainer, NestApplication, NestApplicationContext } from '@nestjs/core';
import type { FailedStart } from '../failed-start.ts';

type Step = (this: object, ...args: unknown[]) => Promise<unknown>;

const starts = new WeakMap<ModulesContainer, FailedStart[]>();
let isWrapped = false;

/** Nest has no hook for a start that fails, and a module cannot reach its application. So this wraps the methods of the classes. */
export function followStart(modules: ModulesContainer, start: FailedStart): void {
  starts.set(modules, [...(starts.get(modules) ?? []), start]);
  // A provider can fail before there is an application.
  start.probe = () => {
    for (const { providers, controllers } of modules.values())
      for (const wrapper of [...providers.values(), ...controllers.values()])
        void wrapper.settlementSignal?.asPromise().then((error) => error && wrapper.isDependencyTreeStatic() && start.failForGood());
  };
  if (isWrapped) return;
  isWrapped = true;
  wrap(NestApplicationContext.prototype, 'init');
  for (const name of ['init', 'listen', 'startAllMicroservices']) wrap(NestApplication.prototype, name);
}

function wrap(prototype: object, name: string): void {
  const step = Reflect.get(prototype, name) as Step;
  Reflect.set(prototype, name, async function followed(this: object, ...args: unknown[]): Promise<unknown> {
    const container = Reflect.get(this, 'container') as { getModules(): ModulesContainer };
    const own = starts.get(container.getModules()) ?? [];
    for (const start of own) start.attempt();
    try {
      return await step.apply(this, args);
    } catch (error) {
      for (const start of own) start.fail();
      throw error;
    }
  });
}
