import { readdir, readFile } from 'node:fs/promises';
import { getHeapStatistics } from 'node:v8';
import type { Runtime } from '@conclave/wire';
import { descriptorLimitOf, processLimits } from '../api/connection-limit.ts';
import type { MetricsPage } from './metrics-page.ts';

/** The metrics of the process, which all members in it share. Those that need /proc are missing on other systems. */
export class ProcessMetrics {
  readonly #startSeconds: number;

  constructor(runtime: Runtime) {
    this.#startSeconds = Math.round(runtime.wall() / 1000 - process.uptime());
  }

  async report(page: MetricsPage): Promise<void> {
    const { user, system } = process.cpuUsage();
    const heap = getHeapStatistics();
    page.counter('process_cpu_seconds_total', 'CPU time of the process.')((user + system) / 1e6);
    page.gauge('process_start_time_seconds', 'Start of the process, since 1970.')(this.#startSeconds);
    const rss = residentBytes();
    if (rss !== undefined) page.gauge('process_resident_memory_bytes', 'Resident memory, with the mapped pages of the database.')(rss);
    page.gauge('nodejs_heap_size_used_bytes', 'Size of the objects in the JavaScript heap.')(heap.used_heap_size);
    page.gauge('nodejs_heap_size_limit_bytes', 'Maximum size of the JavaScript heap.')(heap.heap_size_limit);
    page.gauge('nodejs_version_info', '1, with the version of Node.js.')(1, { version: process.version });
    const [descriptors, status] = await Promise.all([readdir('/proc/self/fd'), readFile('/proc/self/status', 'latin1')]).catch(() => []);
    if (descriptors === undefined || status === undefined) return;
    page.gauge('process_open_fds', 'Open file descriptors. Only on Linux.')(descriptors.length);
    page.gauge('process_max_fds', 'Maximum number of open file descriptors. Only on Linux.')(descriptorLimitOf(processLimits()));
    page.gauge('process_virtual_memory_bytes', 'Virtual memory. Only on Linux.')(1024 * Number(/^VmSize:\s+(\d+)/m.exec(status)?.[1]));
  }
}

/** Returns undefined on Linux without /proc, from which Node reads the figure. */
export function residentBytes(): number | undefined {
  try {
    return process.memoryUsage.rss();
  } catch (error) {
    if ((error as { readonly syscall?: string }).syscall !== 'uv_resident_set_memory') throw error;
    return undefined;
  }
}
