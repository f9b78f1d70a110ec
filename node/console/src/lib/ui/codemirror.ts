/** CodeMirror for `JsonEditor`, in its own chunk. Tab keeps its default behavior, so the editor is no keyboard trap. */
import { defaultKeymap, history, historyKeymap } from '@codemirror/commands';
import { json, jsonParseLinter } from '@codemirror/lang-json';
import { yaml } from '@codemirror/lang-yaml';
import { HighlightStyle, indentOnInput, syntaxHighlighting } from '@codemirror/language';
import { linter } from '@codemirror/lint';
import { Compartment, EditorState } from '@codemirror/state';
import { EditorView, keymap, lineNumbers } from '@codemirror/view';
import { tags } from '@lezer/highlight';

export interface Editor {
  show: (text: string, readonly: boolean) => void;
  destroy: () => void;
}

const COLOURS = HighlightStyle.define([
  { tag: tags.string, color: 'var(--ok)' },
  { tag: tags.definition(tags.propertyName), color: 'var(--info)' },
  { tag: tags.comment, color: 'var(--muted)' },
  { tag: tags.number, color: 'var(--info)' },
  { tag: [tags.bool, tags.null], color: 'var(--warn)' },
]);

const THEME = EditorView.theme({
  '&': { maxHeight: '60vh', fontSize: '0.75rem' },
  '&.cm-focused': { outline: 'none' },
  '.cm-scroller': { fontFamily: 'var(--mono)', lineHeight: '1.55' },
  '.cm-content': { minHeight: 'calc(var(--rows) * 1.55em + 8px)', caretColor: 'var(--text)' },
  '.cm-gutters': { border: 'none', background: 'var(--raised)', color: 'var(--muted)' },
  '.cm-tooltip': { border: '1px solid var(--border)', background: 'var(--raised)' },
});

/** Chromium gives text that replaces a highlighted selection an inline style, which the content security policy blocks. */
const REPLACE_SELECTION = EditorView.domEventHandlers({
  beforeinput(event, view) {
    // The editor's own selection can lag behind. Only Chromium has this method on a shadow root.
    const selection = (view.root as Partial<Document>).getSelection?.();
    const range = selection?.rangeCount ? selection.getRangeAt(0) : undefined;
    if (event.inputType !== 'insertText' || !range || range.collapsed || view.state.readOnly) return false;
    const from = view.posAtDOM(range.startContainer, range.startOffset);
    const to = view.posAtDOM(range.endContainer, range.endOffset);
    const insert = view.state.toText(event.data ?? '');
    view.dispatch({
      changes: { from, to, insert },
      selection: { anchor: from + insert.length },
      userEvent: 'input.type',
    });
    return true;
  },
});

export function mount(
  host: HTMLElement,
  given: { text: string; label: string; language: 'json' | 'yaml'; onchange: (text: string) => void },
): Editor {
  // The content security policy blocks `<style>` elements. In a shadow root, CodeMirror uses adopted style sheets.
  const root = host.attachShadow({ mode: 'open', delegatesFocus: true });
  const access = new Compartment();
  const mistakes = jsonParseLinter();
  const view = new EditorView({
    doc: given.text,
    parent: root,
    root,
    extensions: [
      access.of([]),
      lineNumbers(),
      history(),
      indentOnInput(),
      given.language === 'yaml'
        ? yaml()
        : [json(), linter((view) => (view.state.doc.length > 0 ? mistakes(view) : []))],
      syntaxHighlighting(COLOURS),
      keymap.of([...defaultKeymap, ...historyKeymap]),
      THEME,
      REPLACE_SELECTION,
      EditorView.lineWrapping,
      EditorView.contentAttributes.of({ 'aria-label': given.label, tabindex: '0' }),
      EditorView.updateListener.of((update) => {
        if (update.docChanged) given.onchange(update.state.doc.toString());
      }),
    ],
  });
  // The page's shortcut handlers cannot see that the user is typing inside a shadow root.
  host.addEventListener('keydown', (event) => {
    if (event.key.length === 1) event.stopPropagation();
  });
  return {
    show(text, readonly) {
      const { state } = view;
      if (text !== state.doc.toString()) view.dispatch({ changes: { from: 0, to: state.doc.length, insert: text } });
      if (readonly !== state.readOnly)
        view.dispatch({ effects: access.reconfigure(EditorState.readOnly.of(readonly)) });
    },
    destroy: () => view.destroy(),
  };
}
