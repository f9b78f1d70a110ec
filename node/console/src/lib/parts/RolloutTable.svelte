<script lang="ts">
  import { count, humanize } from '../format';
  import { barSegments, rolloutState, sum, type RolloutStatus } from '../rollouts';
  import { link } from '../router.svelte';
  import { Bar, Status, Time } from '../ui';

  let { rollouts, brief = false }: { rollouts: RolloutStatus[]; brief?: boolean } = $props();
</script>

<table class="table">
  <thead>
    <tr>
      <th>Rollout</th>
      <th>State</th>
      <th class="progress">Progress</th>
      <th class="num wide-only">Stage</th>
      {#if !brief}
        <th class="num wide-only">Devices</th><th class="wide-only">Action</th><th class="wide-only">Changed</th>
      {/if}
    </tr>
  </thead>
  <tbody>
    {#each rollouts as rollout (rollout.name)}
      <tr>
        <th scope="row" class="name">
          <a href={link.rollout(rollout.name)} class="truncate" title={rollout.name}>{rollout.name}</a>
        </th>
        <td title={rollout.reason ?? rollout.waits_for}><Status {...rolloutState(rollout)} /></td>
        <td>
          {#if rollout.counts}<Bar parts={barSegments(rollout.counts)} />{/if}
        </td>
        <td class="num muted wide-only">{rollout.stage} of {rollout.stages}</td>
        {#if !brief}
          <td class="num wide-only">{rollout.counts ? count(sum(rollout.counts)) : ''}</td>
          <td class="muted wide-only">{humanize(rollout.action)}</td>
          <td class="muted wide-only"><Time at={rollout.history.at(-1)?.at} /></td>
        {/if}
      </tr>
    {/each}
  </tbody>
</table>

<style>
  .progress {
    width: 22%;
  }

  .name {
    width: 38%;
    max-width: 0;
  }

  .table .name a {
    max-width: none;
  }
</style>
