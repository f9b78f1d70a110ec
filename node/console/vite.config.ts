import { fileURLToPath } from 'node:url';
import { svelte } from '@sveltejs/vite-plugin-svelte';
import { defineConfig } from 'vitest/config';

/** The backend for `npm run dev`. Node.js does not trust the certificate of `umbel dev`. */
const node = { target: process.env.UMBEL_API ?? 'http://127.0.0.1:8080', secure: false, ws: true };

export default defineConfig({
  plugins: [svelte()],
  resolve: { alias: { $lib: fileURLToPath(new URL('src/lib', import.meta.url)) } },
  server: { host: '127.0.0.1', proxy: { '/api/': node, '/readyz': node } },
  build: {
    target: 'es2023',
    // The content security policy allows neither fonts nor scripts from `data:`.
    assetsInlineLimit: 0,
    modulePreload: { polyfill: false },
    manifest: true,
    license: { fileName: 'licenses.txt' },
    reportCompressedSize: false,
    chunkSizeWarningLimit: 1200,
    rolldownOptions: { checks: { bundlerTimings: false } },
  },
  test: { include: ['src/**/*.test.ts'] },
});
