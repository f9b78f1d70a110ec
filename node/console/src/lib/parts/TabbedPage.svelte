<!-- @component A page with tabs. Shows only the tabs that the user has permission to read. -->
<script lang="ts">
  import type { Snippet } from 'svelte';
  import { session } from '../session.svelte';
  import { Card, Empty, Page, Tabs } from '../ui';

  interface Props {
    title: string;
    base: string;
    parts: { name: string; label: string; area: string }[];
    /** The tab named in the URL. */
    asked: string | undefined;
    children: Snippet<[string]>;
  }

  let { title, base, parts, asked, children }: Props = $props();
  const offered = $derived(parts.filter(({ area }) => session.may(area)));
  const current = $derived(offered.find(({ name }) => asked === undefined || name === asked)?.name);
  const exists = $derived(asked === undefined || parts.some(({ name }) => name === asked));
</script>

<Page {title}>
  <Tabs tabs={offered.map(({ name, label }) => ({ label, href: `${base}/${name}`, current: name === current }))} />
  {#if current}
    {@render children(current)}
  {:else if exists}
    <Card>
      <Empty title="Permission denied">
        {#if session.me?.by === 'local'}<a href="/login">Log in</a> to view this page.{:else}Ask an administrator for a
          role that can view this page.{/if}
      </Empty>
    </Card>
  {:else}
    <Card><Empty title="Page not found" /></Card>
  {/if}
</Page>
