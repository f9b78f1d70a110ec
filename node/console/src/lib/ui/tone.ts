/** A severity. Each tone has its own color and shape. */
export type Tone = 'ok' | 'warn' | 'bad' | 'idle' | 'info';
