<script lang="ts">
  import { router } from '$lib/router.svelte';
  import { session } from '$lib/session.svelte';
  import { Button, Card, Field, Page, Tabs } from '$lib/ui';
  import Publish from './Publish.svelte';
  import Trace from './Trace.svelte';
  import Watch from './Watch.svelte';

  const TABS = Object.entries({ client: 'MQTT client', trace: 'Trace' });
  const tab = $derived(router.param('tab') === 'trace' ? 'trace' : 'client');
  const device = $derived(router.param('device'));
  let typed = $derived(device);

  // Redirects the URLs that release 0.2 had for these views.
  $effect(() => {
    const asked = session.may('clients', 'write') ? router.param('tab') : 'slow';
    if (asked === 'retained' || asked === 'slow') router.go(`/broker/${asked}`, { replace: true });
  });
</script>

<Page title="Live tools">
  <Tabs tabs={TABS.map(([key, label]) => ({ label, href: `/tools?tab=${key}`, current: key === tab }))} />
  {#if tab === 'client'}
    <div class="sides"><Watch /><Publish /></div>
  {:else}
    <Card>
      <form
        class="stack"
        onsubmit={(event) => {
          event.preventDefault();
          router.set({ device: typed.trim() }, { push: true });
        }}
      >
        <Field
          label="Device"
          hint="A device ID or an MQTT client ID. You can also trace a client that has never connected successfully."
        >
          <input required data-search autocapitalize="off" spellcheck="false" bind:value={typed} />
        </Field>
        <div><Button type="submit">Open</Button></div>
      </form>
    </Card>
    {#if device}{#key device}<Trace id={device} />{/key}{/if}
  {/if}
</Page>

<style>
  .sides {
    display: grid;
    grid-template-columns: minmax(0, 1fr) 340px;
    align-items: start;
    gap: 14px;
  }

  @media (max-width: 1000px) {
    .sides {
      grid-template-columns: minmax(0, 1fr);
    }
  }
</style>
