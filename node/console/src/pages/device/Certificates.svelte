<script lang="ts">
  import { api, ok, request, type Schemas } from '$lib/api';
  import { clock } from '$lib/clock.svelte';
  import { humanize } from '$lib/format';
  import { load } from '$lib/load.svelte';
  import RevokeDevice from '$lib/RevokeDevice.svelte';
  import { Button, Card, Dialog, Empty, Loaded, Status, Time, type Tone } from '$lib/ui';
  import InlinePolicy from './InlinePolicy.svelte';

  let { id, mayWrite, onchange }: { id: string; mayWrite: boolean; onchange: () => void } = $props();
  let doomed = $state<string>();
  let opened = $state.raw<{ certificate: string; name: string; policy: unknown }>();
  const certificates = load(
    (signal) => ok(api.GET('/api/v1/devices/{id}/certificates', { params: { path: { id } }, signal })),
    { every: 5 },
  );

  function certificateStatus({ status, not_after }: Schemas['Certificate']): { tone: Tone; label: string } {
    if (status !== 'active') return { tone: status === 'revoked' ? 'bad' : 'idle', label: humanize(status) };
    return not_after && Date.parse(not_after) < clock.now
      ? { tone: 'bad', label: 'expired' }
      : { tone: 'ok', label: status };
  }

  async function revoke(certificate: string) {
    await request('POST', `/api/v1/certificates/${certificate}/revoke`, { body: {} });
    reload();
  }

  function reload() {
    certificates.reload();
    onchange();
  }
</script>

<Card title="Certificates" flush>
  {#snippet actions()}{#if mayWrite}<RevokeDevice {id} onchange={reload} />{/if}{/snippet}
  <Loaded of={certificates}>
    {#snippet children({ items })}
      {#if items.length === 0}
        <Empty title="No recorded certificates">
          A certificate from a trusted CA works even if it is not recorded. Revoking the device can also block such
          certificates.
        </Empty>
      {:else}
        <table class="table">
          <thead>
            <tr>
              <th>ID</th><th>Status</th><th>Expires</th><th class="wide-only">Last used</th><th class="wide-only">
                Policies
              </th><th><span class="sr-only">Actions</span></th>
            </tr>
          </thead>
          <tbody>
            {#each items as one (one.id)}
              <tr>
                <td class="mono" title={one.id}>{one.id.slice(0, 8)}</td>
                <td><Status {...certificateStatus(one)} /></td>
                <td class="nowrap"><Time at={one.not_after} /></td>
                <td class="wide-only"><Time at={one.last_used} hourly /></td>
                <td class="wide-only">
                  {one.policies.filter((name) => !Object.hasOwn(one.inline_policies ?? {}, name)).join(', ')}
                  {#each Object.entries(one.inline_policies ?? {}) as [name, policy] (name)}
                    <Button small onclick={() => (opened = { certificate: one.id, name, policy })}>
                      {name.length > 24 ? `${name.slice(0, 24)}…` : name} (inline)
                    </Button>
                  {/each}
                </td>
                <td class="num">
                  {#if one.status !== 'revoked' && mayWrite}
                    <Button small aria-label="Revoke {one.id.slice(0, 8)}" onclick={() => (doomed = one.id)}>
                      Revoke
                    </Button>
                  {/if}
                </td>
              </tr>
            {/each}
          </tbody>
        </table>
      {/if}
    {/snippet}
  </Loaded>
</Card>

{#if opened}
  <InlinePolicy {...opened} {mayWrite} onchange={reload} onclose={() => (opened = undefined)} />
{/if}

{#if doomed}
  {const certificate = $derived(doomed)}
  <Dialog
    title="Revoke certificate {certificate.slice(0, 8)}"
    submit="Revoke"
    danger
    onsubmit={() => revoke(certificate)}
    onclose={() => (doomed = undefined)}
  >
    <p>
      Umbel immediately closes connections that use this certificate. This cannot be undone. The device's other
      certificates are not affected.
    </p>
  </Dialog>
{/if}
