<!--
@component
Edits a spec. Validates it with a dry run, shows the diff, and saves only if the revision is unchanged.
-->
<script lang="ts">
  import { action } from '$lib/action.svelte';
  import { author, catalog, type Resource, type Spec } from '$lib/catalog';
  import { parseObject, pretty } from '$lib/json';
  import Members from '$lib/parts/Members.svelte';
  import { session } from '$lib/session.svelte';
  import { toast } from '$lib/toast.svelte';
  import { Button, Card, Dialog, Diff, Problem } from '$lib/ui';
  import JsonEditor from '$lib/ui/JsonEditor.svelte';

  let { kinds, resource, onchange }: { kinds: string; resource: Resource; onchange: () => void } = $props();

  /** The edited text, and the spec that it is based on. Without a draft, the editor shows live updates. */
  let draft = $state.raw<{ text: string; base: string }>();
  let reviewed = $state.raw<{ spec: Spec; shown: Spec; before: Resource }>();
  const stored = $derived(pretty(resource.spec));
  const mayWrite = $derived(session.may(kinds, 'write'));
  const isChanged = $derived(draft !== undefined && draft.text !== stored);

  export function edit(text: string): void {
    draft = text === stored ? undefined : { text, base: draft?.base ?? stored };
  }

  const review = action(async () => {
    const [spec, before] = [parseObject(draft?.text ?? stored, 'the spec'), resource];
    const tried = await catalog.replace(kinds, before.name, spec, { dryRun: true, revision: before.revision });
    reviewed = { spec, shown: tried.spec, before };
  });

  async function save(spec: Spec, { name, revision }: Resource) {
    await catalog.replace(kinds, name, spec, { revision });
    toast(`Saved ${name}`);
    draft = undefined;
    onchange();
  }
</script>

<svelte:window onbeforeunload={(event) => isChanged && event.preventDefault()} />

<Card title="Spec">
  {#snippet actions()}
    {#if mayWrite}
      {#if isChanged}<Button small variant="quiet" onclick={() => (draft = undefined)}>Discard</Button>{/if}
      <Button small variant="primary" disabled={!isChanged} pending={review.pending} onclick={() => review.run()}>
        Review…
      </Button>
    {/if}
  {/snippet}
  <div class="stack">
    {#if isChanged && draft?.base !== stored}
      <p class="notice warn">
        {author(resource.changed_by)} changed this resource while you were editing. Select Review to see which changes you
        would overwrite.
      </p>
    {/if}
    <JsonEditor
      bind:value={() => draft?.text ?? stored, edit}
      label="Spec"
      readonly={!mayWrite}
      rows={Math.min(28, Math.max(8, stored.split('\n').length + 1))}
    />
    {#if isChanged}<Problem error={review.error} />{/if}
    <Members {kinds} />
  </div>
</Card>

{#if reviewed}
  {const { spec, shown, before } = $derived(reviewed)}
  <Dialog
    wide
    title="Change {before.name}"
    submit="Save"
    onsubmit={() => save(spec, before)}
    onclose={() => (reviewed = undefined)}
  >
    <Diff before={before.spec} after={shown} />
    {#if pretty(shown).includes('"set"')}<p class="muted">
        Secrets are shown as <code>set</code>, even if you changed them.
      </p>{/if}
  </Dialog>
{/if}
