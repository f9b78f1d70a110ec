<!-- @component One item under "Needs attention", with its start time, likely cause and link. -->
<script lang="ts">
  import { outage } from '$lib/fleet';
  import { capitalize } from '$lib/format';
  import { load } from '$lib/load.svelte';
  import Description from '$lib/parts/Description.svelte';
  import { FAULT_DOMAINS, reasonText } from '$lib/presence';
  import { term } from '$lib/query';
  import { Button, Status, Time } from '$lib/ui';
  import type { Issue } from './attention';

  let { issue, isFirst }: { issue: Issue; isFirst: boolean } = $props();

  const SEVERITY_LABELS = { bad: 'critical', warn: 'warning', info: 'notice', idle: 'notice', ok: 'healthy' };
  const site = $derived(issue.site);
  const found = load(async (signal) => (site === undefined ? null : outage(site && term('site', site), signal)), {
    every: 30,
  });
  const faultDomain = $derived(found.value?.faultDomain);
  const isOurs = $derived(issue.side === 'ours' || faultDomain === 'cluster');
  const side = $derived(
    faultDomain ? FAULT_DOMAINS[faultDomain].short : issue.side && (isOurs ? 'Platform' : 'Device or network'),
  );
  const since = $derived(found.value?.since ?? issue.since);
  const detail = $derived(
    found.value
      ? `${capitalize(reasonText(found.value.reason))}. ${faultDomain ? FAULT_DOMAINS[faultDomain].advice : ''}`
      : issue.detail,
  );
</script>

<li class={issue.handled ? 'idle' : issue.tone}>
  <Status bare tone={issue.tone} label={SEVERITY_LABELS[issue.tone]} />
  <div class="what">
    <strong>{issue.title}</strong>
    {#if detail}<p class="muted"><Description text={detail} /></p>{/if}
  </div>
  <div class="row more">
    {#if issue.handled}<span class="chip idle">{issue.handled}</span>{/if}
    {#if side}<span class={['chip', isOurs ? 'bad' : 'idle']}>{side}</span>{/if}
    {#if since}<span class="muted since">started <Time at={since} /></span>{/if}
    <Button small variant={isFirst && !issue.handled ? 'primary' : 'plain'} href={issue.href}>
      {issue.button}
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
