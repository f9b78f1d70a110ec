<!-- @component The reasons why devices are down, with their likely cause. -->
<script lang="ts">
  import type { Schemas } from '../api';
  import { DOWN_QUERY } from '../fleet';
  import { capitalize, count } from '../format';
  import { FAULT_DOMAINS, faultDomainOf, reasonText } from '../presence';
  import { allOf, term } from '../query';
  import { link } from '../router.svelte';

  let { reasons, query = '' }: { reasons: Schemas['ValueCount'][]; query?: string } = $props();
</script>

<table class="table">
  <thead><tr><th>Reason</th><th>Likely cause</th><th class="num">Devices</th></tr></thead>
  <tbody>
    {#each reasons as { value, count: devices } (value)}
      {const reason = $derived(value.toUpperCase())}
      {const faultDomain = $derived(faultDomainOf(reason))}
      <tr>
        <th scope="row">
          <a href={link.devices(allOf(query, DOWN_QUERY, term('reason', reason)))}>{capitalize(reasonText(reason))}</a>
        </th>
        <td>
          {#if faultDomain}<span
              class={['chip', { bad: faultDomain === 'cluster' }]}
              title={FAULT_DOMAINS[faultDomain].advice}
            >
              {FAULT_DOMAINS[faultDomain].short}
            </span>{/if}
        </td>
        <td class="num">{count(devices)}</td>
      </tr>
    {/each}
  </tbody>
</table>
