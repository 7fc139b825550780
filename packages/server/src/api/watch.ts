import {
  StatusCode,
  Watch,
  type WatchCancelRequest,
  type WatchCreateRequest,
  type WatchRequest,
  WatchResponse,
  wireErrors,
} from '@conclave/protocol';
import { StatusError } from '@conclave/wire';
import { noWatch, type WatchStream } from '../mvcc/watch/watch-stream.ts';
import { overLimit } from '../refusal.ts';
import type { Admission } from './admission.ts';
import { headerAt, headerNow } from './header.ts';
import type { KeepAlives } from './keep-alive.ts';
import type { ServedMember } from './member.ts';
import type { Caller, RouteBinder, ServedStream, ServiceRoutes } from './route.ts';

/**
 * Maximum of replies that the client has not read. Until then requests are served although the client does not read, so that it
 * can cancel a watch that floods it.
 */
const maxUnreadReplies = 1000;

/** The parts that all streams share, and that decide when their requests are answered. */
interface Pacing {
  readonly admission: Admission;
  readonly keepAlives: KeepAlives;
}

/** `etcdserverpb.Watch`. */
export function watchRoutes(member: ServedMember, bind: RouteBinder, pacing: Pacing): ServiceRoutes<typeof Watch> {
  return { watch: bind.duplex(Watch.methods.watch, (stream) => new WatchCall(member, stream, pacing)) };
}

/** A stream of watches. As in etcd, it stays open and sends events after the client has half-closed it. */
class WatchCall {
  readonly #member: ServedMember;
  readonly #watches: WatchStream;
  /** Caller of the last request that created a watch. */
  #caller: Caller | undefined;
  readonly #stream: ServedStream<WatchRequest, WatchResponse>;
  readonly #admission: Admission;
  readonly #keepAlives: KeepAlives;
  /** Number of requests that wait for their admission. The stream is not read meanwhile. */
  #waiting = 0;

  constructor(member: ServedMember, stream: ServedStream<WatchRequest, WatchResponse>, { admission, keepAlives }: Pacing) {
    this.#member = member;
    this.#stream = stream;
    this.#admission = admission;
    this.#keepAlives = keepAlives;
    this.#watches = member.watches.open((response) => stream.write(response));
    stream.onClosed(() => this.#watches.close());
    stream.onClosed(member.applier.auth.listen({ changed: () => this.#recheck() }));
    stream.onDrain(() => {
      this.#watches.drained();
      if (this.#waiting === 0) stream.resume();
    });
    stream.onMessage((request, caller) =>
      this.#inTurn(request.createRequest !== undefined, () => {
        if (request.createRequest !== undefined) this.#caller = caller;
        this.#serve(request);
      }),
    );
    stream.onDenied((error) => this.#inTurn(false, () => this.#refuse(reasonOf(error))));
  }

  /** Serves a request after those before it, and a creation only once it is admitted. */
  #inTurn(isCreation: boolean, serve: () => void): void {
    const stream = this.#stream;
    if (this.#waiting === 0 && (!isCreation || this.#admission.tryBegin())) {
      serve();
      if (this.#watches.unreadReplies > maxUnreadReplies) stream.pause();
      return;
    }
    const { auth } = this.#member.applier;
    const { revision, isEnabled } = auth;
    this.#waiting++;
    stream.pause();
    this.#admission.wait(() => {
      this.#waiting--;
      if (!stream.isOpen) return;
      try {
        serve();
        if (auth.revision !== revision || auth.isEnabled !== isEnabled) this.#recheck();
      } catch (error) {
        stream.fail(error);
      }
      if (this.#waiting === 0 && this.#watches.unreadReplies <= maxUnreadReplies) stream.resume();
    });
  }

  /**
   * Ends the watches that a change of users or roles forbids, before the next entry is applied. If a new login may help, ends the
   * stream with UNAVAILABLE instead: clients then open another, and resume their watches there.
   */
  #recheck(): void {
    const { auth, permissions } = this.#member.applier;
    if (!auth.isEnabled || this.#caller === undefined) return;
    for (const { watchId, range } of this.#watches.ranges()) {
      const denial = permissions.denial(this.#caller, [{ kind: 'keys', use: 'read', range }]);
      if (denial === 'permission-denied') {
        this.#cancel({ watchId }, reasonOf(wireErrors[denial]));
      } else if (denial !== undefined) {
        this.#stream.fail(
          new StatusError(StatusCode.UNAVAILABLE, 'authentication was enabled or the password changed: log in and watch again'),
        );
        return;
      }
    }
  }

  /** Ignores unknown kinds of requests. */
  #serve({ createRequest, cancelRequest, progressRequest }: WatchRequest): void {
    if (createRequest !== undefined) this.#create(createRequest);
    else if (cancelRequest !== undefined) this.#cancel(cancelRequest);
    else if (progressRequest !== undefined) this.#keepAlives.replyWithRenewal(this.#stream.peer, () => this.#tellProgress());
  }

  #tellProgress(): void {
    try {
      if (this.#stream.isOpen) this.#watches.requestProgress();
    } catch (error) {
      this.#stream.fail(error);
    }
  }

  #create(request: WatchCreateRequest): void {
    const max = this.#member.limits.maxWatchesPerStream;
    if (this.#watches.size >= max) {
      const remedy = `the limit is ${max}: watch ranges instead of single keys, or raise --max-watches-per-stream`;
      this.#refuse(overLimit('too-many-watches', remedy).message);
      return;
    }
    const created = this.#watches.create(request);
    if ('refused' in created) this.#refuse(wireErrors[created.refused].message);
    else
      this.#watches.reply(
        WatchResponse.encode({ header: headerAt(this.#member, created.revision), watchId: created.watchId, created: true }),
      );
  }

  #refuse(cancelReason: string): void {
    this.#watches.reply(
      WatchResponse.encode({ header: headerNow(this.#member), watchId: noWatch, created: true, canceled: true, cancelReason }),
    );
  }

  /** Sends no reply for an unknown watch. */
  #cancel({ watchId }: WatchCancelRequest, cancelReason = ''): void {
    if (!this.#watches.cancel(watchId)) return;
    this.#watches.reply(WatchResponse.encode({ header: headerNow(this.#member), watchId, canceled: true, cancelReason }));
  }
}

const goCodeNames: Readonly<Record<number, string>> = {
  [StatusCode.INVALID_ARGUMENT]: 'InvalidArgument',
  [StatusCode.PERMISSION_DENIED]: 'PermissionDenied',
  [StatusCode.UNAUTHENTICATED]: 'Unauthenticated',
};

/** Writes a denial as Go's gRPC does. Clients compare the whole text. */
function reasonOf({ code, message }: Pick<StatusError, 'code' | 'message'>): string {
  return `rpc error: code = ${goCodeNames[code] ?? 'Unknown'} desc = ${message}`;
}
