const SHOWN_MS = 5000;

let last = 0;
export const toasts = $state<{ id: number; text: string }[]>([]);

/** Shows a brief success message. Errors are shown next to their cause instead, and stay visible. */
export function toast(text: string): void {
  toasts.push({ id: ++last, text });
  setTimeout(() => toasts.shift(), SHOWN_MS);
}
