/** Saves generated data as a file download. */
export function download(name: string, parts: BlobPart[], type: string): void {
  const anchor = document.createElement('a');
  anchor.href = URL.createObjectURL(new Blob(parts, { type }));
  anchor.download = name;
  anchor.click();
  setTimeout(() => URL.revokeObjectURL(anchor.href), 60_000);
}

/** A spreadsheet that splits at another separator ignores the quotes, so a formula can start after any separator. */
const FORMULA_START = /(?<=^|[,;|\t\r\n])(?=[\s"]*[=+\-@])|^(?=[\t\r])/g;
/** Also escapes an apostrophe before a formula, so that an import can distinguish `'=1` from `=1`. */
const LOSSLESS_FORMULA_START = /(?<=^|[,;|\t\r\n])(?=[\s"']*[=+\-@])|^(?=[\t\r])/g;

/** One line of CSV (RFC 4180). Text that a spreadsheet would run as a formula gets an apostrophe as a prefix. */
export function csvLine(cells: string[], { lossless = false } = {}): string {
  const formulaStart = lossless ? LOSSLESS_FORMULA_START : FORMULA_START;
  const escaped = cells.map((cell) => {
    const text = /^-\d+(\.\d+)?$/.test(cell) ? cell : cell.replace(formulaStart, "'");
    return /[",;\t\r\n]/.test(text) ? `"${text.replaceAll('"', '""')}"` : text;
  });
  return `${escaped.join(',')}\r\n`;
}
