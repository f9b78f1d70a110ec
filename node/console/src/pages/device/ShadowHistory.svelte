<!-- @component The recent changes of a shadow's desired state, each with its author and the device's response. -->
<script lang="ts">
  import type { Schemas } from '$lib/api';
  import { plural } from '$lib/format';
  import { mergePatch } from '$lib/merge-patch';
  import { Button, Diff, Empty, Status, Time } from '$lib/ui';
  import { authorLink, dottedPath } from './shadow-history';

  interface Props {
    history: Schemas['ShadowVersions'];
    /** The current desired state. */
    desired: unknown;
    mayWrite: boolean;
    onundo: (version: number) => void;
    onrestore: (target: Schemas['ShadowVersion']) => void;
  }

  let { history, desired, mayWrite, onundo, onrestore }: Props = $props();
</script>

{#if history.items.length === 0}
  <Empty title="No recorded changes of the desired state" />
{:else}
  <ol class="stack">
    {#each history.items as entry, index (index)}
      <li class="stack tight">
        <div class="row">
          <h3>Version {entry.version}</h3>
          {#if entry.author}
            {const href = $derived(authorLink(entry.author))}
            <p>
              by {entry.author.kind}
              <bdi>
                {#if href}<a {href}>{entry.author.name}</a>{:else}<strong>{entry.author.name}</strong>{/if}
              </bdi>
              {#if entry.author.principal}authenticated as <strong><bdi>{entry.author.principal}</bdi></strong>{/if}
            </p>
            <span class="muted"><Time at={entry.at} absolute /></span>
          {:else}<span class="muted">State before the oldest recorded change</span>{/if}
          {#if entry.deleted}<span class="chip bad">shadow deleted</span>{/if}
          {#if entry.restored_from != null}
            <span class="chip info">
              restored {entry.restored_from === 0 ? 'the empty state' : `version ${entry.restored_from}`}
            </span>
          {/if}
          <span class="grow"></span>
          <!-- Many devices clear a desired value once they have applied it. Undoing that would send the value again. -->
          {#if mayWrite && entry.author && entry.author.kind !== 'device' && entry.changes.length > 0}
            <Button small aria-label="Undo version {entry.version}" onclick={() => onundo(entry.version)}>Undo…</Button>
          {/if}
          {#if mayWrite && mergePatch(desired, entry.desired) !== undefined}
            <Button small aria-label="Restore version {entry.version}" onclick={() => onrestore(entry)}>
              Restore…
            </Button>
          {/if}
        </div>
        {#each entry.changes as { pointer, before, after } (pointer)}
          <Diff path={dottedPath(pointer)} {before} {after} />
        {/each}
        {#if entry.before_hidden}
          <p class="muted">The previous values are hidden, because they may belong to another customer or device.</p>
        {/if}
        {#if !entry.author}<p class="mono">{JSON.stringify(entry.desired)}</p>{/if}
        {#if entry.warning}
          <p class="notice warn">
            Violates the schema: <code>{dottedPath(entry.warning.pointer) || 'desired'}</code>
            {entry.warning.detail}
          </p>
        {/if}
        {#if entry.status === 'followed'}
          <p class="row">
            <Status tone="ok" label="Device followed" />
            <span class="muted"><Time at={entry.followed_at} absolute /></span>
          </p>
        {:else if entry.status === 'pending'}
          <Status tone="warn" label="Waiting for the device" />
        {:else if entry.status === 'superseded'}
          <Status tone="idle" label="Replaced before the device followed" />
        {/if}
      </li>
    {/each}
  </ol>
{/if}
{#if history.dropped > 0}<p class="muted">The history no longer has {plural(history.dropped, 'older change')}.</p>{/if}

<style>
  ol {
    padding: 0;
  }

  li + li {
    padding-top: 14px;
    border-top: 1px solid var(--border);
  }
</style>
