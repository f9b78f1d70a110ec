<!-- @component Built-in views, and views saved in this browser with their columns. -->
<script lang="ts">
  import { DOWN_QUERY } from '$lib/fleet';
  import { isObject } from '$lib/json';
  import { link, router } from '$lib/router.svelte';
  import { Stored } from '$lib/stored.svelte';
  import { Button, Dialog, Field } from '$lib/ui';

  interface View {
    name: string;
    href: string;
  }

  const BUILT_IN: View[] = [
    { name: 'All', href: link.devices() },
    { name: 'Down', href: link.devices(DOWN_QUERY) },
    { name: 'Longest offline', href: `${link.devices('state:offline')}&sort=since` },
    { name: 'Flapping', href: link.devices('flapping:true') },
    { name: 'Never seen', href: link.devices('state:never') },
    { name: 'Maintenance', href: link.devices('maintenance:true') },
  ];
  const isView = (view: unknown) =>
    isObject(view) && typeof view.name === 'string' && String(view.href).startsWith('/devices');
  const saved = new Stored<View[]>(
    'views',
    [],
    (value): value is View[] => Array.isArray(value) && value.every(isView),
  );

  const isCurrent = ({ href }: View) =>
    ['q', 'search', 'sort'].every(
      (name) => (new URL(href, location.origin).searchParams.get(name) ?? '') === router.param(name),
    );
  const own = $derived(saved.value.find(isCurrent));
  let name = $state<string>();

  function forget(name: string | undefined) {
    saved.value = saved.value.filter((view) => view.name !== name);
  }

  function save() {
    const view = { name: name?.trim() ?? '', href: router.here };
    forget(view.name);
    saved.value = [...saved.value, view];
  }
</script>

<nav class="row" aria-label="Views">
  {#each [...BUILT_IN, ...saved.value] as view, at (at)}
    <a href={view.href} aria-current={isCurrent(view) ? 'page' : undefined}><bdi class="truncate">{view.name}</bdi></a>
  {/each}
  {#if own}
    <Button small variant="quiet" icon="close" onclick={() => forget(own.name)}>Delete view</Button>
  {:else if !BUILT_IN.some(isCurrent)}
    <Button small variant="quiet" icon="bookmark" onclick={() => (name = '')}>Save view</Button>
  {/if}
</nav>

{#if name !== undefined}
  <Dialog
    title="Save this view"
    submit="Save"
    disabled={!name.trim()}
    onsubmit={save}
    onclose={() => (name = undefined)}
  >
    <Field label="Name" hint="The view is saved in this browser only. To share it, copy the URL.">
      <input bind:value={name} maxlength="60" />
    </Field>
  </Dialog>
{/if}

<style>
  nav {
    gap: 2px;
    margin: -6px 0;
  }

  a {
    max-width: 200px;
    padding: 3px 9px;
    border-radius: var(--radius);
    color: var(--muted);
    font-weight: 500;
    line-height: 20px;
  }

  a[aria-current] {
    background: var(--info-soft);
    color: var(--info);
  }
</style>
