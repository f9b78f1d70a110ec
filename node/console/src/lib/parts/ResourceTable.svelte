<!-- @component Lists the resources of any kind, with a button to create one. -->
<script lang="ts">
  import { author, catalog } from '../catalog';
  import { fieldLabel } from '../format';
  import { formatCell, exampleCommand, kindOf, detailUrl } from '../kinds';
  import { load } from '../load.svelte';
  import { router } from '../router.svelte';
  import { session } from '../session.svelte';
  import { Button, Card, Empty, Loaded, Time } from '../ui';
  import NewButton from './NewButton.svelte';
  import Pager from './Pager.svelte';

  /** `bare` omits the title and the button, for a page that has its own. */
  let { kinds, bare }: { kinds: string; bare?: boolean } = $props();

  const kind = $derived(kindOf(kinds));
  const canRollOut = $derived(kinds === 'artifacts' && session.may('rollouts', 'write'));
  const listing = load((signal) => catalog.page(kinds, router.param('cursor'), signal), { on: ['catalog'] });
</script>

{#snippet actions()}<NewButton {kinds} />{/snippet}

<Card flush {...bare ? {} : { title: kind.label, actions }}>
  <Loaded of={listing}>
    {#snippet children({ items, next, configured = [] })}
      {const columns = $derived(kind.columns.filter((member) => items.some((one) => formatCell(one, member))))}
      {#if items.length + configured.length === 0}
        <Empty
          title="No {kinds === 'policies' ? 'custom ' : ''}{kind.label.replace(/^[A-Z](?=[a-z])/, (first) =>
            first.toLowerCase(),
          )} yet"
          command={exampleCommand(kinds)}
        >
          {kind.about}
        </Empty>
      {:else}
        <table class="table">
          <thead>
            <tr>
              <th>Name</th>
              {#each columns as member, at (member)}<th class={{ 'wide-only': at > 0 }}>
                  {member === 'rights' ? 'Permissions' : fieldLabel(member)}
                </th>{/each}
              <th class="wide-only">Changed</th>
              {#if canRollOut}<th><span class="sr-only">Actions</span></th>{/if}
            </tr>
          </thead>
          <tbody>
            {#each items as resource (resource.name)}
              <tr>
                <th scope="row">
                  <a class="truncate" title={resource.name} href={detailUrl(kinds, resource.name)}>{resource.name}</a>
                </th>
                {#each columns as member, at (member)}
                  <td class={{ 'wide-only': at > 0 }}>
                    <bdi class="truncate" title={formatCell(resource, member)}>{formatCell(resource, member)}</bdi>
                  </td>
                {/each}
                <td class="muted nowrap wide-only">
                  {#if resource.revision}<Time at={resource.changed_at} /> by {author(resource.changed_by)}{:else}built
                    in{/if}
                </td>
                {#if canRollOut}
                  <td>
                    <Button small href="/rollouts?new=1&artifact={encodeURIComponent(resource.name)}">Roll out</Button>
                  </td>
                {/if}
              </tr>
            {/each}
            {#each configured as { name, file, node } (name)}
              <tr>
                <th scope="row">{name}</th><td class="muted" colspan={columns.length + 1}>
                  Defined in {file} on node {node}
                </td>
              </tr>
            {/each}
          </tbody>
        </table>
        <Pager {next} />
      {/if}
    {/snippet}
  </Loaded>
</Card>
