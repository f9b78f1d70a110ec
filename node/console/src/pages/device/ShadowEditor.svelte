<!--
@component
Edits `desired` beside `reported`. Shows live updates until the user types, and detects conflicting writes.
-->
<script lang="ts">
  import { untrack } from 'svelte';
  import { action } from '$lib/action.svelte';
  import { asError } from '$lib/api';
  import { parseObject, pretty } from '$lib/json';
  import { mergePatch, applyPatch } from '$lib/merge-patch';
  import { toast } from '$lib/toast.svelte';
  import { Button, Card, Diff, Problem, Status } from '$lib/ui';
  import JsonEditor from '$lib/ui/JsonEditor.svelte';
  import { shadowDelta, writeDesired, type Shadow } from './shadow';

  interface Props {
    id: string;
    name: string;
    shadow: Shadow;
    mayWrite: boolean;
    onchange: () => void;
  }

  let { id, name, shadow, mayWrite, onchange }: Props = $props();

  /** The shadow that the edit is based on. */
  let base = $state.raw(untrack(() => shadow));
  let text = $state(untrack(() => pretty(shadow.desired)));
  /** The current shadow, after a conflict with another writer. */
  let theirs = $state.raw<Shadow>();

  const draft = $derived.by(() => {
    try {
      return { value: parseObject(text.trim() || '{}', 'The desired state') };
    } catch (error) {
      return { error: asError(error) };
    }
  });
  const change = $derived(draft.value && mergePatch(base.desired, draft.value));
  const isTouched = $derived(text !== pretty(base.desired));
  const open = $derived(shadowDelta(shadow));

  function adopt(next: Shadow, desired = next.desired) {
    [base, text, theirs] = [next, pretty(desired), undefined];
  }

  $effect(() => {
    const next = shadow;
    untrack(() => isTouched || adopt(next));
  });

  const save = action(async () => {
    const desired = applyPatch(base.desired, change);
    theirs = await writeDesired(id, name, base, desired);
    if (!theirs) {
      adopt({ ...base, desired });
      toast('Shadow saved');
    }
    onchange();
  });
</script>

<div class="grid">
  <Card title="Desired">
    <div class="stack">
      <JsonEditor bind:value={text} label="Desired" readonly={!mayWrite} />
      {#if draft.error}<p class="notice warn">{draft.error.message}</p>{/if}
      {#if change !== undefined}
        <div class="stack tight">
          <h3>Your change</h3>
          <Diff before={base.desired} after={applyPatch(base.desired, change)} />
        </div>
      {/if}
      {#if theirs}
        {const next = $derived(theirs)}
        <div class="notice warn" role="alert">
          Not saved: another client changed the desired state while you were editing.
        </div>
        <div class="stack tight">
          <h3>The other change</h3>
          <Diff before={base.desired} after={next.desired} />
        </div>
        <div class="row">
          <Button
            variant="primary"
            disabled={!draft.value}
            onclick={() => adopt(next, applyPatch(next.desired, change))}
          >
            Reapply my change
          </Button>
          <Button onclick={() => adopt(next)}>Discard my change</Button>
        </div>
      {:else if mayWrite}
        <Problem error={save.error} />
        <div class="row">
          <Button variant="primary" disabled={change === undefined} pending={save.pending} onclick={() => save.run()}>
            Save
          </Button>
          <Button disabled={!isTouched} onclick={() => adopt(shadow)}>Discard</Button>
        </div>
      {/if}
    </div>
  </Card>
  <Card title="Reported">
    {#snippet actions()}
      {#if shadow.version > 0}<Status
          tone={open ? 'warn' : 'ok'}
          label={open ? 'differs from desired' : 'in sync'}
        />{/if}
    {/snippet}
    <div class="stack">
      <pre>{pretty(shadow.reported)}</pre>
      {#if open}
        <div class="stack tight">
          <h3>Delta: not yet applied by the device</h3>
          <Diff before={open.reported} after={open.desired} />
        </div>
      {/if}
    </div>
  </Card>
</div>
