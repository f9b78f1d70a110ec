const SHOWN_MS = 5000;

let last = 0;
export const toasts = $state<{ id: number; text: string }[]>([]);

/** Says that something was done. What failed is shown where it was tried, and stays. */
export function toast(text: string): void {
  toasts.push({ id: ++last, text });
  setTimeout(() => toasts.shift(), SHOWN_MS);
}
