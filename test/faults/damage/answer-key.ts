import { lockIsFree } from './questions.ts';
import type { Finding } from './verdict.ts';

interface Reply {
  readonly question: string;
  readonly lines: readonly string[];
  /** False if an error has ended it. */
  readonly isWhole: boolean;
}

/** The answers of an undamaged member, by question and stage. A stage is the number of writes that were applied. */
export class AnswerKey {
  readonly #answers = new Map<string, readonly string[]>();
  /** While set, the first reply to each question at each stage counts as right. */
  isLearning = true;

  answerTo(question: string, stage: number): readonly string[] {
    return this.#answers.get(nameOf(question, stage)) ?? [];
  }

  /** Returns a finding unless the reply is right at one of the stages. */
  judge({ question, lines, isWhole }: Reply, stages: readonly number[]): Finding | undefined {
    if (lines.includes(lockIsFree)) return { verdict: 'held lock looked free', question, detail: question };
    const differences: string[] = [];
    for (const stage of stages) {
      const name = nameOf(question, stage);
      if (this.isLearning && !this.#answers.has(name)) this.#answers.set(name, lines);
      const right = this.answerTo(question, stage);
      const compared = isWhole ? [...lines, undefined] : lines;
      const at = compared.findIndex((line, number) => line !== right[number]);
      if (at < 0) return undefined;
      differences.push(`${name}: ${shown(lines[at])} instead of ${shown(right[at])}`);
    }
    return { verdict: 'wrong', question, detail: differences.join('; or ') };
  }
}

function nameOf(question: string, stage: number): string {
  return `${question} after ${stage} writes`;
}

function shown(line: string | undefined): string {
  return line === undefined ? 'the end' : JSON.stringify(line.slice(0, 150));
}
