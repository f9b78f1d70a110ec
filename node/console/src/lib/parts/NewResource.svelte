<!-- @component Creates a resource of any kind from JSON. -->
<script lang="ts">
  import { untrack } from 'svelte';
  import { catalog } from '../catalog';

  import { parseObject, pretty } from '../json';
  import { kindOf, nounOf, pageOf } from '../kinds';
  import { router } from '../router.svelte';
  import { toast } from '../toast.svelte';
  import { Dialog, Field } from '../ui';
  import JsonEditor from '../ui/JsonEditor.svelte';
  import Members from './Members.svelte';

  let { kinds, called = '', onclose }: { kinds: string; called?: string; onclose: () => void } = $props();

  const kind = $derived(kindOf(kinds));
  let name = $state(untrack(() => called));
  let text = $state(untrack(() => pretty(kind.example)));

  async function create() {
    const made = await catalog.create(kinds, name.trim(), parseObject(text, 'the spec'));
    toast(`Created ${nounOf(kinds)} ${made.name}`);
    router.go(pageOf(kinds, made.name));
  }
</script>

<Dialog wide title="New {nounOf(kinds)}" submit="Create" onsubmit={create} {onclose}>
  <p class="muted">{kind.about}</p>
  <Field label="Name"><input bind:value={name} required spellcheck="false" autocapitalize="off" /></Field>
  <JsonEditor bind:value={text} label="Spec" rows={12} />
  <Members {kinds} />
</Dialog>
