import { Auth } from '@conclave/protocol';
import { allKeys, connect } from '@conclave/sdk';
import type { ServeMachine } from '@conclave/testkit';
import { rowOf } from './stored-content.ts';

/** The keys, users and roles of a store, as text that can be compared and saved. */
interface ServedContent {
  readonly keys: readonly string[];
  readonly users: readonly string[];
  readonly roles: readonly string[];
}

/** Everything that an operator keeps beside the files of `conclave serve`, and the content of these files. */
export interface FrozenServe {
  readonly secret: string;
  /** URL of the service `cart`, which names `address`. */
  readonly url: string;
  readonly address: string;
  readonly memberId: string;
  /** Private key of the encrypted backup. */
  readonly identity?: string;
  readonly content: ServedContent;
}

export async function servedContent(machine: ServeMachine): Promise<ServedContent> {
  await using client = await connect({ endpoints: machine.address, ...machine.root });
  const users: string[] = [];
  for (const name of await client.users.list()) {
    const { response } = await machine.call(Auth.methods.userGet, { name });
    users.push(`${name}: ${response!.roles.join(' ')}`);
  }
  const roles: string[] = [];
  for (const role of await client.roles.list()) {
    const { response } = await machine.call(Auth.methods.roleGet, { role });
    for (const { permType, key, rangeEnd } of response!.perm)
      roles.push(`${role}: ${permType} from ${Buffer.from(key)} to ${Buffer.from(rangeEnd)}`);
  }
  return { keys: (await client.list(allKeys())).kvs.map(rowOf), users, roles };
}
