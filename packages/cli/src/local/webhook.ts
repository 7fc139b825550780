import { startWebhook } from '@conclave/dashboard/internal';
import { type Client, isConclaveError } from '@conclave/sdk';
import type { Context } from '../context.ts';
import { Failure } from '../failure.ts';
import { shellWord } from '../output/text.ts';

/** Starts the webhook whose URL is in a file. Returns a function that stops it. */
export async function postToWebhook(
  client: Client,
  { file, name }: { file: string; name: string },
  cli: Context,
): Promise<() => Promise<void>> {
  // An error would print the secret as the name of a file.
  if (/^https?:\/\//i.test(file))
    throw new Failure('usage', '--webhook-file takes a file, because the URL is a secret: save the URL in one');
  const lines = (await cli.readText(file)).split('\n').filter((line) => !/^\s*(#|$)/.test(line));
  const url = lines
    .join('\n')
    .trim()
    .replace(/^(["'])(.*)\1$/, '$2');
  return await startWebhook(client, { url, name, namespace: cli.namespace }).catch((error: unknown) => {
    if (isConclaveError(error, 'invalid-argument')) throw new Failure('usage', `${file}: ${error.message}`);
    if (!isConclaveError(error, 'permission-denied')) throw error;
    const command = `conclave access add webhook --operator${cli.namespace === undefined ? '' : ` --namespace ${shellWord(cli.namespace)}`}`;
    // The command goes in the message, because hints get this run's login appended, which may not be allowed to add users.
    throw new Failure(
      'denied',
      `the webhook stores its position, so it needs the login of an operator: run "${command}" with --secret-file or as the user root`,
      'Start the dashboard with the URL that this prints. Without --login, everyone with its token can then make changes.',
    );
  });
}
