/** How good something is. Each tone has a colour and a shape of its own. */
export type Tone = 'ok' | 'warn' | 'bad' | 'idle' | 'info';
