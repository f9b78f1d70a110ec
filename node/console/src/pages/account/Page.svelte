<script lang="ts">
  import { action } from '$lib/action.svelte';
  import { api, ok } from '$lib/api';
  import Sessions from '$lib/parts/Sessions.svelte';
  import { session } from '$lib/session.svelte';
  import { toast } from '$lib/toast.svelte';
  import { Button, Card, Dialog, Field, Page, Problem } from '$lib/ui';

  const VERBS = ['read', 'write', 'delete'];

  const hasSession = $derived(session.me?.by === 'session');
  // Areas with the same permissions share a line.
  const permissions = $derived.by(() => {
    const areas: Record<string, string[]> = {};
    for (const [area, verbs] of Object.entries(session.me?.rights ?? {})) {
      const said = VERBS.filter((verb) => verbs[verb]).map((verb) =>
        verbs[verb] === '*' ? verb : `${verb} (${verbs[verb]})`,
      );
      (areas[said.join(', ')] ??= []).push(area);
    }
    return Object.entries(areas);
  });
  const leave = action(() => session.logout());
  let passwords = $state<{ present: string; next: string; again: string }>();

  async function change() {
    if (!passwords) return;
    const { present, next, again } = passwords;
    if (next !== again) throw new Error('the new passwords do not match');
    await ok(api.PUT('/api/v1/me/password', { body: { present, next } }));
    toast('Password changed');
  }
</script>

<Page title={session.me?.name ?? 'Account'}>
  {#snippet actions()}
    {#if hasSession}
      <Button onclick={() => (passwords = { present: '', next: '', again: '' })}>Change password…</Button>
      <Button pending={leave.pending} onclick={() => leave.run()}>Log out</Button>
    {:else}
      <Button variant="primary" href="/login">Log in</Button>
    {/if}
  {/snippet}
  <Problem error={leave.error} />
  {#if session.me?.by === 'local'}
    <p class="notice info">
      You have local access to this node without a login. Log in to manage users, tokens and CAs, or to read the audit
      log.
    </p>
  {/if}
  <Card title="Your permissions">
    <dl class="facts">
      {#each permissions as [verbs, areas] (verbs)}<dt>{verbs}</dt>
        <dd>{areas.join(', ')}</dd>
      {:else}<dt>None</dt>
        <dd>Ask an administrator for a role.</dd>{/each}
    </dl>
  </Card>
  {#if hasSession}<Sessions />{/if}
  <p class="muted">
    <a href="/reference">API reference</a> ·
    <a href="/licenses.txt" target="_blank">Third-party licenses</a>
  </p>
</Page>

{#if passwords}
  <Dialog title="Change password" submit="Change" onsubmit={change} onclose={() => (passwords = undefined)}>
    <Field label="Current password">
      <input bind:value={passwords.present} type="password" required autocomplete="current-password" />
    </Field>
    <Field label="New password" hint="Changing the password ends your other sessions.">
      <input bind:value={passwords.next} type="password" required autocomplete="new-password" />
    </Field>
    <Field label="Repeat new password">
      <input bind:value={passwords.again} type="password" required autocomplete="new-password" />
    </Field>
  </Dialog>
{/if}
