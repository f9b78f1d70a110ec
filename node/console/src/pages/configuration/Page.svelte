<script lang="ts">
  import { api, ok } from '$lib/api';
  import { author, catalog } from '$lib/catalog';
  import { partialCount } from '$lib/format';
  import { pretty } from '$lib/json';
  import { load } from '$lib/load.svelte';
  import Activate from '$lib/parts/Activate.svelte';
  import { allOf } from '$lib/query';
  import { link, router } from '$lib/router.svelte';
  import { session } from '$lib/session.svelte';
  import { Button, Card, Diff, Loaded, Page, Time } from '$lib/ui';
  import { activeVersion, targetQuery, versionNumber, versions, type ConfigurationSpec } from '$lib/versions';
  import NewVersion from './NewVersion.svelte';

  let { name }: { name: string } = $props();

  const resource = load((signal) => catalog.source<ConfigurationSpec>('configurations', name, signal), {
    on: ['catalog'],
  });
  const spec = $derived(resource.value?.spec);
  const devices = $derived(spec && targetQuery(spec));
  const running = load(
    async (signal) => {
      if (!devices || !session.may('devices')) return undefined;
      return ok(api.GET('/api/v1/devices/counts', { params: { query: { by: 'config_version', q: devices } }, signal }));
    },
    { on: ['catalog'], every: 5 },
  );
  const all = $derived(spec ? versions(spec) : []);
  const named = (parameter: string) => all.find((version) => version === router.param(parameter));
  const to = $derived(named('to') ?? all[0] ?? '');
  const from = $derived(named('from') ?? all[all.indexOf(to) + 1] ?? to);
  const mayWrite = $derived(session.may('configurations', 'write'));
  let isNew = $state(false);
  let activating = $state<string>();

  const runs = (version: string) =>
    running.value?.items.find(({ value }) => Number(value) === versionNumber(version))?.count ?? 0;
  const rollOut = (version: string) =>
    `/rollouts?${new URLSearchParams({ new: '1', configuration: name, version, q: devices ?? '*' })}`;
</script>

{#snippet choice(label: string, parameter: string, value: string)}
  <select aria-label={label} {value} onchange={(event) => router.set({ [parameter]: event.currentTarget.value })}>
    {#each all as version (version)}<option>{version}</option>{/each}
  </select>
{/snippet}

<Page title={name} crumbs={[['Configurations', '/configurations']]}>
  {#snippet actions()}
    {#if spec}
      <Button href="{link.resource('configurations', name)}?edit=1">{mayWrite ? 'Edit' : 'Source'}</Button>
      {#if mayWrite}<Button variant="primary" icon="plus" onclick={() => (isNew = true)}>New version</Button>{/if}
    {/if}
  {/snippet}

  <Loaded of={resource}>
    {#snippet children({ spec, changed_at, changed_by })}
      <p class="muted">
        {#if spec.description}<bdi>{spec.description}</bdi> ·{/if}
        Applies to <a href={link.devices(allOf(targetQuery(spec)))}>{devices === '*' ? 'all devices' : devices}</a> ·
        changed
        <Time at={changed_at} /> by {author(changed_by)}
      </p>
      <div class="grid">
        <Card flush title="Versions">
          <table class="table">
            <thead>
              <tr><th>Version</th><th class="num">Devices</th><th><span class="sr-only">Actions</span></th></tr>
            </thead>
            <tbody>
              {#each all as version (version)}
                <tr>
                  <th scope="row" class="nowrap">
                    <a href="?to={version}">{version}</a>
                    {#if version === activeVersion(spec)}<span class="chip ok">active</span>{/if}
                  </th>
                  <td class="num">
                    {#if runs(version) > 0}
                      <a href={link.devices(allOf(targetQuery(spec), `config_version:${version}`))}>
                        {partialCount(runs(version), running.value?.missing_shards)}
                      </a>
                    {:else if running.value}<span class="muted">
                        {partialCount(0, running.value.missing_shards)}
                      </span>{/if}
                  </td>
                  <td class="num">
                    {#if version !== activeVersion(spec)}
                      {#if session.may('rollouts', 'write')}<Button
                          small
                          href={rollOut(version)}
                          aria-label="Roll out {version}"
                        >
                          Roll out
                        </Button>{/if}
                      {#if mayWrite}<Button
                          small
                          variant="quiet"
                          aria-label="Activate {version}"
                          onclick={() => (activating = version)}
                        >
                          Activate
                        </Button>{/if}
                    {/if}
                  </td>
                </tr>
              {/each}
            </tbody>
          </table>
        </Card>
        <div class="stack">
          {#if all.length > 1}
            <Card title="Changes">
              {#snippet actions()}{@render choice('Compare from', 'from', from)} to {@render choice(
                  'Compare to',
                  'to',
                  to,
                )}{/snippet}
              <Diff before={spec.versions[from]} after={spec.versions[to]} />
            </Card>
          {/if}
          <Card title="Content of {to}"><pre>{pretty(spec.versions[to])}</pre></Card>
        </div>
      </div>
    {/snippet}
  </Loaded>
</Page>

{#if resource.value && isNew}
  <NewVersion resource={resource.value} ondone={resource.reload} onclose={() => (isNew = false)} />
{:else if resource.value && activating}
  <Activate
    resource={resource.value}
    version={activating}
    ondone={resource.reload}
    onclose={() => (activating = undefined)}
  />
{/if}
