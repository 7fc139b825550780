import { withoutSecrets } from '@conclave/recipes/operations';
import type { Client } from '@conclave/sdk';
import { KnownOptions } from '@conclave/sdk/internal';
import { Access, type AccessOptions } from './access.ts';
import { assertAuthentication, type ConnectAs } from './login/account.ts';
import { Logins } from './login/logins.ts';
import { type NodeListener, nodeListener } from './node-listener.ts';
import { explain, type Failure, invalidOption, Refusal } from './refusal.ts';
import { bodyOf, routeNameOf, routes } from './routes.ts';
import { signInPage, signInSource } from './sign-in.ts';
import { assertLabel, type StoreLabelOptions } from './store-label.ts';
import { UserContext } from './user-context.ts';

/** Options of {@link dashboard}. */
export interface DashboardOptions<Context = unknown> extends AccessOptions<Context>, StoreLabelOptions {
  /** Prefix of the keys that the applications use, as in `client.namespace`. Default: the whole store. */
  readonly namespace?: string | undefined;
}

/** Handler of the page and its requests. All of them go to one path, which may be any. Created by {@link dashboard}. */
export interface Dashboard<Context = unknown> {
  /** Answers a request, as Hono and other servers with the web's types expect. Passes `context` on to `authorize`. */
  readonly fetch: (request: Request, context?: Context) => Promise<Response>;
  /** Answers a request of Express, Fastify or `node:http`. */
  readonly listener: NodeListener;
  /**
   * Ends the streams to open pages, for which a closing server would wait, and refuses further requests. Aborts the trials of
   * settings that it runs. Leaves the client open. `client.drain()` calls it.
   */
  readonly close: () => void;
}

const dashboardOptions = new KnownOptions<DashboardOptions>('dashboard', {
  authorize: true,
  token: true,
  by: true,
  readOnly: true,
  hosts: true,
  namespace: true,
  name: true,
  color: true,
});

/** Largest body of a login, which anybody may send. */
const loginBytesMax = 16 * 1_024;

const securityHeaders = {
  'content-security-policy':
    "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; img-src data:; base-uri 'none'; form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'",
  'cross-origin-opener-policy': 'same-origin',
  'cross-origin-resource-policy': 'same-origin',
  'referrer-policy': 'same-origin',
  'x-content-type-options': 'nosniff',
};

/**
 * Returns the handler of a dashboard. It follows the store while a page is open and for up to ten minutes after that. From the first
 * request that it admits, it also samples figures for its charts and for `?route=metrics`, which keeps no process alive.
 * It can do no more than its client may.
 *
 * @throws ConclaveError `invalid-argument` without `authorize` or `token`
 * @example
 * ```ts
 * import { dashboard } from '@conclave/dashboard';
 *
 * const token = crypto.randomUUID();
 * const board = dashboard(client, { token, readOnly: true });
 * const response = await board.fetch(new Request(`http://localhost/ops?token=${token}`));
 * console.log(response.status); // 200
 * board.close();
 * ```
 */
export function dashboard<Context = unknown>(client: Client, options: DashboardOptions<Context>): Dashboard<Context> {
  if (typeof client?.cluster !== 'object')
    throw invalidOption('the first argument must be the client returned by connect. For a namespace, use the option namespace');
  dashboardOptions.check(options as DashboardOptions);
  return handlerOf(client, options ?? {}, undefined);
}

/**
 * Returns the handler of `conclave ui --login`, where each person has a client of their own. `client` serves only the metrics, for
 * a scraper with the token.
 *
 * @throws ConclaveError `authentication-not-enabled`, `invalid-argument`, …
 * @hidden
 * @example
 * ```ts
 * import { type ConnectAs, dashboardWithLogin } from '@conclave/dashboard/internal';
 * import { connect, isConclaveError } from '@conclave/sdk';
 *
 * const connectAs: ConnectAs = (credentials) => connect({ endpoints: '127.0.0.1:2379', credentials });
 * try {
 *   (await dashboardWithLogin(client, {}, connectAs)).close();
 * } catch (error) {
 *   if (!isConclaveError(error, 'authentication-not-enabled')) throw error;
 * }
 * ```
 */
export async function dashboardWithLogin(
  client: Client,
  options: Omit<DashboardOptions, 'authorize'>,
  connectAs: ConnectAs,
): Promise<Dashboard> {
  dashboardOptions.check(options);
  await assertAuthentication(connectAs);
  return handlerOf(client, options, new Logins(client.runtime, connectAs, options.namespace));
}

function handlerOf<Context>(client: Client, options: DashboardOptions<Context>, logins: Logins | undefined): Dashboard<Context> {
  const access = new Access(options, logins);
  assertLabel(options);
  const ownUserContext = new UserContext(client, options.namespace);
  const close = (): void => {
    ownUserContext.close();
    logins?.close();
    letDrain?.();
  };
  const letDrain = client.context.addWork('the dashboard', close);

  const answer = async (request: Request, context: Context): Promise<Response> => {
    const name = routeNameOf(request);
    if (logins !== undefined && request.method === 'POST' && (name === 'login' || name === 'logout')) {
      access.admitLogin(request);
      if (name === 'login') return Response.json({ result: await logins.logIn(await bodyOf(request, { bytesMax: loginBytesMax })) });
      logins.of(request).end();
      return Response.json({ result: null });
    }
    const route = routes.get(name);
    const { login, ...session } = await access.admit(request, context, { need: route?.need ?? 'read', isScrape: name === 'metrics' });
    const userContext = login?.account.userContext ?? ownUserContext;
    const { ops, hub, sampler } = userContext;
    if (hub.isClosed) throw new Refusal(503, 'closed', 'the dashboard was closed');
    // Anybody may load the form of the login, which must not make the process read the store.
    if (logins === undefined || login !== undefined || name === 'metrics') sampler.start(() => hub.untilLoaded());
    if (route === undefined) throw new Refusal(404, 'unknown-route', 'the dashboard has no such route: load the page again');
    if (route.method !== (request.method === 'HEAD' ? 'GET' : request.method))
      throw new Refusal(405, 'wrong-method', `this route takes ${route.method}`);
    const response = await route.answer({
      request,
      session,
      ops,
      hub,
      sampler,
      keep: (begin) => userContext.keep(begin),
      ended: login?.ended,
      hasLogin: logins !== undefined,
      tokenInLink: access.tokenInLink(request),
      namespace: options.namespace ?? '',
      label: { name: options.name, color: options.color },
    });
    const cookie = route.need === 'page' && logins === undefined ? access.cookieFor(request) : undefined;
    if (cookie !== undefined) response.headers.set('set-cookie', cookie);
    return response;
  };

  const fetch = async (request: Request, context?: Context): Promise<Response> => {
    if (typeof request?.headers?.get !== 'function')
      throw invalidOption('fetch takes a Request, such as c.req.raw in Hono. For Express and Fastify, use listener');
    let isSignIn = false;
    const response = await answer(request, context as Context).catch((error: unknown) => {
      const refusal = explain(error, client.runtime);
      const lacksToken = refusal.status === 401 && options.token !== undefined && request.method === 'GET';
      if (lacksToken && routeNameOf(request) === 'metrics')
        return responseOf(
          request,
          new Refusal(401, refusal.code, 'the metrics need the token in the header "Authorization: Bearer <token>"'),
        );
      isSignIn = lacksToken && logins === undefined;
      return isSignIn ? signInPage(refusal.message) : responseOf(request, refusal);
    });
    for (const [name, value] of Object.entries(securityHeaders))
      response.headers.set(name, isSignIn ? value.replace("script-src 'self'", `script-src ${signInSource}`) : value);
    // `no-transform` keeps compressing middleware from holding back the stream.
    if (!response.headers.has('cache-control')) response.headers.set('cache-control', 'no-store, no-transform');
    return response;
  };
  return { fetch, listener: nodeListener((request, context) => fetch(request, context as Context)), close };
}

function responseOf({ method }: Request, { status, code, message }: Refusal): Response {
  if (method === 'POST') return Response.json({ error: withoutSecrets<Failure>({ code, message }) }, { status });
  return new Response(`Conclave: ${message}.\n`, { status, headers: { 'content-type': 'text/plain; charset=utf-8' } });
}
