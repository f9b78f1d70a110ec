<!-- @component Recorded certificates. With `waiting`, only those that are pending approval. -->
<script lang="ts">
  import { action } from '$lib/action.svelte';
  import { api, ok, type Schemas } from '$lib/api';
  import { clock } from '$lib/clock.svelte';
  import { capitalize, plural, humanize } from '$lib/format';
  import { load } from '$lib/load.svelte';
  import Filter from '$lib/parts/Filter.svelte';
  import Pager from '$lib/parts/Pager.svelte';
  import { link, router } from '$lib/router.svelte';
  import { session } from '$lib/session.svelte';
  import { toast } from '$lib/toast.svelte';
  import { Button, Card, Dialog, Empty, Loaded, Problem, Status, Time, type Tone } from '$lib/ui';
  import Expiry from './Expiry.svelte';

  type Certificate = Schemas['Certificate'];
  type Verb = 'activate' | 'deactivate' | 'revoke';

  let { waiting }: { waiting: boolean } = $props();

  const STATUSES = {
    '': 'Any status',
    active: 'Active',
    inactive: 'Inactive',
    pending_activation: 'Pending',
    revoked: 'Revoked',
  };
  const TONES: Record<string, Tone> = { active: 'ok', pending_activation: 'warn', revoked: 'bad' };

  const param = (name: string) => router.param(name) || undefined;
  const certificates = load(
    (signal) => {
      const status = waiting ? 'pending_activation' : param('status');
      const ends = { ends_from: param('ends_from'), ends_before: param('ends_before') };
      const query = {
        status: status ? [status] : undefined,
        device: param('device'),
        cursor: param('cursor'),
        limit: 50,
        ...ends,
      };
      return ok(api.GET('/api/v1/certificates', { params: { query }, signal }));
    },
    { every: 30 },
  );
  const isNarrowed = $derived(['status', 'device', 'ends_from', 'ends_before', 'cursor'].some(param));
  let asked = $state<{ verb: Verb; certificate: Certificate }>();

  const called = (one: Certificate) => one.device ?? one.common_name ?? one.id.slice(0, 12);
  const hasEnded = (one: Certificate) => one.status === 'active' && Date.parse(one.not_after ?? '') < clock.now;

  async function change(verb: Verb, certificate: Certificate) {
    const done = await ok(
      api.POST(`/api/v1/certificates/{id}/${verb}`, { params: { path: { id: certificate.id } }, body: {} }),
    );
    const out = done.disconnected.length > 0 ? ` and disconnected ${plural(done.disconnected.length, 'client')}` : '';
    const left =
      done.remaining.length > 0 ? `. Still connected until their node responds: ${done.remaining.join(', ')}` : '';
    toast(`${capitalize(verb)}d the certificate of ${called(certificate)}${out}${left}`);
    certificates.reload();
  }

  const direct = action(change);
</script>

{#if !waiting}<Expiry />{/if}
<Card flush title={waiting ? 'Pending approval' : 'Recorded certificates'}>
  {#snippet actions()}
    {#if isNarrowed}<Button small variant="quiet" href={router.path}>Clear filters</Button>{/if}
    <Filter name="device" label="Device" />
    {#if !waiting}<Filter name="status" label="Status" options={STATUSES} />{/if}
  {/snippet}
  <Problem error={direct.error} />
  <Loaded of={certificates}>
    {#snippet children({ items, next })}
      {#if items.length > 0}
        <table class="table">
          <thead>
            <tr>
              <th>Device</th><th>Status</th><th class="wide-only">ID</th><th class="wide-only">Origin</th>
              <th class="wide-only">{waiting ? 'Since' : 'Last used'}</th><th class="wide-only">Expires</th>
              <th><span class="sr-only">Actions</span></th>
            </tr>
          </thead>
          <tbody>
            {#each items as certificate (certificate.id)}
              {const { id, status, device } = $derived(certificate)}
              <tr>
                <th scope="row">
                  {#if device && !waiting}<a class="truncate" href={link.device(device)}>{device}</a>
                  {:else}<bdi class="truncate">{called(certificate)}</bdi>{/if}
                  {#if certificate.other_devices}
                    <span class="muted" title={certificate.other_devices.join(', ')}>
                      and {certificate.other_devices.length} more
                    </span>
                  {:else if certificate.client_ids === 'any'}
                    <span class="muted">any client ID</span>
                  {/if}
                </th>
                <td>
                  {#if hasEnded(certificate)}<Status tone="bad" label="expired" />
                  {:else}<Status
                      tone={TONES[status] ?? 'idle'}
                      label={status === 'pending_activation' ? 'pending' : humanize(status)}
                    />{/if}
                </td>
                <td class="mono muted wide-only" title={id}>{id.slice(0, 12)}</td>
                <td class="muted wide-only">{certificate.origin}</td>
                <td class="wide-only">
                  <Time at={waiting ? certificate.made_at : certificate.last_used} hourly={!waiting} />
                </td>
                <td class="wide-only" title={certificate.not_after}>{certificate.not_after?.slice(0, 10)}</td>
                <td class="num">
                  {#if status !== 'revoked' && session.may('certificates', 'write')}
                    {#if status === 'active'}
                      <Button small variant="quiet" onclick={() => (asked = { verb: 'deactivate', certificate })}>
                        Deactivate…
                      </Button>
                    {:else}
                      <Button small onclick={() => direct.run('activate', certificate)}>
                        {waiting ? 'Approve' : 'Activate'}
                      </Button>
                    {/if}
                    <Button small variant="quiet" onclick={() => (asked = { verb: 'revoke', certificate })}>
                      Revoke…
                    </Button>
                  {/if}
                </td>
              </tr>
            {/each}
          </tbody>
        </table>
      {:else if isNarrowed || next}
        <p class="muted">No matching certificates{next ? ' on this page. The next page may have some' : ''}.</p>
      {:else if waiting}
        <Empty title="No pending devices">
          A new device waits here for approval if its CA has <code>newcomers: register</code> and no template.
        </Empty>
      {:else}
        <Empty title="No recorded certificates" command="umbel ctl certificate add door-7.pem">
          A certificate from a trusted CA works even if it is not recorded. To block such a device, open its page and
          select Revoke on the Certificates tab.
        </Empty>
      {/if}
      <Pager {next} />
    {/snippet}
  </Loaded>
</Card>

{#if asked}
  {const { verb, certificate } = $derived(asked)}
  {const label = $derived(verb === 'revoke' ? 'Revoke' : 'Deactivate')}
  <Dialog
    title="{label} the certificate of {called(certificate)}"
    submit={label}
    danger
    confirm={verb === 'revoke' ? 'revoke' : undefined}
    onsubmit={() => change(verb, certificate)}
    onclose={() => (asked = undefined)}
  >
    <p>
      All nodes close the connections that use this certificate, and reject it {verb === 'revoke'
        ? 'permanently'
        : 'until you activate it again'}.
    </p>
    <p class="mono muted">{certificate.id}</p>
  </Dialog>
{/if}
