<script lang="ts">
  import { optional, type Schemas } from '$lib/api';
  import { catalog, isResourceName } from '$lib/catalog';
  import { load } from '$lib/load.svelte';
  import DeleteResource from '$lib/parts/DeleteResource.svelte';
  import ResourceDialog from '$lib/parts/ResourceDialog.svelte';
  import { term } from '$lib/query';
  import { link, router } from '$lib/router.svelte';
  import { session } from '$lib/session.svelte';
  import { Button, Page, Problem } from '$lib/ui';
  import Members from './Members.svelte';

  let { name }: { name: string } = $props();

  const encodedQuery = $derived(encodeURIComponent(term('group', name)));
  // A static group needs no definition.
  const definition = load(
    async (signal) => {
      if (!isResourceName(name) || !session.may('groups')) return undefined;
      return { resource: await optional(catalog.source<Schemas['GroupSpec']>('groups', name, signal)) };
    },
    { on: ['catalog'] },
  );
  const resource = $derived(definition.value?.resource);
  const spec = $derived(resource?.spec);
  const mayEdit = $derived(definition.value && session.may('groups', 'write'));
</script>

<Page title={name} crumbs={[['Groups', '/groups']]}>
  {#snippet meta()}{#if spec?.description}<bdi class="muted">{spec.description}</bdi>{/if}{/snippet}
  {#snippet actions()}
    {#if session.may('devices')}
      <Button icon="map" href="/map?q={encodedQuery}">Map</Button>
      <Button icon="chart" href="/telemetry?q={encodedQuery}">Telemetry</Button>
    {/if}
    {#if session.may('rollouts', 'write')}<Button icon="rollout" href="/rollouts?new=1&q={encodedQuery}">
        Roll out
      </Button>{/if}
    {#if resource}
      <Button href="{link.resource('groups', name)}/revisions">Revisions</Button>
      <DeleteResource kinds="groups" {name} {spec} ondone={() => router.go('/groups')} />
    {/if}
    {#if mayEdit}
      <Button variant="primary" icon="edit" onclick={() => router.set({ edit: '1' })}>
        {resource ? 'Edit' : 'Add details'}
      </Button>
    {/if}
  {/snippet}

  <Problem error={definition.error} retry={definition.reload} />
  {#if spec?.query || spec?.parent || spec?.policies?.length}
    <dl class="facts">
      {#if spec.query}<dt>Query</dt>
        <dd><code>{spec.query}</code></dd>{/if}
      {#if spec.parent}<dt>Parent</dt>
        <dd><a href={link.resource('groups', spec.parent)}>{spec.parent}</a></dd>{/if}
      {#if spec.policies?.length}<dt>Policies</dt>
        <dd>{spec.policies.join(', ')}</dd>{/if}
    </dl>
  {/if}
  {#if session.may('devices') && !definition.loading}
    {#key spec?.query}<Members {name} isDynamic={Boolean(spec?.query)} />{/key}
  {/if}
</Page>

{#if mayEdit && router.param('edit')}
  <ResourceDialog
    kinds="groups"
    {resource}
    called={name}
    onsaved={definition.reload}
    onclose={() => router.set({ edit: null })}
  />
{/if}
