<script lang="ts">
  import { listUrl, nounOf } from '../kinds';
  import { session } from '../session.svelte';
  import { Button } from '../ui';
  import ResourceDialog from './ResourceDialog.svelte';
  import UploadArtifact from './UploadArtifact.svelte';

  let { kinds, primary }: { kinds: string; primary?: boolean } = $props();
  let isOpen = $state(false);
</script>

{#if kinds === 'tokens'}
  <!-- Only that page shows the secret of a new token. -->
  <Button small href={listUrl(kinds)}>Manage tokens</Button>
{:else if session.may(kinds, 'write')}
  <Button small={!primary} variant={primary ? 'primary' : 'plain'} icon="plus" onclick={() => (isOpen = true)}>
    {kinds === 'artifacts' ? 'Upload firmware' : `New ${nounOf(kinds)}`}
  </Button>
{/if}
{#if isOpen && kinds === 'artifacts'}<UploadArtifact onclose={() => (isOpen = false)} />
{:else if isOpen}<ResourceDialog {kinds} onclose={() => (isOpen = false)} />{/if}
