<!-- @component The number of selected devices, and the operations that the user may apply to them. -->
<script lang="ts">
  import OperationDialog from '$lib/device/OperationDialog.svelte';
  import { LEAVE_GROUP, OPERATIONS, type Operation } from '$lib/device/operations';
  import { devicePermissions } from '$lib/device/permissions';
  import { count } from '$lib/format';
  import { Button, Problem } from '$lib/ui';
  import type { Selection } from './selection.svelte';

  /** `group` is the static group whose page shows the selection. */
  let { selection, group, onchange }: { selection: Selection; group?: string; onchange: () => void } = $props();

  const ids = $derived([...selection.ids]);
  const permissions = devicePermissions(() => ids);
  let chosen = $state.raw<Operation>();

  /** Failed devices stay selected for a retry. */
  function ondone(finished: string[]) {
    selection.set(finished, false);
    onchange();
  }
</script>

<Problem error={selection.all.error ?? permissions.error} />
{#if ids.length > 0}
  <section class="row" aria-label="Selection">
    <strong role="status">{count(ids.length)} selected{selection.isFull ? ' (the maximum)' : ''}</strong>
    {#each OPERATIONS.filter(({ permission, isAllowed }) => permissions.may(...permission) && (isAllowed?.() ?? true)) as operation (operation)}
      <Button small variant={operation.isIrreversible ? 'danger' : 'plain'} onclick={() => (chosen = operation)}>
        {operation.label}…
      </Button>
    {/each}
    <Button small variant="quiet" icon="close" onclick={() => selection.ids.clear()}>Clear</Button>
  </section>
{/if}
{#if chosen}
  <OperationDialog
    operation={chosen}
    group={chosen === LEAVE_GROUP ? group : undefined}
    {ids}
    {permissions}
    {ondone}
    onclose={() => (chosen = undefined)}
  />
{/if}

<style>
  /* The same height as the views that it replaces, so that the rows do not move under the pointer. */
  section {
    margin: -6px 0;
  }
</style>
