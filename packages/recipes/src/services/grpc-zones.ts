import type { Namespace } from '@conclave/sdk';
import { type ChannelOptions, connectivityState, experimental, status } from '@grpc/grpc-js';
import { ejectMs, failuresMax } from './balancer.ts';
import { outcomeOf } from './outcome.ts';

/** Name of the policy in a service config. Its field `child_policy` lists the policies for the instances of each side. */
export const zonesPolicy = 'conclave_zones';
/** Attribute of a resolver's result that contains the {@link Zones}. The prefix keeps it out of the options of connections. */
export const zonesAttribute: string = `${experimental.SUBCHANNEL_ARGS_EXCLUDE_KEY_PREFIX}.${zonesPolicy}`;

export interface Zones {
  readonly runtime: Namespace['runtime'];
  /** Number of endpoints at the start of the list that are in the caller's zone. */
  readonly nearCount: number;
}

/** Time for which calls wait for a connection within the zone, in milliseconds. */
const connectMs = 1_000;

type Timer = ReturnType<Zones['runtime']['timer']>;

class ZonesConfig implements experimental.TypedLoadBalancingConfig {
  readonly child: experimental.TypedLoadBalancingConfig;

  constructor(child: experimental.TypedLoadBalancingConfig) {
    this.child = child;
  }

  static createFromJson({ child_policy }: { readonly child_policy: Record<string, object>[] }): ZonesConfig {
    return new ZonesConfig(experimental.selectLbConfigFromList(child_policy, true) as experimental.TypedLoadBalancingConfig);
  }

  getLoadBalancerName(): string {
    return zonesPolicy;
  }

  toJsonObject(): object {
    return { [zonesPolicy]: { child_policy: [this.child.toJsonObject()] } };
  }
}

/** Instances within the caller's zone, or outside of it, with their own policy. */
class Side {
  readonly policy: experimental.ChildLoadBalancerHandler;
  state = connectivityState.IDLE;
  picker: experimental.Picker | undefined;
  errorMessage: string | null = null;

  constructor(helper: experimental.ChannelControlHelper, onState: () => void) {
    const updateState = (state: connectivityState, picker: experimental.Picker, errorMessage: string | null): void => {
      [this.state, this.picker, this.errorMessage] = [state, picker, errorMessage];
      onState();
    };
    this.policy = new experimental.ChildLoadBalancerHandler(experimental.createChildChannelControlHelper(helper, { updateState }));
  }
}

/**
 * Sends calls to the caller's zone, and to the other zones while none of its instances can be reached or all of them fail.
 * Connects to the other zones only when they are first needed.
 */
class ZonesBalancer implements experimental.LoadBalancer {
  readonly #helper: experimental.ChannelControlHelper;
  readonly #near: Side;
  readonly #far: Side;
  #zones: Zones | undefined;
  #farCount = 0;
  /** Gives the other zones their latest endpoints; undefined once they have them. */
  #updateFar: (() => void) | undefined;
  /** Set from a failed or slow connection within the zone until there is a connection again. */
  #isUnreachable = false;
  #connecting: Timer | undefined;
  /** Number of consecutive failed calls within the zone. */
  #failures = 0;
  #ejection: Timer | undefined;
  #isUpdating = false;

  constructor(helper: experimental.ChannelControlHelper) {
    this.#helper = helper;
    this.#near = new Side(helper, () => this.#onNear());
    this.#far = new Side(helper, () => this.#choose());
  }

  updateAddressList(
    list: experimental.StatusOr<experimental.Endpoint[]>,
    config: experimental.TypedLoadBalancingConfig,
    options: ChannelOptions,
    note: string,
  ): boolean {
    const { child } = config as ZonesConfig;
    const zones = options[zonesAttribute] as Zones;
    this.#zones = zones;
    const all = list.ok ? list.value : [];
    // Without instances in the zone, all others count as near.
    const nearCount = zones.nearCount > 0 ? zones.nearCount : all.length;
    this.#farCount = all.length - nearCount;
    this.#updateFar = () => this.#far.policy.updateAddressList(experimental.statusOrFromValue(all.slice(nearCount)), child, options, note);
    this.#isUpdating = true;
    if (this.#far.picker !== undefined) this.#connectFar();
    const near = list.ok ? experimental.statusOrFromValue(all.slice(0, nearCount)) : list;
    const isAccepted = this.#near.policy.updateAddressList(near, child, options, note);
    this.#isUpdating = false;
    this.#choose();
    return isAccepted;
  }

  exitIdle(): void {
    for (const { policy } of [this.#near, this.#far]) policy.exitIdle();
  }

  resetBackoff(): void {
    for (const { policy } of [this.#near, this.#far]) policy.resetBackoff();
  }

  destroy(): void {
    this.#zones = undefined;
    this.#connecting?.cancel();
    this.#ejection?.cancel();
    for (const { policy } of [this.#near, this.#far]) policy.destroy();
  }

  getTypeName(): string {
    return zonesPolicy;
  }

  #onNear(): void {
    const { state } = this.#near;
    if (state === connectivityState.CONNECTING) {
      this.#connecting ??= this.#after(connectMs, () => {
        this.#isUnreachable = true;
      });
    } else {
      this.#connecting?.cancel();
      this.#connecting = undefined;
      this.#isUnreachable = state === connectivityState.TRANSIENT_FAILURE;
    }
    this.#choose();
  }

  #onCallEnded(code: status): void {
    const outcome = outcomeOf(code === status.OK ? undefined : { code });
    if (outcome === 'well') this.#failures = 0;
    if (outcome !== 'failed' || ++this.#failures < failuresMax * (this.#zones?.nearCount ?? 0) || this.#ejection !== undefined) return;
    this.#ejection = this.#after(ejectMs, () => {
      this.#ejection = undefined;
    });
    this.#choose();
  }

  #choose(): void {
    if (this.#isUpdating || this.#zones === undefined) return;
    const isAvoided = this.#farCount > 0 && (this.#isUnreachable || this.#ejection !== undefined);
    if (isAvoided) this.#connectFar();
    const side = isAvoided && this.#far.state !== connectivityState.TRANSIENT_FAILURE ? this.#far : this.#near;
    const { state, picker, errorMessage } = side;
    if (picker === undefined) return;
    this.#helper.updateState(state, side === this.#near && this.#farCount > 0 ? this.#counting(picker) : picker, errorMessage);
  }

  #connectFar(): void {
    const update = this.#updateFar;
    this.#updateFar = undefined;
    update?.();
  }

  #counting(picker: experimental.Picker): experimental.Picker {
    return {
      pick: (call) => {
        const picked = picker.pick(call);
        return {
          ...picked,
          onCallEnded: (code, ...rest) => {
            picked.onCallEnded?.(code, ...rest);
            this.#onCallEnded(code);
          },
        };
      },
    };
  }

  #after(delayMs: number, change: () => void): Timer | undefined {
    const onTime = (): void => {
      change();
      this.#choose();
    };
    return this.#zones?.runtime.timer(delayMs, onTime, { background: true });
  }
}

export function registerZonesPolicy(): void {
  experimental.registerLoadBalancerType(zonesPolicy, ZonesBalancer, ZonesConfig);
}
