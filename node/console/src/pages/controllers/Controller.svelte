<!-- @component One controller's connectors: sensors from the metadata, and components from its shadow. -->
<script lang="ts">
  import { api, ok } from '$lib/api';
  import { isObject } from '$lib/json';
  import { load } from '$lib/load.svelte';
  import { link } from '$lib/router.svelte';
  import { session } from '$lib/session.svelte';
  import { Button, Card, Empty, Loaded, Page, Presence, Time } from '$lib/ui';
  import { CLASSIC, readShadow } from '../device/shadow';
  import ComponentRow from './ComponentRow.svelte';
  import { components, formatReading, formatMac } from './controller';

  let { id }: { id: string } = $props();

  const device = load((signal) => ok(api.GET('/api/v1/devices/{id}', { params: { path: { id } }, signal })), {
    on: ['presence'],
  });
  const state = load(
    async (signal) => {
      const [wiring, shadow] = await Promise.all([
        ok(api.GET('/api/v1/devices/{id}/wiring', { params: { path: { id } }, signal })),
        session.may('shadows') ? readShadow(id, CLASSIC, signal) : undefined,
      ]);
      const reported = isObject(shadow?.reported) ? shadow.reported : {};
      const names = new Set([
        ...wiring.connectors.map(({ connectornumber }) => `J${connectornumber}`),
        ...Object.keys(reported).filter((name) => /^J\d+$/.test(name)),
      ]);
      const connectors = [...names].sort().map((name) => ({
        name,
        pins: wiring.connectors.find(({ connectornumber }) => `J${connectornumber}` === name)?.pins ?? [],
        components: components(isObject(reported[name]) ? reported[name] : {}),
      }));
      return { ...wiring, connectors };
    },
    // Poll often, because a strike stays on for only a few seconds.
    { every: 1 },
  );
</script>

<Page title={state.value?.devicename ?? formatMac(id)} crumbs={[['Controllers', '/controllers']]}>
  {#snippet meta()}
    {#if device.value}<Presence state={device.value.state} />{/if}
    {#if state.value?.devicename}<span class="mono muted">{formatMac(id)}</span>{/if}
  {/snippet}
  {#snippet actions()}<Button href={link.device(id)}>Timeline and certificates</Button>{/snippet}
  <Loaded of={state}>
    {#snippet children({ deviceid, connectors })}
      {#if deviceid == null}
        <p class="notice warn">
          This MAC address is not in the <a href="/controllers/metadata">metadata</a>, so Umbel cannot decode the frames
          of the controller's sensors.
        </p>
      {/if}
      <div class="grid">
        {#each connectors as { name, pins, components } (name)}
          <Card flush title="Connector {name}">
            {#if pins.length + components.length === 0}
              <Empty title="No known pins or components" />
            {:else}
              <table class="table">
                {#each pins as { pinid, position, sensor } (pinid)}
                  <tbody>
                    <tr>
                      <th colspan="3" scope="rowgroup">
                        <span class="muted">Pin {position}:</span>
                        {#if sensor}<a href={link.device(sensor.device)}>
                            <bdi>{sensor.devicename ?? sensor.device}</bdi>
                          </a>
                          {#if sensor.datapoints.length === 0}<span class="chip">no data points</span>{/if}
                        {:else}empty{/if}
                      </th>
                    </tr>
                    {#each sensor?.datapoints ?? [] as point (point.datapointid)}
                      <tr>
                        <td><bdi class="truncate">{point.metric}</bdi></td>
                        <td class="num"><bdi>{formatReading(point)}</bdi></td>
                        <td class="num muted"><Time at={point.at} /></td>
                      </tr>
                    {/each}
                  </tbody>
                {/each}
                <tbody>
                  {#each components as component (component.name)}
                    <ComponentRow {id} connector={name} {component} ondone={state.reload} />
                  {/each}
                </tbody>
              </table>
            {/if}
          </Card>
        {:else}
          <Card><Empty title="No known connectors" /></Card>
        {/each}
      </div>
    {/snippet}
  </Loaded>
</Page>
