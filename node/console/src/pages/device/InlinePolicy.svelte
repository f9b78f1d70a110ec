<!-- @component Shows, edits or detaches a policy that is stored with a certificate. -->
<script lang="ts">
  import { untrack } from 'svelte';
  import { request } from '$lib/api';
  import { parseObject, pretty } from '$lib/json';
  import { Dialog } from '$lib/ui';
  import JsonEditor from '$lib/ui/JsonEditor.svelte';

  interface Props {
    certificate: string;
    name: string;
    policy: unknown;
    mayWrite: boolean;
    onchange: () => void;
    onclose: () => void;
  }

  let { certificate, name, policy, mayWrite, onchange, onclose }: Props = $props();
  let text = $state(untrack(() => pretty(policy)));
  let detaches = $state(false);
  const verb = $derived(detaches ? 'Detach' : 'Save');

  async function submit() {
    const base = `/api/v1/certificates/${certificate}`;
    const segment = encodeURIComponent(name);
    if (detaches) await request('DELETE', `${base}/policies/${segment}`);
    else await request('PUT', `${base}/inline-policies/${segment}`, { body: parseObject(text, 'The policy') });
    onchange();
  }
</script>

<Dialog
  title="Inline policy {name}"
  submit={mayWrite ? verb : undefined}
  danger={detaches}
  changed={text !== pretty(policy)}
  wide
  onsubmit={submit}
  {onclose}
>
  <JsonEditor bind:value={text} label="Policy document" readonly={!mayWrite} />
  {#if mayWrite}
    <label><input type="checkbox" bind:checked={detaches} /> Detach and delete this policy</label>
    <p class="muted">A change applies to the open connections of this certificate.</p>
  {/if}
</Dialog>
