/** Changes that make sense for many devices at once. */

export interface Edit {
  label: string;
  /** The labels of its inputs. */
  fields: string[];
  patch: (first: string, second: string) => object;
}

export const EDITS: Record<string, Edit> = {
  tag: { label: 'Set a tag', fields: ['Tag', 'Value'], patch: (name, value) => ({ tags: { [name]: value } }) },
  untag: { label: 'Remove a tag', fields: ['Tag'], patch: (name) => ({ tags: { [name]: null } }) },
  move: { label: 'Move to a site', fields: ['Site'], patch: (site) => ({ site }) },
  maintenance: { label: 'Start maintenance', fields: [], patch: () => ({ maintenance: true }) },
  service: { label: 'End maintenance', fields: [], patch: () => ({ maintenance: null }) },
};

/** The user's input: the key of an edit, and the text of its fields. */
export interface EditInput {
  key: string;
  values: string[];
}

/** Returns `undefined` while a field is empty. */
export function toPatch(edits: Record<string, Edit>, { key, values }: EditInput): object | undefined {
  const edit = edits[key];
  const texts = values.map((value) => value.trim());
  return edit?.fields.every((_, at) => texts[at]) ? edit.patch(texts[0] ?? '', texts[1] ?? '') : undefined;
}
