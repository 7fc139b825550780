import assert from 'node:assert/strict';
import { type Init, type MethodDescriptor, type Permission, Permission_Type, type WireErrorKey, wireErrors } from '@conclave/protocol';
import type { RawCallOptions } from '@conclave/testkit';
import type { Case } from './case.ts';
import { bytes, type Context, methods, status } from './context.ts';

const permission =
  (permType: Permission['permType']) =>
  (key: string, rangeEnd = ''): Permission => ({ permType, ...span(key, rangeEnd) });

export const may = {
  read: permission(Permission_Type.READ),
  write: permission(Permission_Type.WRITE),
  use: permission(Permission_Type.READWRITE),
};

export function span(key: string, rangeEnd = ''): { key: Uint8Array; rangeEnd: Uint8Array } {
  return { key: bytes(key), rangeEnd: bytes(rangeEnd) };
}

/** Sends calls with the credentials of one caller. */
export class Login {
  readonly options: RawCallOptions;
  readonly token: string | undefined;
  readonly #t: Context;

  constructor(t: Context, token?: string) {
    this.#t = t;
    this.token = token;
    this.options = token === undefined ? {} : { metadata: { token } };
  }

  static async of(t: Context, name: string, password = name): Promise<Login> {
    return new Login(t, (await t.ok(methods.authenticate, { name, password })).token);
  }

  ok<I, O>(method: MethodDescriptor<I, O, false, false>, request: Init<I>): Promise<O> {
    return this.#t.ok(method, request, this.options);
  }

  /** Sends a request of any kind of call, which must end with this error and without a response. */
  async fails<I, O>(method: MethodDescriptor<I, O>, request: Init<I>, key: WireErrorKey = 'permission-denied'): Promise<void> {
    assert.equal(`${method.path} ${await this.end(method, request)}`, `${method.path} ${status(wireErrors[key])}`);
  }

  /** Returns the status of a call that must end without a response. */
  async end<I, O>(method: MethodDescriptor<I, O>, request: Init<I>): Promise<string> {
    if (!method.serverStreaming) {
      const { end, response } = await this.#t.client.unaryBytes(method.path, method.input.encode(request), this.options);
      assert.equal(response, undefined, `${method.path} was answered`);
      return status(end);
    }
    using stream = this.#t.client.stream(method, this.options);
    stream.send(request);
    if (!method.clientStreaming) stream.halfClose();
    await assert.rejects(stream.next(), /the stream ended/, `${method.path} was answered`);
    return status(await stream.ended);
  }

  /** Adds a user whose password and role have the user's name, and logs in as that user. */
  async addUser(name: string, ...permissions: readonly Permission[]): Promise<Login> {
    await this.ok(methods.userAdd, { name, password: name });
    await this.ok(methods.roleAdd, { name });
    await this.ok(methods.userGrantRole, { user: name, role: name });
    for (const perm of permissions) await this.ok(methods.roleGrantPermission, { name, perm });
    return Login.of(this.#t, name);
  }
}

/** Returns a case that runs with authentication enabled, and leaves the server without users and roles. */
export function asRoot(one: Omit<Case, 'run'> & { run(t: Context, root: Login): Promise<void> }): Case {
  return {
    ...one,
    settings: { bcryptCost: 4, ...one.settings },
    async run(t) {
      await t.ok(methods.userAdd, { name: 'root', password: 'root' });
      await t.ok(methods.userGrantRole, { user: 'root', role: 'root' });
      await t.ok(methods.authEnable, {});
      await one.run(t, await Login.of(t, 'root'));
      await (await Login.of(t, 'root')).ok(methods.authDisable, {});
      for (const name of (await t.ok(methods.userList, {})).users) await t.ok(methods.userDelete, { name });
      for (const role of (await t.ok(methods.roleList, {})).roles) await t.ok(methods.roleDelete, { role });
    },
  };
}
