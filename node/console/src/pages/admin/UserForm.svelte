<script lang="ts">
  import { untrack } from 'svelte';
  import type { Schemas } from '$lib/api';
  import { catalog } from '$lib/catalog';
  import { toast } from '$lib/toast.svelte';
  import { Dialog, Field } from '$lib/ui';
  import RoleChoice from './RoleChoice.svelte';

  let { user, ondone, onclose }: { user?: Schemas['UserResource']; ondone: () => void; onclose: () => void } = $props();

  const before = untrack(() => user);
  let name = $state(before?.name ?? '');
  let fullName = $state(before?.spec.full_name ?? '');
  let email = $state(before?.spec.email ?? '');
  let roles = $state(before ? [...(before.spec.roles ?? [])] : ['viewer']);
  let disabled = $state(before?.spec.disabled ?? false);
  let password = $state('');

  async function save() {
    const spec = {
      ...before?.spec,
      full_name: fullName.trim() || undefined,
      email: email.trim() || undefined,
      roles,
      disabled: disabled || undefined,
      password: password || undefined,
    };
    if (before) await catalog.replace('users', before.name, spec, { revision: before.revision });
    else await catalog.create('users', name.trim(), spec);
    toast(`Saved user ${name}`);
    ondone();
  }
</script>

<Dialog title={before ? `Edit ${before.name}` : 'New user'} submit="Save" onsubmit={save} {onclose}>
  {#if !before}<Field label="Name">
      <input bind:value={name} required autocomplete="off" autocapitalize="off" />
    </Field>{/if}
  <div class="fields">
    <Field label="Full name"><input bind:value={fullName} dir="auto" autocomplete="off" /></Field>
    <Field label="E-mail"><input bind:value={email} autocomplete="off" /></Field>
  </div>
  {#if before?.spec.issuer}
    <p class="muted">The single sign-on provider {before.spec.issuer} manages this user's roles and password.</p>
  {:else}
    <Field
      label="Password"
      hint={before && 'Leave empty to keep the current password. A new password ends the user’s sessions.'}
    >
      <input bind:value={password} type="password" required={!before} autocomplete="new-password" />
    </Field>
    <RoleChoice legend="Roles" bind:roles />
  {/if}
  {#if before}<label class="row">
      <input type="checkbox" bind:checked={disabled} /> Disabled: the user cannot log in, and the user's tokens are rejected
    </label>{/if}
</Dialog>
