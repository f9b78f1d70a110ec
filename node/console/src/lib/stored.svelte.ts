/** A preference that the browser keeps. Without storage, as in some private windows, it lasts as long as the page. */
export class Stored<T> {
  #value: T;
  readonly #key: string;

  /** `fits` says whether what an earlier version left behind is still of use. */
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
      // See above.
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
export const isTexts = (value: unknown): value is string[] =>
  Array.isArray(value) && value.every((item) => typeof item === 'string');
