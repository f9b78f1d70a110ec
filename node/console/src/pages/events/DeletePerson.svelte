<!-- @component Deletes all that is known of a person, after saying how much that is. -->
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
    `${plural(events, 'event')}, ${plural(attachments, 'file')} and ${plural(enrollments, 'enrolment')}`;

  async function send() {
    const done = await request<Schemas['EventsDeleted']>('DELETE', path);
    const later = done.pending_nodes.map((node) => `; node ${String(node)} deletes its files as soon as it can`);
    toast(`${counted(done)} deleted${later.join('')}`);
    ondeleted();
  }
</script>

<Dialog title="Delete {person}" submit="Delete" danger confirm={person} onsubmit={send} {onclose}>
  <Loaded of={found}>
    {#snippet children(all)}
      <p>
        This deletes {counted(all)}, on all devices that your rights are for. It cannot be undone. Backups keep what
        they have, and the audit log keeps the id.
      </p>
    {/snippet}
  </Loaded>
  {#if mayUnenrol}
    <Field label="Enrolments">
      <select bind:value={unenrols}>
        <option value={true}>Delete them too: boxes forget the face</option>
        <option value={false}>Keep them: new events will come</option>
      </select>
    </Field>
  {/if}
</Dialog>
