import { hash } from 'node:crypto';

/**
 * Script that signs in with the token in the link: it sends the token in a header, which earns the cookie, and reloads the page. A suffix
 * such as `#/locks` may name a screen or be part of the token, so it tries both. It also runs on `hashchange`, because a link that is
 * pasted into this tab changes only the fragment.
 */
const script = `(onhashchange = async () => {
  const given = /[?&#]token=(.+)/.exec(location.href)?.[1];
  if (!given) return;
  const page = location.origin + location.pathname;
  for (const place of new Set([/#[/][^#]*$/.exec(given)?.[0] ?? '', ''])) {
    const text = given.slice(0, given.length - place.length);
    const tokens = [text];
    try { tokens.push(decodeURIComponent(text)); } catch {}
    tokens.push(text.replace(/%(22|27|3C|3E|60)/g, decodeURIComponent));
    for (const token of new Set(tokens)) {
      if (!(await fetch(page, { headers: { 'x-conclave-token': token } }).catch(() => ({}))).ok) continue;
      localStorage.setItem('conclave-token:' + location.pathname, token);
      history.replaceState(null, '', page + place);
      return location.reload();
    }
  }
})();`;

/** Source for the content security policy that allows this script alone. */
export const signInSource: string = `'sha256-${hash('sha256', script, 'base64')}'`;

/** Returns the refusal of the page. A browser does not send `#token=`, so that no log has it, and only a script can read it. */
export function signInPage(message: string): Response {
  const html = `<!doctype html>\n<meta charset="utf-8">\n<title>Conclave</title>\n<script>${script}</script>\nConclave: ${message}.\n`;
  return new Response(html, { status: 401, headers: { 'content-type': 'text/html; charset=utf-8' } });
}
