<!-- @component Connects, alerts and updates on the time axis of a chart. Touch and keyboard users open the list. -->
<script lang="ts">
  import { clock } from '$lib/clock.svelte';
  import { plural } from '$lib/format';
  import { Status, Time } from '$lib/ui';
  import type { Mark } from './marks';
  import { MARKS } from './view';

  let { marks, from, to }: { marks: Mark[]; from: number; to: number } = $props();
</script>

<section aria-label="Marks">
  {#each new Set(marks.map(({ kind }) => kind).sort()) as kind (kind)}
    <strong aria-hidden="true">{MARKS[kind]}</strong>
    <div class="lane" aria-hidden="true">
      {#each marks.filter((mark) => mark.kind === kind) as { time, tone, text }, at (at)}
        <span style:left="{(100 * (time - from)) / (to - from)}%">
          <Status {tone} label="{text}, {clock.format(time * 1000)}" bare />
        </span>
      {/each}
    </div>
  {/each}
  <details>
    <summary>{plural(marks.length, 'mark')}</summary>
    <ol>
      {#each marks.toReversed() as { time, tone, text, href }, at (at)}
        <li class="row">
          <Status {tone} label="" bare />
          <svelte:element this={href ? 'a' : 'span'} {href} class="grow"><bdi>{text}</bdi></svelte:element>
          <span class="muted"><Time at={new Date(time * 1000).toISOString()} absolute /></span>
        </li>
      {/each}
    </ol>
  </details>
</section>

<style>
  section {
    font-size: 0.75rem;
  }

  strong,
  .lane {
    display: block;
    margin: 0 var(--margin) 0 var(--gutter);
  }

  .lane {
    position: relative;
    height: 14px;
    line-height: 14px;
    background: linear-gradient(var(--border) 0 0) center / 100% 1px no-repeat;
  }

  .lane span {
    position: absolute;
    translate: -50%;
  }

  summary {
    padding: 3px 0;
  }

  ol {
    padding: 0;
  }

  li {
    flex-wrap: nowrap;
    min-height: 24px;
    overflow-wrap: anywhere;
  }
</style>
