/** Hands the browser a file that was made here. */
export function download(name: string, parts: BlobPart[], type: string): void {
  const anchor = document.createElement('a');
  anchor.href = URL.createObjectURL(new Blob(parts, { type }));
  anchor.download = name;
  anchor.click();
  setTimeout(() => URL.revokeObjectURL(anchor.href), 60_000);
}

/** One line of CSV (RFC 4180). What a spreadsheet would run as a formula gets an apostrophe in front. */
export function csvLine(cells: string[]): string {
  const escaped = cells.map((cell) => {
    const text = /^\s*[=+\-@]|^[\t\r]/.test(cell) && !/^-\d+(\.\d+)?$/.test(cell) ? `'${cell}` : cell;
    return /[",;\t\r\n]/.test(text) ? `"${text.replaceAll('"', '""')}"` : text;
  });
  return `${escaped.join(',')}\r\n`;
}
