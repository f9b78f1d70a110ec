/** Finds a resource among the documents of a file, as the manual writes them. */
import type { Spec } from '../catalog';
import { isObject } from '../json';
import { textOf } from './values';

export interface Selection {
  name?: string;
  spec: Spec;
  /** The other resources in the text, each as "kind name". */
  ignored: string[];
}

/** The fields of a document, including those that the API adds. */
const DOCUMENT_FIELDS = /^(kind|name|spec|revision|changed_at|changed_by|device_count|status|hidden_by|last_used_at)$/;

/** Selects a resource of this kind, preferably the one with this name. A document can also be a bare spec. */
export function selectResource(documents: unknown[], kind: string, name: string): Selection {
  const values = documents.flatMap((one): unknown => (isObject(one) && Array.isArray(one.items) ? one.items : one));
  if (values.length === 0 || !values.every(isObject)) throw new Error('Enter a resource with kind, name and spec.');
  const all = values.map((value): Spec =>
    'spec' in value || 'kind' in value ? { kind, ...value } : { kind, spec: value },
  );
  const describe = (one: Spec) => `${textOf(one.kind)} ${textOf(one.name)}`.trim();
  const own = all.filter((one) => one.kind === kind);
  const chosen = own.find((one) => one.name === name) ?? own[0];
  if (!chosen) throw new Error(`This form saves the kind ${kind}, but the text has: ${all.map(describe).join(', ')}.`);
  const stray = Object.keys(chosen).find((field) => !DOCUMENT_FIELDS.test(field));
  if (stray !== undefined) throw new Error(`Unknown field "${stray}". Indent it below spec.`);
  const spec = chosen.spec ?? {};
  if (!isObject(spec)) throw new Error('The spec must contain fields, such as "description: text".');
  return {
    name: chosen.name === undefined ? undefined : textOf(chosen.name),
    spec,
    ignored: all.filter((one) => one !== chosen).map(describe),
  };
}
