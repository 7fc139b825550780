import { readFileSync } from 'node:fs';
import { join } from 'node:path';
import { listFolder } from '@conclave/testkit';

/** Returns the exported functions of the SDK and the recipes, and the methods of their types, from the API reports. */
export function publicCalls(): ReadonlySet<string> {
  const reports = ['sdk', 'recipes'].flatMap((name) => {
    const folder = join('packages', name, 'api');
    return listFolder(folder).map((file) => readFileSync(join(folder, file), 'utf8'));
  });
  return new Set(reports.flatMap(callsIn));
}

function callsIn(report: string): string[] {
  const functions = report.matchAll(/^export function (\w+)/gm).map(([, name]) => `${name}`);
  const types = report.matchAll(/^export (?:abstract )?(?:class|interface) (\w+)([\s\S]*?)^\}/gm);
  const methods = types.flatMap(([, type, body = '']) => {
    // Users know the methods of a namespace as those of the client.
    const owner = type === 'Namespace' ? 'client' : type;
    return body.matchAll(/^ {4}(?:static )?(?!constructor)(\w+)\??[(<]/gm).map(([, name]) => `${owner}.${name}`);
  });
  return [...functions, ...methods];
}

/** Expands `Type.one,two` to `Type.one` and `Type.two`. */
function callsOf(list: string): readonly string[] {
  return list
    .trim()
    .split(/\s+/)
    .flatMap((word) => {
      const owner = word.slice(0, word.indexOf('.') + 1);
      return word
        .slice(owner.length)
        .split(',')
        .map((name) => `${owner}${name}`);
    });
}

/** Calls that send nothing, or only wrap calls that have a row. */
const withoutStore = callsOf(`
  allKeys bytes del fromKey get isConclaveError isRetryable json key list message prefix preload put range text txn withPolicy
  promMetrics spans ofrepHandler ofrepListener registerResolver rollout runCoordinator serveFlags toProvider toServices
  client.feed,namespace,space,txn Client.status PolicyView.namespace,txn MaintenanceClient.at Space.decode,encode
  Attribute.equals,greaterThan,lessThan,notEquals KeyConditions.exists,missing StmTransaction.delete,put
  Txn.else,if,once,then NestedTxn.else,if,then ConclaveError.toJSON KeyValue.keep,toJSON WatchEvent.toJSON
  Feed.close Watch.pause,resume EntryWatch.pause,resume View.by,changes,status,values EntryView.by,changes,invalid,status,values
  Lease.assertHeld,remaining,renewals,toJSON HeldLease.assertHeld Session.status,takeLowestSlackMs Hold.status,toJSON
  InterceptedCall.onAttempt,onEnd,setMetadata Held.assertHeld,remaining,resultOf,toJSON Config.select,status,why
  FlagReader.boolean,details,number,object,string,value Flags.export,list,preview,select,snapshot,status
  Discovery.call,changes,explain,invalid,pick,status Picked.done Registration.status Schedule.status
  Barrier.status QueueConsumer.status RateLimit.status ShardGroup.status,watchMembers
  operations withoutSecrets ConfigOperations.namesOf StagedRun.status
`);

/** Methods that users implement, and Conclave calls. */
const implementedByUsers = callsOf(`
  Codec.decode,encode MessageType.decode,encode Policy.execute ConfigOptions.verify ServiceLayout.prefix,read,write
  Metrics.callEnded,callRepeated,endpointChanged,jobOverdue,jobRan,leadershipChanged,leaseLost,leaseRenewed,lockHeld,lockWaited
  Metrics.observe,settingsRejected,viewResynced,watchesResumed,watchEvents
`);

/** Methods tagged `@hidden`, which serve our own packages. */
const hidden = callsOf(`
  LeaseClient.beforeClose,grantById,isIdle,putIdle,regain,renewById,revokeLater,takeIdle
  Registration.checkNow UserClient.changePasswordHash
`);

/** Opens a real socket, and finds nothing through a simulated transport. */
const unmeasured = ['MemberMaintenance.inspect'];

/** Public calls that need no row. */
export const excusedCalls: readonly string[] = [...withoutStore, ...implementedByUsers, ...hidden, ...unmeasured];
