<script lang="ts">
  import { api, ok } from '$lib/api';
  import { clock } from '$lib/clock.svelte';
  import { load } from '$lib/load.svelte';
  import DeleteResource from '$lib/parts/DeleteResource.svelte';
  import Pager from '$lib/parts/Pager.svelte';
  import { link, router } from '$lib/router.svelte';
  import { session } from '$lib/session.svelte';
  import { Button, Card, Empty, Loaded, Status, Time } from '$lib/ui';
  import TokenForm from './TokenForm.svelte';

  const tokens = load(
    (signal) =>
      ok(api.GET('/api/v1/tokens', { params: { query: { cursor: router.param('cursor') || undefined } }, signal })),
    { on: ['catalog'] },
  );
  let isNew = $state(false);
</script>

<Card flush title="Tokens">
  {#snippet actions()}
    {#if session.may('tokens', 'write')}<Button small icon="plus" onclick={() => (isNew = true)}>New token</Button>{/if}
  {/snippet}
  <Loaded of={tokens}>
    {#snippet children({ items, next })}
      {#if items.length === 0}
        <Empty title="No tokens yet" command="umbel token create deploy --user admin">
          Programs authenticate with an API token instead of a password.
        </Empty>
      {:else}
        <table class="table">
          <thead>
            <tr>
              <th>Name</th><th class="wide-only">User</th><th class="wide-only">Roles</th><th>Last used</th><th
                class="wide-only"
              >
                Expires
              </th>
              <th><span class="sr-only">Actions</span></th>
            </tr>
          </thead>
          <tbody>
            {#each items as { name, spec, last_used_at } (name)}
              <tr>
                <th scope="row"><a class="truncate" href={link.resource('tokens', name)}>{name}</a></th>
                <td class="wide-only"><span class="truncate">{spec.user}</span></td>
                <td class="wide-only">
                  <span class="row">
                    {#each spec.roles ?? ['all roles of the user'] as role (role)}<span class="chip">
                        {role}
                      </span>{/each}
                    {#if spec.devices}<code>{spec.devices}</code>{/if}
                    {#if spec.aws}<span class="chip">AWS credentials</span>{/if}
                  </span>
                </td>
                <td class="muted">
                  {#if last_used_at}<Time at={last_used_at} hourly />{:else}never{/if}
                </td>
                <td class="muted wide-only">
                  {#if !spec.expires_at}never
                  {:else if Date.parse(spec.expires_at) < clock.now}<Status tone="bad" label="expired" />
                  {:else}<Time at={spec.expires_at} />{/if}
                </td>
                <td class="num"><DeleteResource small kinds="tokens" {name} ondone={tokens.reload} /></td>
              </tr>
            {/each}
          </tbody>
        </table>
        <Pager {next} />
      {/if}
    {/snippet}
  </Loaded>
</Card>

{#if isNew}<TokenForm ondone={tokens.reload} onclose={() => (isNew = false)} />{/if}
