<!-- @component Shows an error, with the node's problem details if it has any. -->
<script lang="ts">
  import { ApiError } from '../api';
  import { capitalize } from '../format';
  import { live } from '../live.svelte';
  import Description from '../parts/Description.svelte';
  import Button from './Button.svelte';

  let { error, retry }: { error: Error | undefined; retry?: () => void } = $props();

  const problem = $derived(error instanceof ApiError ? error : undefined);
  const fields = $derived(problem?.errors ?? []);
  // The layout explains once why the node rejects requests. A failed action, which has no `retry`, keeps its error.
  const isReported = $derived(retry && problem?.status === 503 && live.state === 'broken' && live.rejection);
  const place = (pointer: string) => pointer.replace(/^#\/?/, '').replaceAll('/', '.');
</script>

{#if isReported}
  <p class="muted">Unavailable</p>
{:else if error}
  <div class="notice bad row" role="alert">
    <div class="grow">
      {#each fields as field, index (index)}
        <p>
          {#if place(field.pointer)}<code>{place(field.pointer)}</code>:{/if}
          <Description text={field.detail} />
        </p>
      {:else}
        <p><Description text={capitalize(error.message)} /></p>
      {/each}
      {#if problem?.instance && problem.status === 500}<p class="muted">Request ID: {problem.instance}</p>{/if}
    </div>
    {#if retry}<Button small onclick={retry}>Retry</Button>{/if}
  </div>
{/if}
