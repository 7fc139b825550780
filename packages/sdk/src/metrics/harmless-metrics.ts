import type { Logger } from '@conclave/wire';
import type { Metrics } from './metrics.ts';

/**
 * Wraps `metrics` so that its errors cannot fail a call. Logs the first error of each method: a method that fails once usually
 * fails every time.
 */
export function harmlessMetrics(metrics: Metrics, log: Logger): Metrics {
  const failed = new Set<string>();
  const attempt = <T>(method: string, measure: () => T): T | undefined => {
    try {
      return measure();
    } catch (err) {
      if (!failed.has(method)) log.warn({ code: 'CONCLAVE_OBSERVER_FAILED', err, method }, 'a metrics method failed; the client continues');
      failed.add(method);
      return undefined;
    }
  };
  return {
    callEnded: (method, code, seconds) => attempt('callEnded', () => metrics.callEnded(method, code, seconds)),
    callRepeated: (method) => attempt('callRepeated', () => metrics.callRepeated(method)),
    watchEvents: (count) => attempt('watchEvents', () => metrics.watchEvents(count)),
    watchesResumed: (count) => attempt('watchesResumed', () => metrics.watchesResumed(count)),
    viewResynced: () => attempt('viewResynced', () => metrics.viewResynced()),
    leaseRenewed: (seconds) => attempt('leaseRenewed', () => metrics.leaseRenewed(seconds)),
    leaseLost: () => attempt('leaseLost', () => metrics.leaseLost()),
    endpointChanged: (endpoint, state) => attempt('endpointChanged', () => metrics.endpointChanged(endpoint, state)),
    lockWaited: (...given) => attempt('lockWaited', () => metrics.lockWaited?.(...given)),
    lockHeld: (...given) => attempt('lockHeld', () => metrics.lockHeld?.(...given)),
    leadershipChanged: (...given) => attempt('leadershipChanged', () => metrics.leadershipChanged?.(...given)),
    jobRan: (...given) => attempt('jobRan', () => metrics.jobRan?.(...given)),
    jobOverdue: (...given) => attempt('jobOverdue', () => metrics.jobOverdue?.(...given)),
    settingsRejected: (...given) => attempt('settingsRejected', () => metrics.settingsRejected?.(...given)),
    observe(gauges) {
      const unobserve = attempt('observe', () => metrics.observe(gauges));
      return () => attempt('observe', () => unobserve?.());
    },
  };
}
