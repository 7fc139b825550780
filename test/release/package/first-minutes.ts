import { blocksOf, eventually } from '@conclave/testkit';
import { Program, run } from './program.ts';

/** Commands of the README that lead from an empty folder to a lock in the dashboard, without their comments. */
export const firstCommands: readonly string[] = blocksOf('README.md', ['sh'])
  .filter((block) => !block.startsWith('npm start'))
  .join('')
  .trimEnd()
  .split('\n')
  .map((line) => line.replace(/ +#.*/, ''));

/**
 * Runs the README's commands after the install, on free ports: the page loads with its script, the demo starts, and the lock is held.
 *
 * @param runner - words in place of `npx`
 * @returns the output of `conclave dev`
 */
export async function checkFirstMinutes(dir: string, runner: readonly string[]): Promise<string> {
  const [dev = [], lock = []] = firstCommands.slice(1).map((line) => [...runner, ...line.split(' ').slice(1)]);
  const store = new Program([...dev, '--demo', '--port', '0', '--store-port', '0'], dir, true);
  let holder: Program | undefined;
  try {
    // A fresh clone installs and builds first.
    await store.says(/Ctrl-C stops/, 0, 600_000);
    const [link = '', url = ''] = [/^Dashboard +(\S+)/m, /^Store +(\S+)/m].map((pattern) => pattern.exec(store.output)?.[1]);
    await checkPage(link);
    holder = new Program(lock.toSpliced(lock.indexOf('--'), 0, '--url', url), dir, true);
    const [file = '', ...words] = runner;
    const locks = (): Promise<string> => run(file, [...words, 'conclave', 'locks', '--url', url], { cwd: dir });
    await eventually('the lock is listed', async () => /^my-first-lock +sleep on /m.test(await locks()), 60_000).catch((cause: unknown) => {
      throw new Error(`${cause}\nOutput of the lock's holder:\n${holder?.output}`, { cause });
    });
    // The lock is listed before its program starts, which needs a further file of the package.
    await run(file, [...words, 'conclave', 'lock', 'second', '--url', url, '--', 'true'], { cwd: dir });
    return store.output;
  } finally {
    await holder?.end();
    await store.end();
  }
}

async function checkPage(link: string): Promise<void> {
  const page = await fetch(link);
  const html = await page.text();
  const source = /<script[^>]* src="([^"]+)"/.exec(html)?.[1]?.replaceAll('&amp;', '&');
  if (!page.ok || source === undefined) throw new Error(`the page has the status ${page.status}, and no script:\n${html}`);
  const script = await fetch(new URL(source, link), { headers: { cookie: page.headers.get('set-cookie')?.split(';')[0] ?? '' } });
  const { length } = await script.text();
  if (!script.ok || !script.headers.get('content-type')?.includes('javascript') || length < 5_000)
    throw new Error(`the script of the page has the status ${script.status}, and ${length} characters`);
}
