<!-- @component A page of several parts, of which it offers those that somebody may read. -->
<script lang="ts">
  import type { Snippet } from 'svelte';
  import { session } from '../session.svelte';
  import { Card, Empty, Page, Tabs } from '../ui';

  interface Props {
    title: string;
    base: string;
    parts: { name: string; label: string; area: string }[];
    /** The part that the address names. */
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
      <Empty title="Your role does not reach here">
        {#if session.me?.by === 'local'}<a href="/login">Log in</a> to see more.{:else}Ask an administrator.{/if}
      </Empty>
    </Card>
  {:else}
    <Card><Empty title="There is no such page" /></Card>
  {/if}
</Page>
