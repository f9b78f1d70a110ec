<script lang="ts">
  import { action } from '$lib/action.svelte';
  import { request } from '$lib/api';
  import { link } from '$lib/router.svelte';
  import { session } from '$lib/session.svelte';
  import { Button, Problem, Status } from '$lib/ui';
  import type { Delivery } from './alert';

  let { name, spec }: { name: string; spec: { type: string; disabled?: boolean } } = $props();
  let result = $state.raw<Delivery>();
  const test = action(async () => {
    result = undefined;
    result = await request<Delivery>('POST', `/api/v1/channels/${name}/test`, { body: {} });
  });
</script>

<tr>
  <td><a class="truncate" href={link.resource('channels', name)}>{name}</a></td>
  <td class="wide-only">{spec.type}{spec.disabled ? ', disabled' : ''}</td>
  <td aria-live="polite">
    {#if result}
      <Status tone={result.status === 'delivered' ? 'ok' : 'bad'} label={result.status} />
      {#if result.error}<p class="muted"><bdi>{result.error}</bdi></p>{/if}
    {/if}
    <Problem error={test.error} />
  </td>
  <td class="num">
    {#if session.may('channels', 'write')}<Button
        small
        aria-label="Test {name}"
        pending={test.pending}
        onclick={() => test.run()}
      >
        Test
      </Button>{/if}
  </td>
</tr>
