import { operations, withoutSecrets } from '@conclave/recipes/operations';
import { type Client, KnownOptions } from '@conclave/sdk';
import { Access, type AccessOptions, invalidOption } from './access.ts';
import { Hub } from './hub.ts';
import { LastFindings } from './last-findings.ts';
import { type NodeListener, nodeListener } from './node-listener.ts';
import { Observations } from './observations.ts';
import { type Failure, Refusal, refusalOf } from './refusal.ts';
import { routeNameOf, routes } from './routes.ts';
import { Sampler } from './sampling/sampler.ts';
import { signInPage, signInSource } from './sign-in.ts';
import { assertLabel, type StoreLabelOptions } from './store-label.ts';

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
  const objection = dashboardOptions.objection(options ?? {});
  if (objection !== undefined) throw invalidOption(objection);
  const access = new Access(options ?? {});
  assertLabel(options);
  const namespace = options.namespace ? client.namespace(options.namespace) : client;
  const ops = operations(namespace, { client });
  const { runtime } = client;

  const explain = (error: unknown): Refusal => {
    const refusal = refusalOf(error);
    if (refusal !== undefined) return refusal;
    runtime.log.warn(
      { code: 'CONCLAVE_DASHBOARD_FAILED', err: error },
      `the dashboard could not answer a request: ${Object(error).message}`,
    );
    return new Refusal(500, 'internal', 'the dashboard could not answer: the log of its process has the cause');
  };
  const sampler = new Sampler({ namespace, ops }, explain);
  const lastFindings = new LastFindings();
  sampler.listen(() => sampler.diagnosis && lastFindings.note(sampler.diagnosis.value, sampler.diagnosis.at));
  const hub = new Hub({ client, ops, observations: new Observations(runtime), lastFindings, sampler }, explain);
  const life = new AbortController();
  const close = (): void => {
    life.abort();
    sampler.close();
    hub.close();
    letDrain?.();
  };
  const letDrain = client.context?.addWork?.('the dashboard', close);

  const answer = async (request: Request, context: Context): Promise<Response> => {
    const route = routes.get(routeNameOf(request));
    const session = await access.admit(request, context, route?.need ?? 'read');
    if (hub.isClosed) throw new Refusal(503, 'closed', 'the dashboard was closed');
    sampler.start(() => hub.untilLoaded());
    if (route === undefined) throw new Refusal(404, 'unknown-route', 'the dashboard has no such route: load the page again');
    if (route.method !== (request.method === 'HEAD' ? 'GET' : request.method))
      throw new Refusal(405, 'wrong-method', `this route takes ${route.method}`);
    const response = await route.answer({
      request,
      session,
      ops,
      hub,
      sampler,
      closed: life.signal,
      tokenInLink: access.tokenInLink(request),
      namespace: options.namespace ?? '',
      label: { name: options.name, color: options.color },
    });
    const cookie = route.need === 'page' ? access.cookieFor(request) : undefined;
    if (cookie !== undefined) response.headers.set('set-cookie', cookie);
    return response;
  };

  const fetch = async (request: Request, context?: Context): Promise<Response> => {
    if (typeof request?.headers?.get !== 'function')
      throw invalidOption('fetch takes a Request, such as c.req.raw in Hono. For Express and Fastify, use listener');
    let isSignIn = false;
    const response = await answer(request, context as Context).catch((error: unknown) => {
      const refusal = explain(error);
      const lacksToken = refusal.status === 401 && options.token !== undefined && request.method === 'GET';
      if (lacksToken && routeNameOf(request) === 'metrics')
        return responseOf(
          request,
          new Refusal(401, refusal.code, 'the metrics need the token in the header "Authorization: Bearer <token>"'),
        );
      isSignIn = lacksToken;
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
