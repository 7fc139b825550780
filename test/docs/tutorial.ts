// Follows docs/guides/tutorial.md as printed, on free ports: saves its files, types its commands, and looks at the dashboard.
import { mkdirSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { eventually, freePort, parseBlocks } from '@conclave/testkit';
import { expect, onTestFinished } from 'vitest';
import { firstCommands } from '../release/package/first-minutes.ts';
import { Program, run } from '../release/package/program.ts';

/** The dashboard in a browser. */
interface DashboardTab {
  open(screen: string): Promise<void>;
  follow(link: string): Promise<void>;
  /** Waits until the screen shows this text. */
  see(text: RegExp): Promise<void>;
}

/** Tools of the reader. */
export interface Reader {
  /** Lines that run in each terminal before its command. */
  readonly profile?: string;
  /** Without it, the steps in the dashboard are left out. */
  openDashboard?(link: string): Promise<DashboardTab>;
}

const storePort = await freePort();
const dashboardPort = await freePort();
const shopPort = await freePort();
const ports: Record<string, number> = { 2379: storePort, 2390: dashboardPort, 3000: shopPort };
const tutorial = readFileSync('docs/guides/tutorial.md', 'utf8')
  // Replaces all ports in one pass, because a free port can begin with the digits of a printed one.
  .replaceAll(/(?<=:|listen\()(2379|2390|3000)\b/g, (printed) => String(ports[printed]))
  .replace(/^npx conclave dev$/m, `$& --store-port ${storePort} --port ${dashboardPort}`);
/** Blocks that have not been followed yet. */
const blocks = parseBlocks(tutorial).map(({ intro, language, code }) => ({
  file: /`(\S+)`:\n\n$/.exec(intro)?.[1] ?? '',
  language,
  text: code.trimEnd(),
}));

// Inside the repository, whose packages stand in for the installed ones.
mkdirSync('.cache', { recursive: true });
const dir = mkdtempSync(join('.cache', 'tutorial-'));
const terminals: Program[] = [];
let profile = '';

function next(language: string): (typeof blocks)[number] {
  expect(blocks[0]?.language).toBe(language);
  return blocks.shift()!;
}

function saveFile(): void {
  const { file, text } = next('js');
  writeFileSync(join(dir, file), text);
}

/** Takes a command and its output. The output may have further lines, and `…` matches anything. */
function nextCommand(): { readonly command: string; readonly output: RegExp } {
  const command = next('sh').text;
  const lines = next('text').text.replaceAll(/[.*+?^${}()|[\]\\]/g, '\\$&');
  return { command, output: new RegExp(`^${lines.replaceAll('…', '.*').replaceAll('\n', '$[^]*^')}$`, 'm') };
}

function type(command: string): Program {
  // `conclave dev` refuses an address. npx must not ask a registry.
  const variables = `npm_config_yes=false ${command.includes('conclave dev') ? '' : `CONCLAVE_URL=127.0.0.1:${storePort}`}`;
  const terminal = new Program(['sh', '-ec', `${profile}\nexport ${variables}\n${command}`], dir, true);
  terminals.push(terminal);
  return terminal;
}

async function start({ command, output } = nextCommand()): Promise<Program> {
  const terminal = type(`exec ${command}`);
  await terminal.says(output);
  return terminal;
}

async function complete(exitCode = 0): Promise<void> {
  const { command, output } = nextCommand();
  const terminal = type(command);
  expect(await terminal.exited, terminal.output).toBe(exitCode);
  expect(terminal.output).toMatch(output);
}

async function pressCtrlC(terminal: Program): Promise<void> {
  await terminal.end();
  expect(await terminal.exited, terminal.output).toBe(0);
}

const runsIn = (terminal: Program): readonly string[] => terminal.output.match(/^stocktaking at .*/gm) ?? [];

/** Takes all steps of the tutorial. A process can call it once. */
export async function followTutorial(reader: Reader): Promise<void> {
  profile = reader.profile ?? '';
  onTestFinished(async () => {
    for (const terminal of terminals.reverse()) await terminal.end();
    rmSync(dir, { recursive: true, force: true });
  });
  // `npm run package` runs the README's install.
  expect(next('sh').text).toBe(`npm init -y\n${firstCommands[0]} express zod`);
  const store = await start();
  const tab = await reader.openDashboard?.(/^Dashboard +(\S+)/m.exec(store.output)?.[1] ?? '');
  const open = async (screen: string): Promise<void> => {
    expect(tutorial).toContain(`**${screen}**`);
    await tab?.open(screen);
  };
  const see = async (text: RegExp): Promise<void> => await tab?.see(text);

  saveFile();
  const stockCommand = nextCommand();
  const [one, other] = await Promise.all([start(stockCommand), start(stockCommand)]);
  await open('Jobs');
  await see(/stocktaking/);
  await open('Services');
  await see(/stock\s+2 of 2/);

  saveFile();
  const shop = await start();
  await open('Locks');
  await see(/No locks are held/);
  await Promise.all([complete(), see(/shelves\/mugs/)]);

  await complete();
  await complete();
  await complete(2);
  await open('Settings');
  await tab?.follow('shop');
  await see(/price\s+20\s+service/i);

  await complete();
  const { command, output } = nextCommand();
  await expect.poll(() => run('sh', ['-c', `${profile}\n${command}`]), { timeout: 60_000 }).toMatch(output);
  await open('Flags');
  await see(/half-price/);
  await open('Changes');
  await see(/half-price.*\sprice/s);

  await pressCtrlC(one);
  const runsBefore = runsIn(other).length;
  await complete();
  await eventually('the other instance runs the job', () => runsIn(other).length > runsBefore, 60_000);

  saveFile();
  const mailerCommand = nextCommand();
  const interrupted = await start(mailerCommand);
  await pressCtrlC(interrupted);
  const terminated = await start(mailerCommand);
  terminated.terminate();
  expect(await terminated.exited, terminated.output).toBe(0);
  for (const { output } of [interrupted, terminated]) expect(output).toBe('mailer leads\nmailer has stopped\n');
  await Promise.all([other, shop].map(pressCtrlC));

  const runs = [one, other].flatMap(runsIn);
  expect(runs).toEqual([...new Set(runs)]);
  expect([one, other, shop].map(({ output }) => output.replaceAll(/^stocktaking at .*\n/gm, ''))).toEqual([
    'stock is up\n',
    'stock is up\n',
    'shop is up\n',
  ]);
  expect(blocks).toEqual([]);
}
