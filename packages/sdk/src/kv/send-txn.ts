import { type Init, KV, type TxnRequest, type TxnResponse } from '@conclave/protocol';
import { type CopyOptions, procedure } from '../call/procedure.ts';
import type { Engine } from '../connection/engine.ts';
import { settledLater } from '../errors/settled-later.ts';
import { headerOf } from './result.ts';

/** Sends a transaction and returns the response of the server. Only transactions of the kind `reads` are retried. */
export function sendTxn(engine: Engine, request: Init<TxnRequest>, kind: 'reads' | 'writes', options: CopyOptions): Promise<TxnResponse> {
  return settledLater((resolve, reject) => {
    engine.start(kind === 'reads' ? reading : writing, request, undefined, options, resolve, reject);
  });
}

const writing = procedure(KV.methods.txn, {
  isRepeatable: false,
  header: headerOf,
  result: (response) => response,
});

const reading = { ...writing, isRepeatable: true };
