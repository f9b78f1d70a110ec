<!-- @component Issues a certificate, offers it as a download, and waits for the device. The key exists only here. -->
<script lang="ts">
  import { onMount, untrack } from 'svelte';
  import { action } from '../action.svelte';
  import { api, ok, type Schemas } from '../api';
  import { download } from '../download';
  import { tar } from '../tar';
  import { Button, Command, Dialog, Problem, Time } from '../ui';
  import FirstConnect from './FirstConnect.svelte';
  import { snippets } from './snippets';

  let { device, validFor, onclose }: { device: Schemas['Device']; validFor: string; onclose: () => void } = $props();

  const before = untrack(() => device);
  const { id } = before;
  // tar takes a name with a colon for a remote host, and Windows does not allow it.
  const folder = `device-${id.replaceAll(':', '_')}`;
  let issued = $state.raw<Schemas['IssuedCertificate']>();
  let isSaved = $state(false);
  let chosen = $state(0);

  const issue = action(async () => {
    const body = { valid_for: validFor || undefined };
    issued = await ok(api.POST('/api/v1/devices/{id}/certificates', { params: { path: { id } }, body }));
  });
  onMount(() => void issue.run());

  const pems = $derived({
    'device.pem': issued?.certificate ?? '',
    'device.key': issued?.private_key ?? '',
    'ca.pem': issued?.ca ?? '',
  });
  const scripts = $derived.by(() => {
    if (!issued?.mqtt) return [];
    const { host, port, verified_by_ca } = issued.mqtt;
    return snippets({ id, host, port, apiPort: issued.api_port ?? undefined, hasCa: verified_by_ca });
  });
  const script = $derived(scripts[chosen]);

  function save() {
    const files = { ...pems, ...Object.fromEntries(scripts.map(({ file, text }) => [file, text])) };
    download(`${folder}.tar`, tar(folder, files), 'application/x-tar');
    isSaved = true;
  }
</script>

<Dialog
  title="Connect {id}"
  wide
  changed={!isSaved && !issue.error}
  discard="You have not downloaded the private key. It cannot be shown again."
  {onclose}
>
  {#if issued}
    <h3>1. Download the certificate and key</h3>
    <p class="notice warn">The private key is available only now. Umbel does not store it.</p>
    <div class="row">
      <Button variant={isSaved ? 'plain' : 'primary'} icon={isSaved ? 'check' : 'download'} onclick={save}>
        Download files
      </Button>
      <span class="muted">The certificate expires <Time at={issued.expires_at} />.</span>
    </div>
    {#if issued.warning}<p class="notice warn">{issued.warning}</p>{/if}
    <details>
      <summary>Show the certificate, key and CA</summary>
      <div class="stack tight">
        {#each Object.entries(pems) as [name, text] (name)}<code>{name}</code><Command {text} />{/each}
      </div>
    </details>

    <h3>2. Run a client on the device</h3>
    {#if script}
      <div class="stack tight">
        <div class="row" role="group" aria-label="Client">
          {#each scripts as { label }, at (label)}
            <Button small variant="quiet" aria-pressed={at === chosen} onclick={() => (chosen = at)}>{label}</Button>
          {/each}
        </div>
        <Command text="tar xf {folder}.tar && cd {folder} && {script.interpreter} {script.file}" />
        <p class="muted"><code>{script.file}</code> sends one telemetry message:</p>
        <Command text={script.text} />
      </div>
      {#if !issued.mqtt?.verified_by_ca}
        <p class="notice info">
          Another CA signed the server certificate, so the scripts use the system's CAs instead of <code>ca.pem</code>.
        </p>
      {/if}
    {:else}
      <p class="notice warn">
        This node has no MQTT listener that accepts client certificates. Add a TLS listener to its configuration. Then
        connect with the client ID <code>{id}</code>.
      </p>
    {/if}

    <h3>3. Check the connection</h3>
    <FirstConnect {before} certificate={issued.id} />
  {:else if issue.error}
    <p>The device is registered, but no certificate was issued. Retry now, or later on the device's page.</p>
    <Problem error={issue.error} retry={issue.run} />
  {:else}
    <p class="muted" aria-busy="true">Issuing a certificate…</p>
  {/if}
</Dialog>
