<script lang="ts">
  import { catalog } from '../catalog';
  import { words } from '../format';
  import { kindOf } from '../kinds';
  import { session } from '../session.svelte';
  import { toast } from '../toast.svelte';
  import { Button, Dialog } from '../ui';

  let { kinds, name, small, ondone }: { kinds: string; name: string; small?: boolean; ondone: () => void } = $props();

  const AFTERWARDS: Record<string, string> = {
    users: 'Their tokens and sessions end at once.',
    tokens: 'Programs that show it are refused at once.',
    rollouts: 'Its executions go, too, and with them the way back. Devices keep what they got.',
    configurations: 'Devices keep the last configuration that they got.',
    authorities: 'Certificates that it signed are not trusted any more, unless a node’s own configuration trusts it.',
    sinks: 'What waits in its spool is not delivered.',
  };
  let isOpen = $state(false);

  async function remove() {
    await catalog.remove(kinds, name);
    toast(`${name} is deleted`);
    ondone();
  }
</script>

{#if session.may(kinds, 'delete')}
  {#if small}
    <Button
      small
      variant="quiet"
      icon="trash"
      aria-label="Delete {name}"
      title="Delete"
      onclick={() => (isOpen = true)}
    />
  {:else}
    <Button variant="danger" onclick={() => (isOpen = true)}>Delete…</Button>
  {/if}
{/if}

{#if isOpen}
  <Dialog
    title="Delete the {words(kindOf(kinds).singular)} {name}"
    submit="Delete"
    danger
    confirm={name}
    onsubmit={remove}
    onclose={() => (isOpen = false)}
  >
    <p>This cannot be undone. {AFTERWARDS[kinds]}</p>
  </Dialog>
{/if}
