// Fails if a page exceeds its download budget with an empty cache: `node scripts/budget.js BUILT-FOLDER`.
// Lazily loaded files, such as the editor and country outlines, do not count.
import { readFileSync } from 'node:fs';
import { join } from 'node:path';
import { gzipSync } from 'node:zlib';

/** @typedef {{ file: string, imports?: string[], css?: string[], assets?: string[] }} Chunk */

const BYTES_MAX = 150_000;
const MAP_BYTES_MAX = BYTES_MAX + 450_000;

const folder = process.argv[2] ?? 'dist';
/** @type {unknown} */
const read = JSON.parse(readFileSync(join(folder, '.vite/manifest.json'), 'utf8'));
const manifest = /** @type {Record<string, Chunk>} */ (read);

/** @param {string} name @param {Set<string>} files */
function collect(name, files) {
  const chunk = manifest[name];
  if (!chunk || files.has(chunk.file)) return files;
  for (const file of [chunk.file, ...(chunk.css ?? []), ...(chunk.assets ?? [])]) files.add(file);
  for (const other of chunk.imports ?? []) collect(other, files);
  return files;
}

const sizes = Object.keys(manifest).flatMap((name) => {
  const page = /^src\/pages\/(\w+)\/Page\.svelte$/.exec(name)?.[1];
  if (!page) return [];
  const files = [...collect(name, collect('index.html', new Set(['index.html'])))];
  const bytes = files.reduce((sum, file) => sum + gzipSync(readFileSync(join(folder, file))).length, 0);
  if (bytes > (page === 'map' ? MAP_BYTES_MAX : BYTES_MAX)) {
    console.error(`the first load of the page "${page}" is too large`);
    process.exitCode = 1;
  }
  return [`${page} ${Math.ceil(bytes / 1000)}`];
});
console.log(`first load in kB, compressed: ${sizes.join(', ')}`);
