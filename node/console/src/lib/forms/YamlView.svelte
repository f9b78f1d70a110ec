<!-- @component Shows a value as YAML, or as JSON if the YAML library cannot be loaded. -->
<script lang="ts">
  import { pretty } from '../json';

  let { value }: { value: unknown } = $props();
  const library = import('./yaml');
</script>

{#await library}
  <p class="muted" aria-busy="true">Loading…</p>
{:then { toYaml }}
  <pre>{toYaml(value)}</pre>
{:catch}
  <pre>{pretty(value)}</pre>
{/await}
