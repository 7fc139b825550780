/** Dashboard for the recipes, the keys and the cluster: a page, and the handler that serves it. */

export type { AccessOptions, DashboardUser } from './access.ts';
export { type Dashboard, type DashboardOptions, dashboard } from './dashboard.ts';
export type { NodeListener } from './node-listener.ts';
export type { StoreColor, StoreLabelOptions } from './store-label.ts';
