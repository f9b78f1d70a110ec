<!-- @component How many devices a rollout would reach, by a dry run at the node. -->
<script lang="ts">
  import { plural } from '../format';
  import type { Load } from '../load.svelte';
  import { Problem } from '../ui';

  let { trial }: { trial: Load<number | null> } = $props();
</script>

<div role="status">
  {#if trial.error}
    <Problem error={trial.error} />
  {:else if trial.value === undefined}
    <p class="notice idle">{trial.loading ? 'Counting…' : 'Fill in the form to see how many devices this reaches.'}</p>
  {:else if trial.value === null}
    <p class="notice warn">Not all nodes answer, so nobody can say how many devices this reaches.</p>
  {:else}
    <p class="notice info">This reaches <strong>{plural(trial.value, 'device')}</strong>.</p>
  {/if}
</div>
