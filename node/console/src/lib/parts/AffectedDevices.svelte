<!-- @component The number of devices that a change affects. With `atMost`, it is an upper bound. -->
<script lang="ts">
  import { plural } from '../format';
  import type { Load } from '../load.svelte';
  import { Problem } from '../ui';

  let { trial, atMost }: { trial: Load<number | null>; atMost?: boolean } = $props();
</script>

<div role="status">
  {#if trial.error}
    <Problem error={trial.error} />
  {:else if trial.value === undefined}
    <p class="notice idle">{trial.loading ? 'Counting…' : 'Fill in the form to see how many devices this affects.'}</p>
  {:else if trial.value === null}
    <p class="notice warn">
      The number of affected devices is unknown. Some shards did not respond, or your role cannot read all devices.
    </p>
  {:else}
    <p class="notice info">
      This affects {atMost && trial.value > 0 ? 'up to ' : ''}<strong>{plural(trial.value, 'device')}</strong>.
    </p>
  {/if}
</div>
