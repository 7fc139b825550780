import { type LayerAddress, Layout, locate, placeOf, type Stored, type StoredKey, subjectOf } from '../../config/storage/layout.ts';
import { depthMax, isTooDeep, type Setting } from '../../config/values/setting.ts';
import type { Problem } from '../../core/listings/listing.ts';

/** Largest value that the operations show. */
const valueCharactersMax = 512 * 1_024;

interface Layer {
  readonly place: LayerAddress;
  readonly stored: Map<string, StoredKey>;
  parsed?: { readonly settings: readonly Setting[]; readonly problems: readonly Problem[] };
}

/** Layers of any number of services. Parses each layer once, however many services and instances read it. */
export class StoredLayers {
  readonly #layers = new Map<string, Layer>();

  /** @param stored - any keys, of which those of layers count */
  constructor(stored: Stored) {
    for (const one of stored.values()) {
      const place = locate(one.key)?.place;
      if (place === undefined) continue;
      const layer = this.#layers.getOrInsertComputed(subjectOf(place), () => ({ place, stored: new Map() }));
      layer.stored.set(one.key, one);
    }
  }

  /** Layers that have keys. */
  get places(): readonly LayerAddress[] {
    return [...this.#layers.values()].map(({ place }) => place);
  }

  has(names: readonly string[]): boolean {
    return this.#layers.has(subjectOf(placeOf(names)));
  }

  /** Returns the settings of a layer and of those below it, lowest first. Adds those that cannot be read to `problems`. */
  upTo(names: readonly string[], problems: Problem[] = []): readonly Setting[] {
    return new Layout(names).places.flatMap((place) => {
      const layer = this.#layers.get(subjectOf(place));
      if (layer === undefined) return [];
      layer.parsed ??= parse(layer);
      for (const problem of layer.parsed.problems) problems.push(problem);
      return layer.parsed.settings;
    });
  }
}

function parse({ place, stored }: Layer): NonNullable<Layer['parsed']> {
  const problems: Problem[] = [];
  const settings = new Layout(place.names).settingsOf(stored).filter(({ key = '', path, value, fault, revision }) => {
    // A value that is not written yet must be checked, whatever its size.
    const isLarge = revision !== undefined && (stored.get(key)?.value.length ?? 0) > valueCharactersMax;
    const isDeep = isTooDeep(value, depthMax - path.length);
    if (!isLarge && !isDeep && fault === undefined) return true;
    const reason = fault ?? (isLarge ? 'the value is too large to show' : 'the value is nested too deeply');
    problems.push({ code: fault === undefined ? 'too-large' : 'invalid-value', key, message: `${reason}; correct or delete the key` });
    return false;
  });
  return { settings, problems };
}
