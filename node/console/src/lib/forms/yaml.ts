/** Reads and writes YAML without changing a number. Import it lazily: the library is large. */
import { LineCounter, parseAllDocuments, stringify, visit, type Document, type ScalarTag } from 'yaml';
import { plainNumber, textOf, typeOf } from './values';

/** Writes the numbers that `parseNumber` keeps as raw JSON. */
const RAW_NUMBER: ScalarTag = {
  tag: 'tag:yaml.org,2002:float',
  default: true,
  identify: (value) => typeof value === 'object' && typeOf(value) === 'number',
  resolve: (text) => text,
  stringify: ({ value }) => textOf(value).replace(/e(?=\d)/i, 'e+'),
};

export function toYaml(value: unknown): string {
  return stringify(value, { customTags: [RAW_NUMBER], lineWidth: 0, aliasDuplicateObjects: false });
}

function toJson(document: Document, lines: LineCounter): unknown {
  const error = (offset: number, detail: string) => new Error(`Line ${lines.linePos(offset).line}: ${detail}`);
  const [problem] = [...document.errors, ...document.warnings];
  if (problem) throw error(problem.pos[0], problem.message);
  visit(document, {
    Alias(_key, alias, ancestors) {
      const target = alias.resolve(document);
      if (target && ancestors.includes(target)) throw error(alias.range?.[0] ?? 0, `*${alias.source} contains itself`);
    },
    Scalar(_key, node) {
      const { value, source = '' } = node;
      if (typeof value !== 'number') return;
      node.value = /^[-+]?0\d/.test(source) ? source : plainNumber(source);
      if (node.value !== undefined) return;
      const asNumber =
        Number.isFinite(value) && Math.abs(value) <= Number.MAX_SAFE_INTEGER ? `, or ${value} for a number` : '';
      throw error(node.range?.[0] ?? 0, `YAML would change ${source}. Write "${source}" for text${asNumber}.`);
    },
  });
  return document.toJS();
}

/** Returns the documents that are not empty. `no` and `0012` are text, as in `umbel ctl apply`. */
export function parseYaml(text: string): unknown[] {
  const lineCounter = new LineCounter();
  const options = { lineCounter, merge: true, stringKeys: true, prettyErrors: false, resolveKnownTags: false };
  return parseAllDocuments(text, options)
    .map((document) => toJson(document, lineCounter))
    .filter((value) => value !== null);
}
