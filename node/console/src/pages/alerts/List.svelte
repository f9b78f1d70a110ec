<script lang="ts">
  import { request, type Schemas } from '$lib/api';
  import { capitalize } from '$lib/format';
  import { load } from '$lib/load.svelte';
  import Description from '$lib/parts/Description.svelte';
  import Pager from '$lib/parts/Pager.svelte';
  import { link, router } from '$lib/router.svelte';
  import { Card, Empty, Loaded, Status, Time } from '$lib/ui';
  import { severityTone, causeLabel, stateTone, type Alert } from './alert';

  let { state }: { state: 'open' | 'resolved' } = $props();
  const URGENCY = ['firing', 'acknowledged', 'pending', 'silenced', 'resolved'];
  const cursor = $derived(router.param('cursor'));
  const page = load(
    (signal) => request<Schemas['Alerts']>('GET', '/api/v1/alerts', { query: { state, cursor }, signal }),
    { on: ['catalog'], every: 5 },
  );
  const urgentFirst = (alerts: Alert[]) =>
    alerts.toSorted((one, other) => URGENCY.indexOf(one.state) - URGENCY.indexOf(other.state));
</script>

<Loaded of={page}>
  {#snippet children({ items, next, problems, evaluated_at })}
    {#each problems as problem, index (index)}
      <p class="notice warn">
        The rule <a href={link.resource('alert-rules', problem.rule)}>{problem.rule}</a> cannot be evaluated: {problem.detail}
      </p>
    {/each}
    <Card flush>
      {#if items.length === 0}
        <Empty title={state === 'open' ? 'No open alerts' : 'No resolved alerts'} command="umbel ctl get alert-rules">
          {#if evaluated_at}The rules were last evaluated <Time at={evaluated_at} />.{/if}
        </Empty>
      {:else}
        <ul>
          {#each urgentFirst(items) as alert (alert.id)}
            <li>
              <Status tone={stateTone(alert.state)} label={alert.state} />
              <div class="what">
                <a href={link.alert(String(alert.id))}><bdi><Description text={alert.summary} /></bdi></a>
                <div class="row muted">
                  <span class="chip {severityTone(alert)}">{alert.severity}</span>
                  {#if causeLabel(alert)}<span class="chip">{causeLabel(alert)}</span>{/if}
                  <span><Description text={alert.cause_detail ? capitalize(alert.cause_detail) : alert.rule} /></span>
                </div>
              </div>
              <span class="muted nowrap when"><Time at={alert.resolved_at ?? alert.since} /></span>
            </li>
          {/each}
        </ul>
      {/if}
      <Pager {next} />
    </Card>
  {/snippet}
</Loaded>

<style>
  ul {
    padding: 0;
    contain: inline-size;
  }

  li {
    position: relative;
    display: grid;
    grid-template-columns: 112px minmax(0, 1fr) auto;
    align-items: baseline;
    gap: 4px 12px;
    padding: 10px 14px;
    overflow-wrap: anywhere;
  }

  li + li {
    border-top: 1px solid var(--border);
  }

  li:hover {
    background: color-mix(in srgb, var(--raised) 55%, transparent);
  }

  a {
    color: inherit;
    font-weight: 550;
  }

  /* The whole row is the link, for touch screens. */
  li a::after {
    position: absolute;
    content: '';
    inset: 0;
  }

  .what .row {
    margin-top: 4px;
    gap: 4px 8px;
  }

  @media (max-width: 760px) {
    .what {
      grid-area: 2 / 1 / auto / -1;
    }

    .when {
      grid-area: 1 / 3;
    }
  }
</style>
