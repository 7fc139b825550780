// Retries and a circuit breaker with cockatiel. The client itself retries only until the deadline
// of a call, so a policy decides what happens after that.
// npm run example -- retries [URL]
import { isConclaveError, isRetryable, type Middleware, withPolicy } from '@conclave/sdk';
import {
  ConsecutiveBreaker,
  circuitBreaker,
  ExponentialBackoff,
  handleWhen,
  retry,
  wrap,
} from 'cockatiel';
import { connectTo, openStore } from './store.ts';

// Stands for an outage: the next writes fail with the code `refused`, before they are sent.
let failuresLeft = 0;
const outage: Middleware = ({ method }, next) => {
  if (method === 'Put' && failuresLeft-- > 0) throw new Error('the store is away');
  next();
};

await using store = await openStore();
await using client = await connectTo(store, { middleware: [outage] });

// `isRetryable` knows the codes of real outages, such as `unavailable`, and takes further ones.
const transient = handleWhen((error) => isRetryable(error, 'refused'));

const backoff = new ExponentialBackoff({ maxDelay: 500 });
const retries = retry(transient, { maxAttempts: 5, backoff });
retries.onRetry(({ attempt }) => console.log(`  attempt ${attempt} has failed`));
const breaker = new ConsecutiveBreaker(3);
const circuit = circuitBreaker(transient, { breaker, halfOpenAfter: 60_000 });

// Whatever the policy handles, a write that may have been applied is never sent again.
const shop = withPolicy(client, wrap(retries, circuit));

async function pay(title: string, failures: number, lease?: bigint): Promise<void> {
  console.log(title);
  failuresLeft = failures;
  try {
    await shop.put('orders/42', 'paid', { lease });
    console.log('  written');
  } catch (error) {
    if (!isConclaveError(error)) throw error;
    console.log(`  ${error.code}, ${error.outcome}`);
  }
}

await pay('a short outage', 2);
await pay('a mistake of the caller', 0, 1234n); // no lease has this id
await pay('a long outage, which opens the circuit', Number.POSITIVE_INFINITY);
console.log(`writes that were applied: ${(await client.get('orders/42'))?.version}`);
