<!-- @component Uploads a firmware file. The node checks it against the SHA-256 that the browser computes. -->
<script lang="ts">
  import { raw } from '../api';
  import ValueInput from '../device/ValueInput.svelte';
  import { link, router } from '../router.svelte';
  import { Button, Dialog, Field } from '../ui';

  const BYTES_MAX = 2 ** 30;

  let { onclose }: { onclose: () => void } = $props();

  let name = $state('');
  let version = $state('');
  let signature = $state('');
  const types = $state(['']);
  let files = $state<FileList>();

  async function upload(): Promise<boolean> {
    const body = files?.[0];
    if (!body || body.size > BYTES_MAX) throw new Error('Choose a file of at most 1 GiB.');
    const digest = new Uint8Array(await crypto.subtle.digest('SHA-256', await body.arrayBuffer()));
    const sha256 = Array.from(digest, (byte) => byte.toString(16).padStart(2, '0')).join('');
    const device_types = types.map((type) => type.trim()).filter(Boolean);
    const query = { version: version.trim(), device_types, sha256, signature: signature.replace(/\s/g, '') };
    const headers = { 'Content-Type': 'application/octet-stream' };
    await raw('PUT', `/api/v1/artifacts/${encodeURIComponent(name.trim())}/content`, { query, headers, body });
    router.go(link.resource('artifacts', name.trim()));
    return true;
  }
</script>

<Dialog title="Upload firmware" submit="Upload" onsubmit={upload} {onclose}>
  <Field label="Name"><input bind:value={name} required placeholder="Example: door-2.1" spellcheck="false" /></Field>
  <Field label="Version" hint="The version that a device reports after the installation.">
    <input bind:value={version} required spellcheck="false" />
  </Field>
  <div class="fields">
    {#each types.keys() as index (index)}
      <Field
        label={index ? `Device type ${index + 1}` : 'Device type'}
        hint={index
          ? undefined
          : 'Rollouts skip other types. If empty, a new artifact allows all devices, and an existing one keeps its types.'}
      >
        <ValueInput field="type" bind:value={types[index]} />
      </Field>
    {/each}
  </div>
  <div><Button small icon="plus" onclick={() => types.push('')}>Add type</Button></div>
  <Field label="File"><input type="file" bind:files required /></Field>
  <Field label="Signature" hint="Optional, in Base64. Devices verify it with their own key.">
    <textarea bind:value={signature} rows="2" class="mono" spellcheck="false"></textarea>
  </Field>
</Dialog>
