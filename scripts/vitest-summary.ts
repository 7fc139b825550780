import type { SerializedError } from 'vitest';
import type { Reporter, TestModule } from 'vitest/node';

/** Prints the failures with their errors, and then the counts, so that the end of a long log has them. */
export default class Summary implements Reporter {
  onTestRunEnd(modules: readonly TestModule[], unhandled: readonly SerializedError[]): void {
    let passed = 0;
    const failed: string[] = [];
    for (const module of modules) {
      const add = (name: string, errors: readonly SerializedError[] = []): void =>
        void failed.push([`${module.relativeModuleId}: ${name}`, ...errors.flatMap(formatError)].join('\n'));
      passed += [...module.children.allTests('passed')].length;
      for (const test of module.children.allTests('failed')) add(test.fullName, test.result().errors);
      const others = [module, ...module.children.allSuites()].flatMap((suite) => suite.errors());
      if (others.length > 0) add('an import or a hook', others);
    }
    for (const error of unhandled) failed.push(`outside of any test: ${formatError(error).join('\n')}`);
    if (failed.length > 0) console.log(`\nFailed:\n${failed.join('\n')}`);
    console.log(`\n${passed} passed, ${failed.length} failed`);
  }
}

/** Formats an error and its causes. Adds the message if the stack lacks it, as after a timeout. */
export function formatError({ message, stack, cause }: Pick<SerializedError, 'message' | 'stack' | 'cause'>): readonly string[] {
  const self = stack?.includes(message) === true ? stack : [`Error: ${message}`, ...(stack?.split('\n').filter(isFrame) ?? [])].join('\n');
  return [self, ...(isError(cause) ? formatError(cause).map((one) => `[cause]: ${one}`) : [])];
}

function isFrame(line: string): boolean {
  return /^\s+at /.test(line);
}

function isError(cause: unknown): cause is SerializedError {
  return typeof cause === 'object' && cause !== null && 'message' in cause && typeof cause.message === 'string';
}
