<script lang="ts">
  import { router } from '$lib/router.svelte';
  import { session } from '$lib/session.svelte';
  import { Button, Card, Field, Page, Tabs } from '$lib/ui';
  import Publish from './Publish.svelte';
  import Retained from './Retained.svelte';
  import SlowConsumers from './SlowConsumers.svelte';
  import Trace from './Trace.svelte';
  import Watch from './Watch.svelte';

  const ALL = { client: 'MQTT client', retained: 'Retained messages', trace: 'Trace', slow: 'Slow consumers' };
  const offered = $derived(Object.entries(ALL).filter(([key]) => key === 'slow' || session.may('clients', 'write')));
  const tab = $derived((offered.find(([key]) => key === router.param('tab')) ?? offered[0])?.[0]);
  const device = $derived(router.param('device'));
  let typed = $derived(device);
</script>

<Page title="Live tools">
  <Tabs tabs={offered.map(([key, label]) => ({ label, href: `/tools?tab=${key}`, current: key === tab }))} />
  {#if tab === 'client'}
    <div class="sides"><Watch /><Publish /></div>
  {:else if tab === 'retained'}
    <Retained />
  {:else if tab === 'trace'}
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
  {:else}
    <SlowConsumers />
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
