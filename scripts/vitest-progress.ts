import { relative } from 'node:path';
import { MinimalReporter, type TestModule, type TestSpecification } from 'vitest/node';

/** Prints failures in full, and otherwise one line for each package and each folder of `test`, when its last file has ended. */
export default class Progress extends MinimalReporter {
  readonly #areas = new Map<string, { filesLeft: number; passed: number; isOk: boolean }>();

  override onTestRunStart(files: readonly TestSpecification[]): void {
    super.onTestRunStart(files);
    this.#areas.clear();
    for (const { moduleId } of files) {
      const name = this.#areaOf(moduleId);
      this.#areas.set(name, { filesLeft: (this.#areas.get(name)?.filesLeft ?? 0) + 1, passed: 0, isOk: true });
    }
    this.log(`Running ${files.length} ${files.length === 1 ? 'file' : 'files'} on Node ${process.versions.node}.\n`);
  }

  override onTestModuleEnd(module: TestModule): void {
    super.onTestModuleEnd(module);
    const name = this.#areaOf(module.moduleId);
    const area = this.#areas.get(name)!;
    area.passed += [...module.children.allTests('passed')].length;
    area.isOk &&= module.ok();
    if (--area.filesLeft === 0) this.log(`${area.isOk ? 'ok    ' : 'FAILED'} ${name.padEnd(20)} ${`${area.passed}`.padStart(5)} passed`);
  }

  /** Leaves the counts to vitest-summary.ts. */
  override reportTestSummary(): void {}

  #areaOf(file: string): string {
    return relative(this.ctx.config.root, file).split(/[\\/]/).slice(0, -1).slice(0, 2).join('/');
  }
}
