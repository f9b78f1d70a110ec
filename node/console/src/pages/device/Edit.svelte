<!-- @component Edits a device's record. It sends only the changed fields, and fails on a concurrent change. -->
<script lang="ts">
  import { untrack } from 'svelte';
  import { ApiError, type Schemas } from '$lib/api';
  import { draftErrors, toDraft, toRegistration } from '$lib/device/draft';
  import RecordFields from '$lib/device/RecordFields.svelte';
  import { patchDevice } from '$lib/device/registry';
  import { mergePatch } from '$lib/merge-patch';
  import { toast } from '$lib/toast.svelte';
  import { Dialog } from '$lib/ui';

  let { device, ondone, onclose }: { device: Schemas['Device']; ondone: () => void; onclose: () => void } = $props();

  const opened = untrack(() => device);
  const before = { ...toRegistration(toDraft(opened)), maintenance: opened.maintenance };
  let draft = $state(toDraft(opened));
  let maintenance = $state(opened.maintenance);

  const patch = $derived.by(() => {
    const after = { ...toRegistration(draft), maintenance };
    const changes = mergePatch(before, after) as Schemas['Registration'] | undefined;
    // The registry replaces a position as a whole.
    if (changes?.location?.gps) changes.location.gps = after.location?.gps;
    return changes;
  });

  async function save() {
    try {
      await patchDevice(opened.id, patch ?? {}, opened.revision);
      toast(`Updated ${opened.id}`);
    } catch (error) {
      if (!(error instanceof ApiError && error.status === 412)) throw error;
      const message = 'The device has changed since you opened this form. Nothing was saved. Cancel and edit it again.';
      throw new Error(message, { cause: error });
    } finally {
      ondone();
    }
  }
</script>

<Dialog
  title="Edit {opened.id}"
  wide
  submit="Save"
  changed={patch !== undefined}
  disabled={!patch || Object.keys(draftErrors(draft)).length > 0}
  onsubmit={save}
  {onclose}
>
  <RecordFields bind:draft />
  <label class="row">
    <input type="checkbox" bind:checked={maintenance} /> In maintenance: alert rules ignore this device
  </label>
  <p class="muted">An empty zone, floor or position falls back to the value that the device reported.</p>
</Dialog>
