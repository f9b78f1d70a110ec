<!--
@component
Edits `desired` beside `reported`, as JSON or in the form of a schema. Shows live updates until the user types, and
detects conflicting writes.
-->
<script lang="ts">
  import { untrack } from 'svelte';
  import { action } from '$lib/action.svelte';
  import { asError, type Schemas } from '$lib/api';
  import { parseExact, parseObject, pretty } from '$lib/json';
  import { mergePatch, applyPatch } from '$lib/merge-patch';
  import { toast } from '$lib/toast.svelte';
  import { Button, Card, Diff, Problem, Status } from '$lib/ui';
  import JsonEditor from '$lib/ui/JsonEditor.svelte';
  import { rejectionOf, shadowDelta, writeDesired, type Shadow, type Violation } from './shadow';
  import { applyEdits, shadowFields, type FieldTexts } from './shadow-form';
  import { dottedPath } from './shadow-history';
  import ShadowForm from './ShadowForm.svelte';

  interface Props {
    id: string;
    name: string;
    shadow: Shadow;
    contract?: Schemas['ShadowContract'];
    mayWrite: boolean;
    onchange: () => void;
  }

  let { id, name, shadow, contract, mayWrite, onchange }: Props = $props();

  /** The shadow that the edit is based on. */
  let base = $state.raw(untrack(() => shadow));
  let text = $state(untrack(() => pretty(shadow.desired)));
  /** The current shadow, after a conflict with another writer. */
  let theirs = $state.raw<Shadow>();
  /** The form's input, which applies on top of `text`. */
  let edits = $state.raw<FieldTexts>({});
  let isForm = $state(untrack(() => shadowFields(contract?.desired, {}).length > 0));
  /** The last write. Its error or warning applies only while the editor shows the same state. */
  let submitted = $state.raw<{ desired: unknown; warning?: Violation }>();

  const parsed = $derived.by(() => {
    try {
      return { value: parseObject(text.trim() || '{}', 'The desired state') };
    } catch (error) {
      return { error: asError(error) };
    }
  });
  const fields = $derived(shadowFields(contract?.desired, parsed.value));
  const draft = $derived(applyEdits(parsed.value, fields, edits));
  const isValid = $derived(!parsed.error && Object.keys(draft.errors).length === 0);
  const change = $derived(isValid ? mergePatch(base.desired, draft.desired) : undefined);
  const desired = $derived(applyPatch(base.desired, change));
  const isTouched = $derived(text !== pretty(base.desired) || !isValid || change !== undefined);
  const isSubmitted = $derived(isValid && mergePatch(submitted?.desired, desired) === undefined);
  const warning = $derived(isSubmitted ? submitted?.warning : undefined);
  const open = $derived(shadowDelta(shadow));

  function adopt(next: Shadow, desired = next.desired) {
    [base, text, theirs] = [next, pretty(desired), undefined];
    edits = {};
  }

  function switchView() {
    text = pretty(desired);
    edits = {};
    isForm = !isForm;
  }

  $effect(() => {
    const next = shadow;
    untrack(() => isTouched || adopt(next));
  });

  const save = action(async () => {
    const written = desired;
    submitted = { desired: written };
    const result = await writeDesired(id, name, base, written);

    theirs = result.conflict;
    if (!theirs) {
      // A read turns `21.0` into `21`, which must not look like another change.
      const saved = parseExact(pretty(written));
      submitted = { desired: saved, warning: result.warning };
      adopt({ ...base, desired: saved });
      toast('Shadow saved');
    }
    onchange();
  });
  const saveError = $derived(isSubmitted ? save.error : undefined);
</script>

<div class="grid">
  <Card title="Desired">
    {#snippet actions()}
      {#if isForm || contract?.desired}<Button small disabled={!isValid} onclick={switchView}>
          {isForm ? 'Show JSON' : 'Show form'}
        </Button>{/if}
    {/snippet}
    <div class="stack">
      {#if contract?.desired}
        <p class="muted">
          The type <bdi>{contract.type}</bdi>
          {contract.validation === 'warn' ? 'only warns about' : 'rejects'} values that violate its schema.
        </p>
      {/if}
      {#if isForm}
        <ShadowForm
          {fields}
          bind:edits
          syntaxErrors={draft.errors}
          rejection={rejectionOf(saveError)}
          {warning}
          {shadow}
          readonly={!mayWrite || save.pending}
        />
      {:else}
        <JsonEditor bind:value={text} label="Desired" readonly={!mayWrite} />
      {/if}
      {#if parsed.error}<p class="notice warn">{parsed.error.message}</p>{/if}
      {#if warning}
        <p class="notice warn" role="status">
          Saved with a schema warning: <code>{dottedPath(warning.pointer) || 'desired'}</code>
          {warning.detail}
        </p>
      {:else if contract?.violation}
        <p class="notice warn">
          The stored state violates the schema: <code>{dottedPath(contract.violation.pointer) || 'desired'}</code>
          {contract.violation.detail}
        </p>
      {/if}
      {#if change !== undefined}
        <div class="stack tight">
          <h3>Your change</h3>
          <Diff before={base.desired} after={desired} />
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
          <Button variant="primary" disabled={!isValid} onclick={() => adopt(next, applyPatch(next.desired, change))}>
            Reapply my change
          </Button>
          <Button onclick={() => adopt(next)}>Discard my change</Button>
        </div>
      {:else if mayWrite}
        <Problem error={saveError} />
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
