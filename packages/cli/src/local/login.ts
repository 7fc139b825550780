import type { ConnectAs } from '@conclave/dashboard/internal';
import { connect, type Logger } from '@conclave/sdk';
import { connectionOf } from '../connection.ts';
import type { Context } from '../context.ts';
import { openSecrets } from '../secret-file.ts';

/** Connects people to the store of the command. They get its addresses and its trust, but neither its login nor its certificate. */
export async function connectorOf(cli: Context, own: Logger): Promise<ConnectAs> {
  const connection = connectionOf(cli.options, cli.terminal.host.env);
  const { where } = connection;
  const { credentials: _, namespace: __, tls, ...shared } = connection.options;
  const options = { ...shared, ...(tls && { tls: { ca: tls.ca, pin: tls.pin, servername: tls.servername } }) };
  // With a user, the secret file gives only the CAs.
  const trust = (await openSecrets({ ...connection, options, user: '' })).options.tls;
  const log: Logger = {
    debug() {},
    info() {},
    // A wrong password is answered on the page. The warning would ask the operator to correct the login of the command.
    warn: (fields, message) => Object(fields).code === 'CONCLAVE_CREDENTIALS_REFUSED' || own.warn(fields, message),
    error: (fields, message) => own.error(fields, message),
  };
  return (credentials) => {
    const all = { identity: { application: 'conclave' }, signal: cli.signal, log, ...options, ...(trust && { tls: trust }), credentials };
    return where === undefined ? connect(all) : connect(where, all);
  };
}
