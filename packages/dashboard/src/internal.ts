/** Parts for the command `conclave`. They may change in any release. */

export { dashboardWithLogin } from './dashboard.ts';
export type { ConnectAs } from './login/account.ts';
export { startWebhook, type WebhookOptions } from './webhook/webhook.ts';
