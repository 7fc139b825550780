// A process may hold several copies of our packages, and pass objects between them. Next.js, for example, bundles one for its routes
// and one for its instrumentation.

/** Release of these packages. Clients see the version of the etcd API instead: `etcdApiVersion` of `@conclave/protocol`. */
export const conclaveVersion = '0.10.0';

/**
 * Returns the value that all copies of this release share under a name. Other releases get their own, because its form may differ.
 *
 * @param own - becomes the shared value if this copy is the first to ask
 * @hidden
 */
export function sharedByCopies<Value extends object>(name: string, own: Value): Value {
  const key = Symbol.for(`@conclave/${conclaveVersion}/${name}`);
  if (!(key in globalThis)) Reflect.defineProperty(globalThis, key, { value: own });
  // A frozen global object takes no property.
  return Reflect.get(globalThis, key) ?? own;
}

/** Makes `instanceof` accept the instances of all copies of a class. The name must stay the same in all releases. */
export function recogniseCopies(type: { readonly prototype: object }, name: string): void {
  const brand = Symbol.for(`@conclave/${name}`);
  Object.defineProperty(type.prototype, brand, { value: true });
  Object.defineProperty(type, Symbol.hasInstance, {
    configurable: true,
    value(this: object, value: unknown): boolean {
      // Subclasses inherit this method, and must not accept every instance of their base.
      if (this !== type) return Function.prototype[Symbol.hasInstance].call(this, value);
      return typeof value === 'object' && value !== null && brand in value;
    },
  });
}
