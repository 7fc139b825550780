import { type Command, commonOptions, type Parameter, parametersOf } from '../command.ts';
import { Context } from '../context.ts';
import { printable } from '../output/text.ts';

/** Time for which the shell waits for names from the store. */
const lookUpMs = 2_000;

/** Each script passes the line up to the cursor, and gets whole words back. It falls back to files if there are none. */
const scripts: Readonly<Record<string, string>> = {
  bash: `_conclave() {
  local word
  COMPREPLY=()
  while IFS= read -r word; do
    COMPREPLY+=("$word")
  done < <("$1" completion bash --line "\${COMP_LINE:0:COMP_POINT}" --word "$2" 2>/dev/null </dev/null)
  if [[ \${#COMPREPLY[@]} == 1 && \${COMPREPLY[0]} == */ ]]; then compopt -o nospace 2>/dev/null; fi
}
complete -o default -F _conclave conclave
`,
  zsh: `#compdef conclave
_conclave() {
  local -a found
  found=(\${(f)"$("\${words[1]}" completion zsh --line "\${(j: :)words[1,CURRENT]}" 2>/dev/null </dev/null)"})
  (( \${#found} )) || { _files; return }
  compadd -S '' -- \${(M)found:#*/}
  compadd -- \${found:#*/}
}
if [[ \${funcstack[1]} == _conclave ]]; then _conclave; else compdef _conclave conclave; fi
`,
  fish: `function __conclave
  set -l line (commandline -cp)
  set -l found (conclave completion fish --line "$line" 2>/dev/null </dev/null)
  if set -q found[1]
    printf '%s\\n' $found
  else
    __fish_complete_path (commandline -ct)
  end
end
complete -c conclave -f -a '(__conclave)'
`,
};

/** @param root - returns the tree of commands, of which this one is a part */
export function completion(root: () => Command): Command<{ shell: string; line?: string; word?: string }> {
  return {
    name: 'completion',
    summary: 'Print the script that lets a shell complete commands, options and names',
    details: ['Names of locks, jobs, services, settings, flags and keys come from the store, if it answers within 2 s.'],
    examples: [
      ['For bash, in ~/.bashrc', 'source <(conclave completion bash)'],
      ['For zsh, in ~/.zshrc after compinit', 'source <(conclave completion zsh)'],
      ['For fish, in config.fish', 'conclave completion fish | source'],
    ],
    arguments: { '<shell>': { help: 'Shell', choices: Object.keys(scripts) } },
    options: {
      '--line <text>': 'Print the words that continue this line. The script uses it',
      '--word <text>': 'End of the line that bash replaces',
    },
    async run({ shell, line, word = '' }, cli) {
      if (line === undefined) return await cli.terminal.write(scripts[shell] ?? '');
      const { words, isQuoted } = wordsOf(line, cli.terminal.host.env);
      const begun = words.pop() ?? '';
      const all = await candidates(root(), { words: words.slice(1), begun }, cli);
      const found = [...new Set(all)].filter((one) => one.startsWith(begun) && printable(one) === one);
      if (shell !== 'bash') return cli.terminal.print(found);
      // Bash replaces only the part after a colon or an equals sign, and inserts it as it is.
      const kept = Math.max(0, begun.length - (isQuoted ? word : word.replace(/\\(.)/g, '$1')).length);
      const rests = found.map((one) => one.slice(kept));
      cli.terminal.print(
        isQuoted ? rests.filter((one) => !/["'`$\\!]/.test(one)) : rests.map((one) => one.replace(/[^\p{L}\p{N}_@%+=:,./-]/gu, '\\$&')),
      );
    },
  };
}

/** Splits a line as a shell does. The last word is the one under the cursor, and may be empty or within quotes. */
function wordsOf(line: string, env: NodeJS.ProcessEnv): { words: string[]; isQuoted: boolean } {
  const words = [''];
  let isQuoted = false;
  const expanded = (text: string): string => text.replace(/\$\{?(\w+)\}?/g, (_, name: string) => env[name] ?? '');
  for (const [, space, escaped, single, double, end, plain] of line
    .trimStart()
    .matchAll(/(\s+)|\\(.?)|(?:'([^']*)|"((?:\\.|[^"])*))(["']?)|([^\s\\'"]+)/gs)) {
    isQuoted = end === '';
    if (space !== undefined) words.push('');
    else words[words.length - 1] += escaped ?? single ?? expanded(double?.replace(/\\(["\\])/g, '$1') ?? plain ?? '');
  }
  return { words, isQuoted };
}

async function candidates(
  root: Command,
  { words, begun }: { words: readonly string[]; begun: string },
  cli: Context,
): Promise<readonly string[]> {
  let command = root;
  const typed: string[] = [];
  const values = new Map<string, string>();
  const options = () =>
    parametersOf({ ...command.options, ...commonOptions }).map(([syntax, parameter]) => ({
      syntax,
      parameter,
      names: syntax.match(/(?<![\w<-])--?[\w-]+/g) ?? ([] as string[]),
    }));
  /** Option that waits for its value. */
  let open: { readonly names: readonly string[]; readonly parameter: Parameter } | undefined;
  const take = (name: string | undefined, value: string): void =>
    void values.set(name?.slice(2).replace(/-(.)/g, (_, letter: string) => letter.toUpperCase()) ?? '', value);
  for (const word of words[0] === 'help' ? words.slice(1) : words) {
    const verb = typed.length === 0 ? command.verbs?.find(({ name }) => name === word) : undefined;
    const [name = '', value] = word.split(/=(.*)/s);
    if (open !== undefined) {
      take(open.names.at(-1), word);
      open = undefined;
    } else if (word === '--') return [];
    else if (word.startsWith('-') && value !== undefined) take(name, value);
    else if (word.startsWith('-')) open = options().find(({ names, syntax }) => names.includes(word) && syntax.includes('<'));
    else if (verb !== undefined) command = verb;
    else typed.push(word);
  }
  if (open !== undefined) return open.parameter.choices ?? [];
  if (begun.startsWith('-')) return [...options().flatMap(({ names }) => names.slice(-1)), '--help'];
  const verbs = typed.length === 0 ? (command.verbs ?? []).map(({ name }) => name) : [];
  const choices = parametersOf(command.arguments)[typed.length]?.[1].choices ?? [];
  if (command.complete === undefined) return [...verbs, ...choices];
  const lookUp = new Context(Object.fromEntries(values), cli.terminal, AbortSignal.any([cli.signal, AbortSignal.timeout(lookUpMs)]));
  // A store that is down, or a missing login, only means that there are no names to offer.
  const names = await command.complete(typed, lookUp, begun).catch(() => []);
  await lookUp.close();
  return [...verbs, ...choices, ...names];
}
