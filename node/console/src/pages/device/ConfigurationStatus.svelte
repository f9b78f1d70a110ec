<!-- @component The device's desired and reported configuration, and their differences. -->
<script lang="ts">
  import { api, ok, optional, type Schemas } from '$lib/api';
  import { isObject } from '$lib/json';
  import { load } from '$lib/load.svelte';
  import { link } from '$lib/router.svelte';
  import { session } from '$lib/session.svelte';
  import { Card, Diff, Problem, Status } from '$lib/ui';
  import { CLASSIC, shadowDelta } from './shadow';

  let { id, device }: { id: string; device: Schemas['Device'] } = $props();

  const wanted = load(
    (signal) =>
      optional(
        ok(api.GET('/api/v1/devices/{id}/config', { params: { path: { id }, query: { origin: true } }, signal })),
      ),
    { on: ['attributes', 'catalog'], every: 10 },
  );
  const shadow = load(
    async (signal) =>
      session.may('shadows')
        ? optional(
            ok(api.GET('/api/v1/devices/{id}/shadows/{name}', { params: { path: { id, name: CLASSIC } }, signal })),
          )
        : undefined,
    { on: ['shadow'] },
  );

  const should = $derived(wanted.value?.config_version);
  const reported = $derived(isObject(wanted.value?.reported) ? wanted.value.reported : {});
  const refusal = $derived(
    isObject(reported.config_error) && reported.config_error.version === should ? reported.config_error : undefined,
  );
  /** An origin is either a configuration with its version, or an attribute of the device. */
  const sources = $derived.by(() => {
    const origins = Object.values(isObject(wanted.value?.origin) ? wanted.value.origin : {}).map(String);
    return [...new Set(origins.filter((origin) => origin.includes(' ')).map((origin) => origin.split(' ')[0] ?? ''))];
  });
  const open = $derived(shadow.value && shadowDelta(shadow.value));
</script>

<Card title="Configuration">
  <div class="stack">
    <Problem error={wanted.error ?? shadow.error} />
    <dl class="facts">
      <dt>Desired</dt>
      <dd class="row">
        {#if should}<strong>{should}</strong>{:else if !wanted.loading && !wanted.error}<span class="muted">
            No configuration applies
          </span>{/if}
        {#each sources as name (name)}<a href={link.configuration(name)}>{name}</a>{/each}
      </dd>
      {#if should || device.configuration}
        <dt>Reported</dt>
        <dd class="row">
          {#if device.configuration}<strong>{device.configuration}</strong>{/if}
          {#if refusal}
            <Status tone="bad" label="rejected {should}" /><bdi>{String(refusal.reason ?? '')}</bdi>
          {:else if should && reported.version === should}
            <Status tone="ok" label="up to date" />
          {:else if should}
            <Status tone="warn" label="has not confirmed {should}" />
          {/if}
        </dd>
      {/if}
      <dt>Firmware</dt>
      <dd>
        {#if device.firmware_version}<bdi>{device.firmware_version}</bdi>{:else}<span class="muted">
            Not reported
          </span>{/if}
      </dd>
      {#if shadow.value}
        <dt>Shadow</dt>
        <dd class="row">
          <a href="{link.device(id)}?tab=shadows">version {shadow.value.version}</a>
          <Status tone={open ? 'warn' : 'ok'} label={open ? 'reported differs from desired' : 'in sync'} />
        </dd>
      {/if}
    </dl>
    {#if open}<Diff before={open.reported} after={open.desired} />{/if}
  </div>
</Card>
