// Lists the exports that the comparison takes from a release. main.ts bundles this file with the packages of each.
export { config, lead, lock, register, schedule } from '@conclave/recipes';
export { connect, prefix, preload } from '@conclave/sdk';
export { startServer } from '@conclave/server';
// These two depend on the formats of their server. Clock, disk and the clients' network are today's for all releases.
export { SimulatedBackend, SimulatedPeers } from '@conclave/testing/simulation';
