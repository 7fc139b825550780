/** Reads the options that the benchmarks `keys` and `fleet` share. A wrong value ends the process. */
import { lastRelease } from '../../test/release/versions.ts';
import { earlierSubject, etcdSubject, ourSubject, type Subject } from './subjects.ts';

type Options = Readonly<Partial<Record<string, string>>>;

export function subjectsOf(options: Options): readonly Subject[] {
  const { before = lastRelease, etcd, 'node-flags': nodeFlags = '' } = options;
  return chosen(options, 'subjects', ['before', 'ours', 'etcd']).map((name) => {
    if (name === 'ours') return ourSubject(nodeFlags.split(' ').filter(Boolean));
    return name === 'etcd' ? etcdSubject(etcd) : earlierSubject(before);
  });
}

export function chosen<Name extends string>(options: Options, option: string, known: readonly Name[]): readonly Name[] {
  const names: readonly string[] = options[option]?.split(',') ?? known;
  const unknown = names.find((name) => !known.some((one) => one === name));
  if (unknown !== undefined) refuse(`--${option} has no "${unknown}". Choose from ${known.join(', ')}`);
  return known.filter((name) => names.includes(name));
}

export function positive(options: Options, option: string, fallback: number): number {
  const value = Number(options[option] ?? fallback);
  return value > 0 ? value : refuse(`--${option} must be a number above 0, not "${options[option]}"`);
}

export function refuse(message: string): never {
  console.error(`${message}.`);
  process.exit(2);
}
