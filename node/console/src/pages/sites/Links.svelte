<!-- @component The sync status of edge sites. Renders nothing if there are none. -->
<script lang="ts">
  import { api, ok } from '$lib/api';
  import { count } from '$lib/format';
  import { load } from '$lib/load.svelte';
  import { link } from '$lib/router.svelte';
  import { linkStatus, formatBacklog } from '$lib/site-links';
  import { Card, Problem, Status, Time } from '$lib/ui';

  const links = load((signal) => ok(api.GET('/api/v1/site-links', { signal })), { every: 10 });
  const items = $derived(links.value?.items ?? []);
</script>

<Problem error={links.error} />
{#if items.length > 0}
  <Card flush title={items[0]?.end === 'site' ? 'Link to the cloud' : 'Linked sites'}>
    <table class="table">
      <thead>
        <tr>
          <th>Site</th>
          <th>Link</th>
          <th>Last exchange</th>
          <th class="num">To send</th>
          <th class="num wide-only">To receive</th>
          <th class="wide-only">Last error</th>
        </tr>
      </thead>
      <tbody>
        {#each items as one (one.site)}
          <tr>
            <th scope="row"><a class="truncate" href={link.site(one.site)}>{one.site}</a></th>
            <td><Status {...linkStatus(one)} /></td>
            <td><Time at={one.last_exchange_at} /></td>
            <td class="num">{formatBacklog(one)}</td>
            <td class="num wide-only">{count(one.to_receive)}</td>
            <td class="wide-only muted" title={one.last_error?.message}><Time at={one.last_error?.at} /></td>
          </tr>
        {/each}
      </tbody>
    </table>
  </Card>
{/if}
