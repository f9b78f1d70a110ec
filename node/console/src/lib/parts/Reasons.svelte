<!-- @component The reasons why devices are down, with their likely cause. -->
<script lang="ts">
  import type { Schemas } from '../api';
  import { DOWN } from '../fleet';
  import { capital, count } from '../format';
  import { BLAME, blameOf, reasonText } from '../presence';
  import { both, term } from '../query';
  import { link } from '../router.svelte';

  let { reasons, query = '' }: { reasons: Schemas['ValueCount'][]; query?: string } = $props();
</script>

<table class="table">
  <thead><tr><th>Reason</th><th>Likely cause</th><th class="num">Devices</th></tr></thead>
  <tbody>
    {#each reasons as { value, count: devices } (value)}
      {const reason = $derived(value.toUpperCase())}
      {const blame = $derived(blameOf(reason))}
      <tr>
        <th scope="row">
          <a href={link.devices(both(query, DOWN, term('reason', reason)))}>{capital(reasonText(reason))}</a>
        </th>
        <td>
          {#if blame}<span class={['chip', { bad: blame === 'cluster' }]} title={BLAME[blame].advice}>
              {BLAME[blame].short}
            </span>{/if}
        </td>
        <td class="num">{count(devices)}</td>
      </tr>
    {/each}
  </tbody>
</table>
