<!-- @component The progress and the results of an import. Closing it does not stop the import. -->
<script lang="ts">
  import { action } from '$lib/action.svelte';
  import { api, ok } from '$lib/api';
  import { count, plural } from '$lib/format';
  import { load } from '$lib/load.svelte';
  import { Button, Dialog, Loaded, Problem, Status, Time } from '$lib/ui';
  import ImportRows from './ImportRows.svelte';
  import { downloadCertificates, downloadFailures, isActive, processed, tone } from './imports';

  let { id, onclose }: { id: string; onclose: () => void } = $props();

  let isDeleting = $state(false);
  let withheld = $state(0);
  let hasEnded = false;
  const params = $derived({ path: { import_id: id } });
  const report = load(
    async (signal) => {
      const job = await ok(api.GET('/api/v1/device-imports/{import_id}', { params, signal }));
      if (isActive(job)) return { job, rows: [] };
      const { items } = await ok(api.GET('/api/v1/device-imports/{import_id}/failures', { params, signal }));
      hasEnded = true;
      return { job, rows: items };
    },
    { every: 1, while: () => !hasEnded },
  );

  const cancel = action(() => ok(api.POST('/api/v1/device-imports/{import_id}/cancel', { params, body: {} })));
  const saveFailures = action(() => downloadFailures(id));
  const saveKeys = action(async () => (withheld = await downloadCertificates(id)));
</script>

<Dialog
  title="Import devices"
  wide
  danger
  submit={isDeleting ? 'Delete keys' : undefined}
  onsubmit={() => ok(api.DELETE('/api/v1/device-imports/{import_id}', { params }))}
  {onclose}
>
  <Loaded of={report}>
    {#snippet children({ job, rows })}
      {const { created, updated, unchanged, failed, certificates } = $derived(job.counts)}
      <div class="row">
        <Status tone={tone(job)} label={job.state} />
        <span class="muted">{count(processed(job))} of {plural(job.total, 'row')}</span>
      </div>
      <p class="notice {failed > 0 ? 'warn' : 'info'}" role="status" aria-busy={isActive(job)}>
        {count(created)} created, {count(updated)} updated, {count(unchanged)} unchanged, {count(failed)} failed.
      </p>
      {#if job.warning}<p class="notice warn">{job.warning}</p>{/if}

      {#if isActive(job)}
        <div class="row">
          <progress class="grow" aria-label="Progress" max={job.total} value={processed(job)}></progress>
          <Button pending={cancel.pending} disabled={job.state !== 'running'} onclick={() => cancel.run()}>Stop</Button>
        </div>
        <p class="muted">
          You can close this tab, but stay logged in. To return here, select Import on the Devices page.
        </p>
      {:else}
        {#if job.state !== 'completed'}
          <p class="notice warn">
            The import ended early{job.reason ? `: ${job.reason}` : ''}. Import the file again to continue.
          </p>
        {/if}
        {#if certificates > 0}
          <p>
            Umbel stores the private keys encrypted, and only you can download them. The download expires <Time
              at={job.expires_at}
            />.
          </p>
          <div class="row">
            <Button variant="primary" icon="download" pending={saveKeys.pending} onclick={() => saveKeys.run()}>
              Download {plural(certificates, 'certificate')}
            </Button>
            <Button disabled={saveKeys.pending} onclick={() => (isDeleting = true)}>
              Delete keys from the server…
            </Button>
          </div>
        {/if}
        {#if withheld > 0}
          <p class="notice warn">The archive lacks {plural(withheld, 'device')} that you may no longer change.</p>
        {/if}
        <ImportRows label="Failed rows" {rows} total={failed} />
        {#if failed > 0}
          <div class="row">
            <Button small icon="download" pending={saveFailures.pending} onclick={() => saveFailures.run()}>
              Download failed rows
            </Button>
          </div>
        {/if}
      {/if}
    {/snippet}
  </Loaded>
  <Problem error={cancel.error ?? saveKeys.error ?? saveFailures.error} />
  {#if isDeleting}
    <p class="notice warn" role="alert">
      The keys and this report cannot be recovered. The devices are kept, and their certificates stay valid.
    </p>
  {/if}
</Dialog>
