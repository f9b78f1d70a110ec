<script lang="ts">
  import { catalog, type Resource } from '$lib/catalog';
  import { clock } from '$lib/clock.svelte';
  import { session } from '$lib/session.svelte';
  import { Command, Dialog, Field } from '$lib/ui';
  import RoleChoice from './RoleChoice.svelte';

  let { ondone, onclose }: { ondone: () => void; onclose: () => void } = $props();

  const DAY_MS = 86_400_000;
  let name = $state('');
  let user = $state(session.me?.name ?? '');
  let roles = $state(['viewer']);
  let devices = $state('');
  let days = $state(90);
  let made = $state.raw<Resource>();

  async function create() {
    made = await catalog.create('tokens', name.trim(), {
      user: user.trim(),
      roles: roles.length > 0 ? roles : undefined,
      devices: devices.trim() || undefined,
      expires_at: days > 0 ? new Date(clock.now + days * DAY_MS).toISOString() : undefined,
    });
    ondone();
    return false;
  }
</script>

{#if made}
  <Dialog title="Token {made.name}" {onclose}>
    <p>
      Copy the token now. It is not shown again. Programs send it in the header <code>Authorization: Bearer …</code>.
    </p>
    <Command text={made.token ?? ''} />
  </Dialog>
{:else}
  <Dialog title="New token" submit="Create" onsubmit={create} {onclose}>
    <div class="fields">
      <Field label="Name"><input bind:value={name} required autocapitalize="off" /></Field>
      <Field label="User"><input bind:value={user} required autocapitalize="off" /></Field>
    </div>
    <RoleChoice legend="Limit to roles (default: all roles of the user)" bind:roles />
    <div class="fields">
      <Field label="Limit to devices (query)">
        <input bind:value={devices} class="mono" placeholder="Default: all devices" />
      </Field>
      <Field label="Expires">
        <select bind:value={days}>
          <option value={7}>in a week</option><option value={90}>in 90 days</option><option value={365}>
            in a year
          </option><option value={0}>never</option>
        </select>
      </Field>
    </div>
  </Dialog>
{/if}
