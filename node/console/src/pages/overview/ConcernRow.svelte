<!-- @component One item under "Needs attention", with its start time, likely cause and link. -->
<script lang="ts">
  import { outage } from '$lib/fleet';
  import { capital } from '$lib/format';
  import { load } from '$lib/load.svelte';
  import Description from '$lib/parts/Description.svelte';
  import { BLAME, reasonText } from '$lib/presence';
  import { term } from '$lib/query';
  import { Button, Status, Time } from '$lib/ui';
  import type { Concern } from './attention';

  let { concern, isFirst }: { concern: Concern; isFirst: boolean } = $props();

  const WORDS = { bad: 'critical', warn: 'warning', info: 'notice', idle: 'notice', ok: 'healthy' };
  const site = $derived(concern.site);
  const found = load(async (signal) => (site === undefined ? null : outage(site && term('site', site), signal)), {
    every: 30,
  });
  const blame = $derived(found.value?.blame);
  const isOurs = $derived(concern.side === 'ours' || blame === 'cluster');
  const side = $derived(blame ? BLAME[blame].short : concern.side && (isOurs ? 'Platform' : 'Device or network'));
  const since = $derived(found.value?.since ?? concern.since);
  const detail = $derived(
    found.value ? `${capital(reasonText(found.value.reason))}. ${blame ? BLAME[blame].advice : ''}` : concern.detail,
  );
</script>

<li class={concern.handled ? 'idle' : concern.tone}>
  <Status bare tone={concern.tone} label={WORDS[concern.tone]} />
  <div class="what">
    <strong>{concern.title}</strong>
    {#if detail}<p class="muted"><Description text={detail} /></p>{/if}
  </div>
  <div class="row more">
    {#if concern.handled}<span class="chip idle">{concern.handled}</span>{/if}
    {#if side}<span class={['chip', isOurs ? 'bad' : 'idle']}>{side}</span>{/if}
    {#if since}<span class="muted since">started <Time at={since} /></span>{/if}
    <Button small variant={isFirst && !concern.handled ? 'primary' : 'plain'} href={concern.href}>
      {concern.button}
    </Button>
  </div>
</li>

<style>
  li {
    display: grid;
    grid-template-columns: auto minmax(0, 1fr) auto;
    align-items: baseline;
    gap: 6px 10px;
    padding: 10px 14px;
    border-top: 1px solid var(--border);
  }

  li:first-child {
    border-top: 0;
  }

  .what {
    overflow-wrap: anywhere;
  }

  strong {
    font-size: 0.875rem;
  }

  .more {
    align-self: center;
    gap: 6px 12px;
  }

  .more :global(a) {
    min-width: 98px;
  }

  .since {
    min-width: 104px;
  }

  @media (max-width: 900px) {
    li {
      grid-template-columns: auto minmax(0, 1fr);
    }

    .more {
      grid-column: 2;
    }
  }
</style>
