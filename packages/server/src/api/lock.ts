import { DeleteRangeRequest, Lock, type LockResponse, type UnlockResponse } from '@conclave/protocol';
import { checkDeleteRange } from '../apply/check.ts';
import { refusal } from '../refusal.ts';
import { Contention, deniedAsUnknown, throwAsUnknown } from './contention.ts';
import type { ServedMember } from './member.ts';
import { propose } from './propose.ts';
import type { Caller, RouteBinder, ServiceRoutes } from './route.ts';

/** `v3lockpb.Lock`. */
export function lockRoutes(member: ServedMember, bind: RouteBinder): ServiceRoutes<typeof Lock> {
  const { lock, unlock } = Lock.methods;
  return {
    lock: bind.unary(
      lock,
      ({ name, lease }, caller, call) => serveLock(new Contention(member, name, { caller, call }), lease).catch(throwAsUnknown),
      deniedAsUnknown,
    ),
    unlock: bind.unary(unlock, ({ key }, caller) => serveUnlock(member, key, caller).catch(throwAsUnknown), deniedAsUnknown),
  };
}

/** Waits for the lock. As in etcd, a caller whose lease ends meanwhile learns of it only when its turn comes. */
async function serveLock(queue: Contention, lease: bigint): Promise<LockResponse> {
  const { contender, isFirst, header } = await queue.join(lease, new Uint8Array(0));
  const { key } = contender;
  if (isFirst) return { header, key };
  const own = await queue.waitForTurn(contender);
  if (!own.isQueued) throw refusal('session-expired');
  return { header: own.header, key };
}

async function serveUnlock(member: ServedMember, key: Uint8Array, caller: Caller): Promise<UnlockResponse> {
  const request = DeleteRangeRequest.create({ key });
  checkDeleteRange(request);
  const { header } = await propose(member, 'deleteRange', DeleteRangeRequest.encode(request), caller);
  return { header };
}
