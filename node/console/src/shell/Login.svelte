<script lang="ts">
  import { onMount } from 'svelte';
  import { action } from '$lib/action.svelte';
  import { request, type Schemas } from '$lib/api';
  import { router } from '$lib/router.svelte';
  import { session } from '$lib/session.svelte';
  import { Button, Card, Command, Field, Problem } from '$lib/ui';
  import Logo from './Logo.svelte';

  let name = $state('');
  let password = $state('');
  let hasProvider = $state(false);

  /** After the login, open the page that the user requested. */
  const destination = $derived(router.path === '/login' ? '/' : router.here);

  const enter = action(async (code?: string) => {
    const next = destination;
    if (code) session.adopt(await request<Schemas['Me']>('POST', '/api/v1/login/link', { body: { code } }));
    else await session.login(name.trim(), password);
    router.go(next, { replace: true });
  });

  onMount(() => {
    // The code of a login link is in the fragment, which reaches no server log. Also remove it from the history.
    const code = new URLSearchParams(location.hash.slice(1)).get('code');
    if (code) {
      router.go(router.here, { replace: true });
      void enter.run(code);
    }
    request<{ oidc: boolean }>('GET', '/api/v1/login').then(
      (ways) => (hasProvider = ways.oidc),
      () => undefined,
    );
  });

  function send(event: SubmitEvent) {
    event.preventDefault();
    void enter.run();
  }
</script>

<svelte:head><title>Log in · Umbel</title></svelte:head>

<main class="stack">
  <Logo />
  <Card>
    <form class="stack" onsubmit={send}>
      <h1>Log in</h1>
      {#if session.hasEnded}<p class="notice info">Your session has ended. Log in to continue.</p>{/if}
      <Field label="User name">
        <input
          bind:value={name}
          {@attach (input) => input.focus()}
          required
          autocomplete="username"
          autocapitalize="off"
        />
      </Field>
      <Field label="Password">
        <input bind:value={password} type="password" required autocomplete="current-password" />
      </Field>
      <Problem error={enter.error} />
      <Button type="submit" variant="primary" pending={enter.pending}>Log in</Button>
      {#if hasProvider}
        <Button href="/api/v1/login/oidc?return_to={encodeURIComponent(destination)}">
          Log in with single sign-on
        </Button>
      {/if}
    </form>
  </Card>
  <details>
    <summary class="muted">No account yet?</summary>
    <div class="stack tight">
      <p class="muted">Run this command on a node's machine:</p>
      <Command text="umbel user add NAME --role admin" />
    </div>
  </details>
</main>

<style>
  main {
    max-width: 372px;
    margin: 0 auto;
    padding: 16vh 16px 16px;
  }

  form {
    padding: 8px;
  }

  summary {
    padding: 4px 0;
  }
</style>
