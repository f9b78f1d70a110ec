<script lang="ts">
  import { api, ok, type Schemas } from '$lib/api';
  import { load } from '$lib/load.svelte';
  import DeleteResource from '$lib/parts/DeleteResource.svelte';
  import Pager from '$lib/parts/Pager.svelte';
  import { router } from '$lib/router.svelte';
  import { session } from '$lib/session.svelte';
  import { Button, Card, Empty, Loaded } from '$lib/ui';
  import UserForm from './UserForm.svelte';

  const users = load(
    (signal) =>
      ok(api.GET('/api/v1/users', { params: { query: { cursor: router.param('cursor') || undefined } }, signal })),
    { on: ['catalog'] },
  );
  const mayWrite = $derived(session.may('users', 'write'));
  let edited = $state.raw<{ user?: Schemas['UserResource'] }>();
</script>

<Card flush title="Users">
  {#snippet actions()}{#if mayWrite}<Button small icon="plus" onclick={() => (edited = {})}>
        New user
      </Button>{/if}{/snippet}
  <Loaded of={users}>
    {#snippet children({ items, next })}
      {#if items.length === 0}
        <Empty title="No users yet" command="umbel user add NAME --role operator" />
      {:else}
        <table class="table">
          <thead>
            <tr>
              <th>Name</th><th>Roles</th><th class="wide-only">Full name</th><th class="wide-only">Login method</th><th>
                <span class="sr-only">Actions</span>
              </th>
            </tr>
          </thead>
          <tbody>
            {#each items as user (user.name)}
              {const { name, spec } = $derived(user)}
              <tr>
                <th scope="row"><span class="truncate" title={name}>{name}</span></th>
                <td>
                  <span class="row">
                    {#if spec.disabled}<span class="chip bad">disabled</span>{/if}
                    {#each spec.roles ?? [] as role (role)}<span class="chip">{role}</span>{/each}
                  </span>
                </td>
                <td class="wide-only"><span class="truncate" title={spec.email} dir="auto">{spec.full_name}</span></td>
                <td class="muted wide-only">{spec.issuer ? 'single sign-on' : spec.password ? 'password' : '–'}</td>
                <td class="num">
                  {#if mayWrite}<Button
                      small
                      variant="quiet"
                      icon="edit"
                      aria-label="Edit {name}"
                      title="Edit"
                      onclick={() => (edited = { user })}
                    />{/if}
                  <DeleteResource small kinds="users" {name} ondone={users.reload} />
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

{#if edited}<UserForm user={edited.user} ondone={users.reload} onclose={() => (edited = undefined)} />{/if}
