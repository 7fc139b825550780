import assert from 'node:assert/strict';
import { join } from 'node:path';
import { freePort, ScratchDir, within } from '@conclave/testkit';
import { AnswerKey } from './answer-key.ts';
import { Caller } from './caller.ts';
import { chapters, coldText, writeChapter } from './content.ts';
import { flippedText, type Image } from './faults.ts';
import { FolderCopy } from './folder-copy.ts';
import { reads, writes } from './questions.ts';
import type { Address, Subject } from './subjects.ts';
import { imageOf, runTrial, type Setup } from './trial.ts';
import { worstOf } from './verdict.ts';

/** Writes the data of the trials, learns the right answers, and checks that damage under a running member is noticed at all. */
export async function setUp(subject: Subject, patienceMs: number): Promise<Setup> {
  const address = await newAddress('damaged');
  const data = await writeData(subject, address);
  const setup = { subject, patienceMs, address, receiver: await newAddress('receiver'), key: new AnswerKey(), ...data };
  const steps = ['start', ...Object.keys(writes)].flatMap((step) => [step, ...Object.keys(reads)]);
  const undamaged = await runTrial(setup, { origin: 'stopped', steps: [...steps, 'snapshot'] });
  assert.deepEqual(undamaged.findings, [], 'an undamaged member must answer everything');
  setup.key.isLearning = false;
  const damaged = await runTrial(setup, { origin: 'stopped', steps: ['start', 'damage', 'list'], fault: flippedText(coldText) });
  assert.notEqual(worstOf(damaged.findings).verdict, 'right', 'invalid: a cache hides the disk');
  return setup;
}

async function writeData(subject: Subject, address: Address): Promise<Pick<Setup, 'origins' | 'images'>> {
  using dir = new ScratchDir('damage');
  const dataDir = join(dir.path, 'data');
  const images: Image[] = [];
  let killed: FolderCopy | undefined;
  for (let chapter = 0; chapter < chapters; chapter++) {
    const isLast = chapter === chapters - 1;
    const member = subject.start({ ...address, dataDir, commitsLate: true });
    await within('the member starts', Promise.race([member.ready, member.failed]));
    assert.deepEqual(member.failures, []);
    const caller = Caller.connect(address.clientUrl);
    await writeChapter(caller, chapter).finally(() => caller.close());
    images.push(await imageOf(subject, dataDir));
    if (isLast) killed = new FolderCopy(dataDir);
    await within('the member stops', member.stop());
    if (!isLast) images.push(await imageOf(subject, dataDir));
  }
  return { images, origins: { stopped: new FolderCopy(dataDir), killed: killed! } };
}

async function newAddress(name: string): Promise<Address> {
  return { name, clientUrl: `http://127.0.0.1:${await freePort()}`, peerUrl: `http://127.0.0.1:${await freePort()}` };
}
