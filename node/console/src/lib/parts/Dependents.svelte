<!-- @component Lists the dependents that prevent the deletion of a resource. -->
<script lang="ts">
  import type { Dependent } from '../api';
  import { humanize } from '../format';
  import { KINDS, nounOf, detailUrl } from '../kinds';
  import { link } from '../links';

  let { noun, dependents }: { noun: string; dependents: Dependent[] } = $props();

  function describe({ kind, name }: Dependent): { label: string; href?: string } {
    const kinds = Object.keys(KINDS).find((plural) => KINDS[plural]?.singular === kind);
    if (kinds) return { label: nounOf(kinds), href: detailUrl(kinds, name) };
    return { label: humanize(kind), href: kind === 'device' ? link.device(name) : undefined };
  }
</script>

<div class="notice warn stack tight" role="alert">
  <p><strong>This {noun} is in use and was not deleted.</strong> Its dependents include:</p>
  <!-- A scrollable list must be reachable by keyboard. -->
  <!-- svelte-ignore a11y_no_noninteractive_tabindex -->
  <ul aria-label="Dependents" tabindex="0">
    {#each dependents as dependent, at (at)}
      {const { label, href } = $derived(describe(dependent))}
      <li>
        {label}
        {#if href}<a {href} target="_blank"><u><bdi>{dependent.name}</bdi></u></a>
        {:else}<code>{dependent.name}</code>{/if}
      </li>
    {/each}
  </ul>
  <p>
    Change or delete them first. If you delete the {noun} anyway, they are not updated and may stop working as intended.
  </p>
</div>

<style>
  ul {
    max-height: 200px;
    overflow-y: auto;
    overflow-wrap: anywhere;
  }

  li {
    padding: 3px 0;
  }
</style>
