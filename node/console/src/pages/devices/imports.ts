/** The state and the downloads of device imports. */
import { api, ok, type Schemas } from '$lib/api';
import { csvLine, download } from '$lib/download';
import { tar } from '$lib/tar';
import type { Tone } from '$lib/ui';

type Job = Schemas['DeviceImport'];

export const isActive = ({ state }: Job): boolean => state === 'running' || state === 'canceling';

export const processed = ({ counts }: Job): number =>
  counts.created + counts.updated + counts.unchanged + counts.failed;

export function tone(job: Job): Tone {
  if (isActive(job)) return 'info';
  if (job.state === 'interrupted') return 'bad';
  return job.state === 'completed' && job.counts.failed === 0 ? 'ok' : 'warn';
}

export async function downloadFailures(id: string): Promise<void> {
  const parts: BlobPart[] = ['\uFEFF', csvLine(['line', 'id', 'reason'])];
  let cursor: string | undefined;
  do {
    const params = { path: { import_id: id }, query: { cursor } };
    const page = await ok(api.GET('/api/v1/device-imports/{import_id}/failures', { params }));
    parts.push(new Blob(page.items.map((row) => csvLine([String(row.line), row.id, row.detail]))));
    cursor = page.next ?? undefined;
  } while (cursor);
  download(`failed-rows-${id}.csv`, parts, 'text/csv');
}

/** Saves one archive with a folder for each device. Returns the number of certificates that the node withheld. */
export async function downloadCertificates(id: string): Promise<number> {
  const parts: BlobPart[] = [];
  let withheld = 0;
  let cursor: string | undefined;
  do {
    const params = { path: { import_id: id }, query: { cursor } };
    const page = await ok(api.GET('/api/v1/device-imports/{import_id}/certificates', { params }));
    const entries = page.items.flatMap(({ device, certificate, private_key }) => {
      const files: Record<string, string> = { 'device.pem': certificate, 'ca.pem': page.ca };
      if (private_key) files['device.key'] = private_key;
      // The last part is the end of the archive.
      return tar(`devices/${device}`, files).slice(0, -1);
    });
    // Blobs let the browser move the data to disk.
    parts.push(new Blob(entries));
    withheld += page.withheld;
    cursor = page.next ?? undefined;
  } while (cursor);
  download(`devices-${id}.tar`, [...parts, ...tar('devices', {})], 'application/x-tar');
  return withheld;
}
