<script lang="ts">
  import { STATES, type State } from '../presence';
  import Status from './Status.svelte';

  let { state }: { state: State } = $props();
</script>

<Status {...STATES[state]} />
