<script lang="ts">
  import { catalog } from '$lib/catalog';
  import { load } from '$lib/load.svelte';
  import { session } from '$lib/session.svelte';

  let { roles = $bindable(), legend }: { roles: string[]; legend: string } = $props();

  const BUILT_IN = ['viewer', 'operator', 'admin'];
  const own = load(async (signal) => (session.may('roles') ? catalog.all('roles', signal) : []));
  const all = $derived([...new Set([...BUILT_IN, ...(own.value ?? []).map((role) => role.name), ...roles])]);

  const isEndUser = (name: string) => own.value?.some((role) => role.name === name && role.spec.end_user) ?? false;

  // Beside a staff role, a customer would have the permissions of staff.
  function toggle(role: string, isChecked: boolean) {
    const others = roles.filter((other) => other !== role);
    roles = isChecked ? [...others.filter((other) => isEndUser(other) === isEndUser(role)), role] : others;
  }
</script>

<fieldset class="row">
  <legend>{legend}</legend>
  {#each all as role (role)}<label>
      <input
        type="checkbox"
        checked={roles.includes(role)}
        onchange={(event) => toggle(role, event.currentTarget.checked)}
      />
      {role}
    </label>{/each}
</fieldset>

<style>
  fieldset {
    gap: 6px 16px;
    margin: 0;
    padding: 0;
    border: 0;
    overflow-wrap: anywhere;
  }

  legend {
    padding: 0 0 4px;
    font-weight: 500;
  }
</style>
