<!-- @component One alert. Links in notifications open a confirmation with `?action=`; opening a link changes nothing. -->
<script lang="ts">
  import { action } from '$lib/action.svelte';
  import { api, ok, optional, request } from '$lib/api';
  import { capitalize, count } from '$lib/format';
  import { load } from '$lib/load.svelte';
  import Description from '$lib/parts/Description.svelte';
  import { reasonText } from '$lib/presence';
  import { link, router } from '$lib/router.svelte';
  import { session } from '$lib/session.svelte';
  import { toast } from '$lib/toast.svelte';
  import { Button, Card, Dialog, Field, Loaded, Page, Presence, Problem, Status, Time } from '$lib/ui';
  import { severityTone, causeLabel, stateTone, type Alert } from './alert';
  import Deliveries from './Deliveries.svelte';

  let { id }: { id: string } = $props();
  const DURATIONS = { '30m': '30 minutes', '2h': '2 hours', '8h': '8 hours', '24h': '24 hours', '7d': '7 days' };
  const DEVICES_SHOWN = 8;
  let form = $state({ comment: '', duration: '2h' });

  const path = $derived(`/api/v1/alerts/${encodeURIComponent(id)}`);
  const alert = load((signal) => request<Alert>('GET', path, { signal }), { on: ['catalog'], every: 5 });
  const q = $derived(alert.value?.state === 'resolved' ? undefined : alert.value?.query);
  const silenceName = $derived(alert.value?.state === 'silenced' ? alert.value.silenced_by : undefined);
  const devices = load(
    async (signal) =>
      q && session.may('devices')
        ? ok(api.GET('/api/v1/devices', { params: { query: { q, limit: DEVICES_SHOWN } }, signal }))
        : undefined,
    { on: ['presence'] },
  );
  const silence = load(
    async (signal) =>
      silenceName
        ? optional(
            request<{ spec: { ends_at: string; comment?: string } }>('GET', `/api/v1/silences/${silenceName}`, {
              signal,
            }),
          )
        : undefined,
    { on: ['catalog'] },
  );
  const mayAct = $derived(
    session.may('alerts', 'write') && alert.value !== undefined && alert.value.state !== 'resolved',
  );
  const asked = $derived(mayAct ? router.param('action') : '');
  const close = () => router.set({ action: null });

  async function submitAction(verb: 'acknowledge' | 'silence') {
    const body = {
      comment: form.comment.trim() || undefined,
      duration: verb === 'silence' ? form.duration : undefined,
    };
    await request('POST', `${path}/${verb}`, { body });
    toast(verb === 'silence' ? 'Silenced' : 'Acknowledged');
    form.comment = '';
    alert.reload();
  }

  const unsilence = action(async () => {
    await request('DELETE', `/api/v1/silences/${silenceName ?? ''}`);
    alert.reload();
  }, 'Silence ended');
</script>

<Page title="Alert {id}" crumbs={[['Alerts', '/alerts']]}>
  {#snippet meta()}{#if alert.value}<Status
        tone={stateTone(alert.value.state)}
        label={alert.value.state}
      />{/if}{/snippet}
  {#snippet actions()}
    {#if mayAct && alert.value?.state === 'firing'}<Button
        variant="primary"
        icon="check"
        onclick={() => router.set({ action: 'acknowledge' })}
      >
        Acknowledge
      </Button>{/if}
    <!-- Another silence may cover more than this alert. -->
    {#if silenceName && silenceName !== `alert-${id}`}
      <Button href={link.resource('silences', silenceName)}>Silenced by {silenceName}</Button>
    {:else if silenceName && session.may('silences', 'delete')}
      <Button pending={unsilence.pending} onclick={() => unsilence.run()}>End silence</Button>
    {:else if mayAct && !silenceName}
      <Button onclick={() => router.set({ action: 'silence' })}>Silence</Button>
    {/if}
  {/snippet}

  <Problem error={unsilence.error} />
  <Loaded of={alert}>
    {#snippet children(one)}
      <section class="notice stack tight {stateTone(one.state)}" aria-label="Cause">
        <p class="headline"><strong><bdi><Description text={one.summary} /></bdi></strong></p>
        {#if causeLabel(one)}<p>
            <strong>{causeLabel(one)}</strong>: <Description
              text={one.cause_detail ?? ''}
            />.{#if one.cause === 'ours' && session.may('cluster')}
              <a href="/cluster">Check the nodes.</a>{/if}
          </p>{/if}
        {#if one.incomplete}<p>Some shards did not respond, so more devices may be affected.</p>{/if}
        <p class="row muted notes">
          <span>Started <Time at={one.since} /></span>
          {#if one.resolved_at}<span>Resolved <Time at={one.resolved_at} /></span>{/if}
          {#if one.acknowledged_by}<span>Acknowledged by <bdi>{one.acknowledged_by}</bdi></span>{/if}
          {#if silence.value}<span>Silenced until <Time at={silence.value.spec.ends_at} absolute /></span>{/if}
        </p>
      </section>
      <div class="grid">
        {#if q}
          <Card title="Devices" flush>
            {#snippet actions()}
              <Button small icon="map" href="/map?q={encodeURIComponent(q)}">Map</Button>
              <Button small href={link.devices(q)}>
                All {one.count == null || one.incomplete ? 'devices' : count(one.count)}
              </Button>
            {/snippet}
            <Problem error={devices.error} />
            <table class="table">
              <thead><tr><th>Device</th><th class="wide-only">Site</th><th>State</th><th>Since</th></tr></thead>
              <tbody>
                {#each devices.value?.items ?? [] as device (device.id)}
                  <tr>
                    <td><a class="truncate" href={link.device(device.id)}>{device.id}</a></td>
                    <td class="wide-only">
                      {#if device.site}<a class="truncate" href={link.site(device.site)}>
                          <bdi>{device.site}</bdi>
                        </a>{/if}
                    </td>
                    <td title={reasonText(device.reason)}><Presence state={device.state} /></td>
                    <td class="nowrap"><Time at={device.since} /></td>
                  </tr>
                {/each}
              </tbody>
            </table>
          </Card>
        {/if}
        <div class="stack">
          <Card title="Rule">
            <dl class="facts">
              <dt>Name</dt>
              <dd class="row">
                <a href={link.resource('alert-rules', one.rule)}>{one.rule}</a><span class="chip {severityTone(one)}">
                  {one.severity}
                </span>
              </dd>
              {#if one.description}<dt>Description</dt>
                <dd><bdi>{one.description}</bdi></dd>{/if}
              {#if one.group}<dt>{capitalize(one.by ?? 'group')}</dt>
                <dd><bdi>{one.group}</bdi></dd>{/if}
              {#if !q && one.examples?.length}<dt>Examples</dt>
                <dd><bdi>{one.examples.join(', ')}</bdi></dd>{/if}
            </dl>
          </Card>
          <Card title="Timeline">
            <ol class="stack tight">
              {#each one.timeline.toReversed() as step, index (index)}
                <li>
                  <div class="row">
                    <Status tone={stateTone(step.state)} label={step.state} /><span class="grow muted">
                      {#if step.by}by <bdi>{step.by}</bdi>{/if}
                    </span><span class="muted"><Time at={step.at} /></span>
                  </div>
                  {#if step.detail}<p class="muted"><bdi><Description text={step.detail} /></bdi></p>{/if}
                </li>
              {/each}
            </ol>
          </Card>
        </div>
      </div>
      <Deliveries alert={id} />
    {/snippet}
  </Loaded>
</Page>

{#if asked === 'acknowledge' || asked === 'silence'}
  {const verb = $derived(asked)}
  <Dialog
    title="{capitalize(verb)} alert {id}"
    submit={capitalize(verb)}
    onsubmit={() => submitAction(verb)}
    onclose={close}
  >
    <p><bdi>{alert.value?.summary}</bdi></p>
    {#if verb === 'silence'}
      <Field label="Duration" hint="The alert sends no notifications during this time.">
        <select bind:value={form.duration}>
          {#each Object.entries(DURATIONS) as [value, label] (value)}<option {value}>{label}</option>{/each}
        </select>
      </Field>
    {/if}
    <Field label="Comment (optional)"><input dir="auto" bind:value={form.comment} /></Field>
  </Dialog>
{/if}

<style>
  .headline {
    font-size: 0.9375rem;
  }

  .notes {
    gap: 0 18px;
  }

  ol {
    padding: 0;
    list-style: none;
  }
</style>
