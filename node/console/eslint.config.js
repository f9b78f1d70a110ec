import js from '@eslint/js';
import { defineConfig } from 'eslint/config';
import svelte from 'eslint-plugin-svelte';
import globals from 'globals';
import ts from 'typescript-eslint';
import svelteConfig from './svelte.config.js';

export default defineConfig(
  { ignores: ['dist', 'test-results', 'src/lib/api/schema.d.ts'] },
  js.configs.recommended,
  ts.configs.strictTypeChecked,
  svelte.configs.recommended,
  {
    languageOptions: {
      globals: { ...globals.browser, ...globals.node },
      parserOptions: { project: './tsconfig.json', extraFileExtensions: ['.svelte'] },
    },
    rules: {
      eqeqeq: ['error', 'always', { null: 'ignore' }],
      'max-lines': ['error', 500],
      '@typescript-eslint/restrict-template-expressions': ['error', { allowNumber: true }],
      // Svelte's snippets and handlers are written as expressions.
      '@typescript-eslint/no-confusing-void-expression': 'off',
      // The content security policy blocks `style="…"`. It allows `style:name={…}`, which sets properties.
      'svelte/no-restricted-html-elements': ['error', 'iframe'],
      'no-restricted-syntax': [
        'error',
        { selector: 'SvelteAttribute[key.name="style"]', message: 'Use a class or style:name={…}.' },
      ],
    },
  },
  {
    // ESLint checks only files below its working directory, so `npm run lint` checks these from the parent folder.
    files: ['customer-app/*.js'],
    languageOptions: {
      parserOptions: { project: './tsconfig.customer-app.json', tsconfigRootDir: import.meta.dirname },
    },
  },
  {
    files: ['**/*.svelte', '**/*.svelte.ts'],
    languageOptions: { parserOptions: { parser: ts.parser, svelteConfig } },
  },
  {
    // ESLint cannot resolve component types, and treats their values as `any`. svelte-check covers them.
    files: ['**/*.svelte'],
    extends: [ts.configs.disableTypeChecked],
    rules: { 'no-undef': 'off' },
  },
);
