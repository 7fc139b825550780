/**
 * Cases in which our server differs from etcd, with the reason. They must fail on our targets. The suite fails if a listed case
 * passes, because its entry is outdated.
 */
export const differences: ReadonlyMap<string, string> = new Map([
  ['alarm: one of an unknown type is listed', 'Members of an earlier release ignore it, and all members must have the same alarms.'],
  ['downgrade: only the minor version before is a valid target', 'We refuse every target: our previous release opens the data as it is.'],
  ['downgrade: shows in the status and in /version until it is cancelled', 'We begin no downgrade.'],
  ['login: a user added with only a hash has the empty password', 'Anyone could log in as that user. We use the hash.'],
  ['jwt: still serves for administration after the password has changed', 'A stolen token of root could add another root.'],
  ['permissions: a watch goes on after its permission is revoked', 'Revoking would have no effect while the stream stays open.'],
  [
    'call: a known field with the wrong wire type is skipped',
    'The log contains requests as they were received. Members of an earlier release would fail to decode such a request.',
  ],
]);
