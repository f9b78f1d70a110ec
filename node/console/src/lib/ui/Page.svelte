<!-- @component The frame of every page: title, breadcrumbs and actions. -->
<script lang="ts">
  import type { Snippet } from 'svelte';

  interface Props {
    title: string;
    crumbs?: [label: string, href: string][];
    /** Shown beside the title, such as a state or a count. */
    meta?: Snippet;
    actions?: Snippet;
    children: Snippet;
  }

  let { title, crumbs = [], meta, actions, children }: Props = $props();
</script>

<svelte:head><title>{title} · Umbel</title></svelte:head>

<div class="stack">
  <div class="head row">
    <div class="name">
      {#if crumbs.length > 0}
        <nav aria-label="Breadcrumb">
          {#each crumbs as [label, href] (href)}<a {href}>{label}</a><span aria-hidden="true">/</span>{/each}
        </nav>
      {/if}
      <h1><bdi>{title}</bdi></h1>
      {@render meta?.()}
    </div>
    {#if actions}<div class="row">{@render actions()}</div>{/if}
  </div>
  {@render children()}
</div>

<style>
  .head {
    justify-content: space-between;
    min-height: 30px;
  }

  .name {
    display: flex;
    flex-wrap: wrap;
    align-items: baseline;
    gap: 2px 12px;
    min-width: 0;
  }

  nav {
    display: flex;
    flex-wrap: wrap;
    gap: 0 8px;
    overflow-wrap: anywhere;
    margin-right: -4px;
    color: var(--muted);
    font-size: 1.25rem;
    letter-spacing: -0.015em;
    line-height: 1.3;
  }

  nav a {
    color: inherit;
  }
</style>
