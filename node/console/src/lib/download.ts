/** Saves generated data as a file download. */
export function download(name: string, parts: BlobPart[], type: string): void {
  const anchor = document.createElement('a');
  anchor.href = URL.createObjectURL(new Blob(parts, { type }));
  anchor.download = name;
  anchor.click();
  setTimeout(() => URL.revokeObjectURL(anchor.href), 60_000);
}

/** A spreadsheet that splits at another separator ignores the quotes, so a formula can start after any separator. */
const FORMULA_START = /(?<=^|[,;|\t\r\n])(?=[\s"']*[=+\-@])|^(?=[\t\r])/g;

/** One line of CSV (RFC 4180). Text that a spreadsheet would run as a formula gets an apostrophe as a prefix. */
export function csvLine(cells: string[]): string {
  const escaped = cells.map((cell) => {
    const text = /^-\d+(\.\d+)?$/.test(cell) ? cell : cell.replace(FORMULA_START, "'");
    return /[",;\t\r\n]/.test(text) ? `"${text.replaceAll('"', '""')}"` : text;
  });
  return `${escaped.join(',')}\r\n`;
}
