<!-- @component Tabs, each with its own URL. -->
<script lang="ts">
  let { tabs, label = 'Sections' }: { tabs: { label: string; href: string; current: boolean }[]; label?: string } =
    $props();
</script>

{#if tabs.length > 0}
  <nav aria-label={label}>
    {#each tabs as tab (tab.href)}
      <a href={tab.href} aria-current={tab.current ? 'page' : undefined}>{tab.label}</a>
    {/each}
  </nav>
{/if}

<style>
  nav {
    display: flex;
    flex-wrap: wrap;
    gap: 0 min(18px, 3vw);
    border-bottom: 1px solid var(--border);
  }

  a {
    margin-bottom: -1px;
    padding: 6px 0;
    border-bottom: 2px solid transparent;
    color: var(--muted);
    font-weight: 500;
    text-decoration: none;
    white-space: nowrap;
  }

  a:hover,
  a[aria-current] {
    color: var(--text);
  }

  a[aria-current] {
    border-color: var(--accent);
  }
</style>
