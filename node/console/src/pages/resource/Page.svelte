<script lang="ts">
  import { optional } from '$lib/api';
  import { author, catalog } from '$lib/catalog';
  import { differences } from '$lib/diff';
  import { pretty } from '$lib/json';
  import { homeOf, isKind, kindOf, pageOf } from '$lib/kinds';
  import { load } from '$lib/load.svelte';
  import DeleteResource from '$lib/parts/DeleteResource.svelte';
  import { router } from '$lib/router.svelte';
  import { session } from '$lib/session.svelte';
  import { Button, Card, Diff, Loaded, Page, Time } from '$lib/ui';
  import Editor from './Editor.svelte';
  import SinkState from './SinkState.svelte';
  import Trial from './Trial.svelte';

  let { kinds, name }: { kinds: string; name: string } = $props();

  const found = load(
    async (signal) => {
      if (!isKind(kinds)) throw new Error(`"${kinds}" is not a resource kind. Check the URL.`);
      const [resource, revisions] = await Promise.all([
        catalog.get(kinds, name, signal),
        optional(catalog.revisions(kinds, name, signal)),
      ]);
      // Hide revisions that leave the spec unchanged, such as a rollout's progress.
      const changes = (revisions?.items ?? []).map((one, at, all) => ({ ...one, before: all[at + 1]?.spec }));
      return {
        resource,
        changes: changes.filter(({ spec, before }) => !before || differences(before, spec).length > 0),
      };
    },
    { on: ['catalog'] },
  );
  const mayWrite = $derived(session.may(kinds, 'write'));
  let editor = $state<ReturnType<typeof Editor>>();
</script>

<Page title={name} crumbs={isKind(kinds) ? [[kindOf(kinds).label, homeOf(kinds)]] : []}>
  {#snippet actions()}
    {#if found.value}
      {#if !pageOf(kinds, name).startsWith('/catalog')}<Button href={pageOf(kinds, name)}>Open details</Button>{/if}
      {#if found.value.resource.revision}<DeleteResource {kinds} {name} ondone={() => router.go(homeOf(kinds))} />{/if}
    {/if}
  {/snippet}
  <Loaded of={found}>
    {#snippet children({ resource, changes })}
      {#if resource.hidden_by}
        <p class="notice warn">
          On node {resource.hidden_by.node}, a definition with the same name in {resource.hidden_by.file} overrides this resource.
        </p>
      {/if}
      <div class="grid">
        <Editor bind:this={editor} {kinds} {resource} onchange={found.reload} />
        <div class="stack">
          {#if kinds === 'sinks'}<SinkState {name} />{/if}
          {#if kinds === 'streams' || kinds === 'profiles' || kinds === 'templates' || (kinds === 'channels' && mayWrite)}<Trial
              {kinds}
              {name}
            />{/if}
          <Card title="Revisions">
            <div class="stack">
              {#each resource.revision ? changes : [] as { revision, spec, before, changed_at, changed_by }, at (revision)}
                <div class="stack tight">
                  <div class="row">
                    <span class="grow">
                      <Time at={changed_at} /> by {author(changed_by)} <span class="muted">revision {revision}</span>
                    </span>
                    {#if at > 0 && mayWrite}<Button small variant="quiet" onclick={() => editor?.edit(pretty(spec))}>
                        Load into editor
                      </Button>{/if}
                  </div>
                  {#if before}<Diff {before} after={spec} />{/if}
                </div>
              {:else}
                <p class="muted">This resource is built in. After you edit it, deleting it restores the default.</p>
              {/each}
            </div>
          </Card>
        </div>
      </div>
    {/snippet}
  </Loaded>
</Page>
