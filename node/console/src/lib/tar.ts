const BLOCK = 512;

/**
 * Packs text files into one folder of a POSIX ustar archive. Only their owner can read the extracted files.
 * Names must be ASCII: at most 155 characters for the folder, and 100 for a file.
 */
export function tar(folder: string, files: Record<string, string>): Uint8Array<ArrayBuffer>[] {
  const encoder = new TextEncoder();
  const octal = (value: number, digits: number) => `${value.toString(8).padStart(digits, '0')}\0`;
  const entries = Object.entries(files).flatMap(([name, text]) => {
    const content = encoder.encode(text);
    const header = new Uint8Array(BLOCK);
    const write = (offset: number, field: string) => header.set(encoder.encode(field), offset);
    write(0, name);
    write(100, octal(0o600, 7) + octal(0, 7) + octal(0, 7)); // mode, user, group
    write(124, octal(content.length, 11) + octal(Math.floor(Date.now() / 1000), 11));
    write(148, ' '.repeat(8)); // The checksum counts its own field as spaces.
    write(156, '0'); // regular file
    write(257, 'ustar\x0000');
    write(345, folder);
    const checksum = header.reduce((sum, byte) => sum + byte);
    write(148, octal(checksum, 6));
    return [header, content, new Uint8Array((BLOCK - (content.length % BLOCK)) % BLOCK)];
  });
  return [...entries, new Uint8Array(2 * BLOCK)];
}
