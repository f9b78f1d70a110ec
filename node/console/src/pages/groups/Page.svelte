<script lang="ts">
  import { api, ok, type Schemas } from '$lib/api';
  import { catalog } from '$lib/catalog';
  import { count, partialCount, UNKNOWN } from '$lib/format';
  import { exampleCommand, kindOf } from '$lib/kinds';
  import { load } from '$lib/load.svelte';
  import NewButton from '$lib/parts/NewButton.svelte';
  import Pager from '$lib/parts/Pager.svelte';
  import PartialDataWarning from '$lib/parts/PartialDataWarning.svelte';
  import { link, router } from '$lib/router.svelte';
  import { session } from '$lib/session.svelte';
  import { Card, Empty, Loaded, Page, Problem } from '$lib/ui';
  import { groupRows } from './rows';

  const PAGE_SIZE = 100;
  const COUNTED_MAX = 1000;

  const defined = load(
    async (signal) => (session.may('groups') ? catalog.all<Schemas['GroupSpec']>('groups', signal) : []),
    { on: ['catalog'] },
  );
  const assigned = load(
    async (signal) => {
      const query = { by: 'group', limit: COUNTED_MAX };
      return session.may('devices') ? ok(api.GET('/api/v1/devices/counts', { params: { query }, signal })) : undefined;
    },
    { on: ['catalog'], every: 15, pace: 5 },
  );
  const missing = $derived(assigned.value?.missing_shards);
  const filter = $derived(router.param('name').trim().toLowerCase());
  const rows = $derived(
    groupRows(defined.value ?? [], assigned.value).filter(({ name }) => name.toLowerCase().includes(filter)),
  );
  const offset = $derived(Number(router.param('cursor')) || 0);
</script>

<Page title="Groups">
  {#snippet actions()}
    <input
      type="search"
      aria-label="Filter by name"
      placeholder="Filter by name"
      bind:value={() => router.param('name'), (name) => router.set({ name, cursor: null })}
    />
    <NewButton primary kinds="groups" />
  {/snippet}
  <Problem error={assigned.error} retry={assigned.reload} />
  <PartialDataWarning shards={missing} />
  <Card flush>
    <Loaded of={assigned.loading ? { ...defined, value: undefined, loading: true } : defined}>
      {#if rows.length > 0}
        <table class="table" aria-label="Groups">
          <thead>
            <tr>
              <th>Group</th><th class="wide-only">Members</th><th class="wide-only">Description</th><th class="num">
                Devices
              </th>
            </tr>
          </thead>
          <tbody>
            {#each rows.slice(offset, offset + PAGE_SIZE) as { name, spec, devices } (name)}
              <tr>
                <th scope="row"><a class="truncate" title={name} href={link.resource('groups', name)}>{name}</a></th>
                <td class="wide-only">
                  {#if spec?.query}<bdi class="truncate mono" title={spec.query}>{spec.query}</bdi>
                  {:else if session.may('groups')}<span class="muted">Added individually</span>{/if}
                </td>
                <td class="wide-only"><bdi class="truncate" title={spec?.description}>{spec?.description}</bdi></td>
                <td class="num"> {devices === undefined ? UNKNOWN : partialCount(devices, missing)}</td>
              </tr>
            {/each}
          </tbody>
        </table>
        <Pager next={offset + PAGE_SIZE < rows.length ? String(offset + PAGE_SIZE) : undefined} />
      {:else if assigned.error || missing?.length}
        <Empty title="Groups are unavailable" />
      {:else if filter}
        <Empty title="No matching groups" />
      {:else}
        <Empty title="No groups yet" command={exampleCommand('groups')}>{kindOf('groups').about}</Empty>
      {/if}
    </Loaded>
  </Card>
  {#if assigned.value?.others}
    <p class="muted">
      Only the {count(COUNTED_MAX)} largest groups are counted. A smaller one is listed only if it has a definition.
    </p>
  {/if}
</Page>
