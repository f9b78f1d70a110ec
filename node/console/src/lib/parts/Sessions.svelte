<!-- @component Login sessions of the current user, or of all users. -->
<script lang="ts">
  import { action } from '../action.svelte';
  import { request, type Schemas } from '../api';
  import { load } from '../load.svelte';
  import { router } from '../router.svelte';
  import { session } from '../session.svelte';
  import { Button, Card, Empty, Loaded, Problem, Time } from '../ui';
  import Pager from './Pager.svelte';

  let { all = false }: { all?: boolean } = $props();

  const path = $derived(all ? '/api/v1/user-sessions' : '/api/v1/sessions');
  const sessions = load(
    (signal) => request<Schemas['UserSessions']>('GET', path, { query: { cursor: router.param('cursor') }, signal }),
    { on: ['catalog'] },
  );
  const end = action(async (id: string) => {
    await request('DELETE', `${path}/${id}`);
    sessions.reload();
  }, 'Session ended');
</script>

<Card flush title="Sessions">
  <Problem error={end.error} />
  <Loaded of={sessions}>
    {#snippet children({ items, next })}
      {#if items.length === 0}
        <Empty title="No active sessions" />
      {:else}
        <table class="table">
          <thead>
            <tr>
              <th>User</th><th class="wide-only">IP address</th><th class="wide-only">Browser</th><th>Started</th><th
                class="wide-only"
              >
                Expires
              </th>
              <th><span class="sr-only">Actions</span></th>
            </tr>
          </thead>
          <tbody>
            {#each items as one (one.id)}
              <tr>
                <th scope="row"><span class="truncate">{one.user}</span></th>
                <td class="wide-only">{one.address}</td>
                <td class="muted wide-only"><span class="truncate" title={one.agent}>{one.agent}</span></td>
                <td><Time at={one.made_at} /></td>
                <td class="wide-only"><Time at={one.ends_at} /></td>
                <td class="num">
                  {#if one.is_this}<span class="chip">current</span>
                  {:else if !all || session.may('sessions', 'delete')}<Button small onclick={() => end.run(one.id)}>
                      End
                    </Button>{/if}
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
