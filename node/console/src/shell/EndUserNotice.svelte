<!-- @component Replaces the console for an end user, because almost all of its requests would fail. -->
<script lang="ts">
  import { action } from '$lib/action.svelte';
  import { session } from '$lib/session.svelte';
  import { Button, Card, Problem } from '$lib/ui';

  let { name }: { name: string } = $props();
  const logout = action(() => session.logout());
</script>

<Card>
  <div class="stack">
    <h1>This console is for staff</h1>
    <p>
      You are logged in as <strong><bdi>{name}</bdi></strong>, which is a customer account. To see and control your
      devices, use your vendor's app.
    </p>
    <Problem error={logout.error} />
    <div class="row"><Button pending={logout.pending} onclick={() => logout.run()}>Log out</Button></div>
  </div>
</Card>
