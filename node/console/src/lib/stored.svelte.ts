/** A preference in `localStorage`. Without storage, as in some private windows, it lasts until the page reloads. */
export class Stored<T> {
  #value: T;
  readonly #key: string;

  /** `fits` validates the stored value, which an earlier version may have written. */
  constructor(name: string, fallback: T, fits: (value: unknown) => value is T) {
    this.#key = `umbel.${name}`;
    const found = this.#read();
    this.#value = $state.raw(fits(found) ? found : fallback);
  }

  get value(): T {
    return this.#value;
  }

  set value(value: T) {
    this.#value = value;
    try {
      localStorage.setItem(this.#key, JSON.stringify(value));
    } catch {
      // Storage is unavailable: keep the value in memory.
    }
  }

  #read(): unknown {
    try {
      return JSON.parse(localStorage.getItem(this.#key) ?? 'null');
    } catch {
      return null;
    }
  }
}

export const isBoolean = (value: unknown): value is boolean => typeof value === 'boolean';
export const isStringArray = (value: unknown): value is string[] =>
  Array.isArray(value) && value.every((item) => typeof item === 'string');
