<!-- @component Shows how much data a person has, and deletes it after confirmation. -->
<script lang="ts">
  import { request, type Schemas } from '$lib/api';
  import { plural } from '$lib/format';
  import { load } from '$lib/load.svelte';
  import { session } from '$lib/session.svelte';
  import { toast } from '$lib/toast.svelte';
  import { Dialog, Field, Loaded } from '$lib/ui';

  let { person, ondeleted, onclose }: { person: string; ondeleted: () => void; onclose: () => void } = $props();

  const mayUnenrol = session.may('enrollments', 'delete');
  let unenrols = $state(mayUnenrol);
  const path = $derived(`/api/v1/persons/${encodeURIComponent(person)}${unenrols ? '' : '/events'}`);
  const found = load((signal) =>
    request<Schemas['EventsDeleted']>('DELETE', path, { query: { dry_run: true }, signal }),
  );

  const counted = ({ events, attachments, enrollments }: Schemas['EventsDeleted']) =>
    `${plural(events, 'event')}, ${plural(attachments, 'file')} and ${plural(enrollments, 'enrollment')}`;

  async function send() {
    const done = await request<Schemas['EventsDeleted']>('DELETE', path);
    const later = done.pending_nodes.map((node) => `. Node ${String(node)} will delete its files when it is available`);
    const sites = (done.pending_sites ?? []).map((site) => `. Site ${site} will delete its copies at its next sync`);
    const cloud = done.pending_cloud ? '. The cloud will delete its copies at the next sync' : '';
    toast(`Deleted ${counted(done)}${[...later, ...sites, cloud].join('')}`);
    ondeleted();
  }
</script>

<Dialog title="Delete {person}" submit="Delete" danger confirm={person} onsubmit={send} {onclose}>
  <Loaded of={found}>
    {#snippet children(all)}
      <p>
        This deletes {counted(all)}, on all devices that your role covers. This cannot be undone. Existing backups still
        contain the data, and the audit log keeps the person's ID.
      </p>
    {/snippet}
  </Loaded>
  {#if mayUnenrol}
    <Field label="Enrollments">
      <select bind:value={unenrols}>
        <option value={true}>Delete: devices stop recognizing this person</option>
        <option value={false}>Keep: devices continue to report this person</option>
      </select>
    </Field>
  {/if}
</Dialog>
