import { type ChildProcessByStdio, spawn } from 'node:child_process';
import { once } from 'node:events';
import { createInterface } from 'node:readline';
import type { Readable, Writable } from 'node:stream';
import { setTimeout as sleep } from 'node:timers/promises';

/** Limit against hanging, for one script or one condition. */
const patienceMs = 60 * 60_000;

class ScriptError extends Error {}

/** A machine in QEMU, under software emulation and without a network card. It runs one script at a time, through agent.sh. */
export class Guest implements AsyncDisposable {
  readonly #qemu: ChildProcessByStdio<Writable, Readable, null>;
  readonly #lines: AsyncIterator<string>;
  readonly #ended: Promise<unknown>;

  /** @param system - folder with the kernel */
  constructor(system: string, disk: string) {
    const options = [
      ['-nodefaults', '-display', 'none', '-nic', 'none'],
      // One plain processor, and a kernel without hardening, leave less to emulate.
      ['-accel', 'tcg', '-cpu', 'Nehalem', '-m', '4G'],
      // While the guest works, its clock counts instructions. So the default timeouts hold, however slow the host is.
      ['-icount', 'shift=0'],
      ['-kernel', `${system}/vmlinuz`, '-initrd', `${system}/initrd.img`],
      ['-append', 'root=/dev/vda rw console=ttyS0 quiet mitigations=off norandmaps init_on_alloc=0 systemd.journald.forward_to_console=1'],
      ['-drive', `file=${disk},format=raw,if=virtio,cache=unsafe`, '-serial', `file:${disk}.log`, '-device', 'virtio-rng'],
      ['-device', 'virtio-serial', '-chardev', 'stdio,id=agent', '-device', 'virtserialport,chardev=agent,name=agent'],
    ];
    this.#qemu = spawn('qemu-system-x86_64', options.flat(), { stdio: ['pipe', 'pipe', 'inherit'] });
    this.#ended = once(this.#qemu, 'exit');
    this.#lines = createInterface(this.#qemu.stdout)[Symbol.asyncIterator]();
  }

  async untilBooted(): Promise<void> {
    while ((await this.#nextLine()) !== 'booted');
  }

  /** Runs a script as root, and returns its output. Rejects if a command fails. */
  async run(script: string): Promise<string> {
    this.#send(script);
    const [code, ...texts] = (await this.#nextLine()).split(' ');
    const [output = '', errors] = texts.map((text) => Buffer.from(text, 'base64').toString().trim());
    if (code !== '0') throw new ScriptError(`exit code ${code} in the guest:\n${script}\n${output}\n${errors}`);
    return output;
  }

  /** Repeats a script until it succeeds. */
  async until(script: string): Promise<string> {
    const deadline = performance.now() + patienceMs;
    for (;;) {
      try {
        return await this.run(script);
      } catch (error) {
        if (!(error instanceof ScriptError) || performance.now() > deadline) throw error;
      }
      await this.run('sleep 2');
    }
  }

  async reboot(): Promise<void> {
    this.#send('systemctl reboot');
    await this.untilBooted();
  }

  async [Symbol.asyncDispose](): Promise<void> {
    this.#qemu.kill('SIGKILL');
    await this.#ended;
  }

  #send(script: string): void {
    this.#qemu.stdin.write(`${Buffer.from(script).toString('base64')}\n`);
  }

  async #nextLine(): Promise<string> {
    const line = await Promise.race([this.#lines.next(), sleep(patienceMs, undefined, { ref: false })]);
    if (line === undefined || line.done === true) throw new Error('the guest has ended, or does not answer');
    return line.value;
  }
}
