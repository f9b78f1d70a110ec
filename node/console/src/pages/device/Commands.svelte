<!-- @component Sends commands, and lists the device's command and rollout executions. -->
<script lang="ts">
  import { action } from '$lib/action.svelte';
  import { api, ok, request, type Schemas } from '$lib/api';
  import { parseExact } from '$lib/json';
  import { humanize } from '$lib/format';
  import { load } from '$lib/load.svelte';
  import { link } from '$lib/router.svelte';
  import { session } from '$lib/session.svelte';
  import { Button, Card, Empty, Field, Loaded, Problem, Status, Time } from '$lib/ui';
  import { executionTone } from './timeline';

  type Execution = Schemas['Execution'];

  let { id, mayWrite }: { id: string; mayWrite: boolean } = $props();
  const OPEN = ['waiting', 'queued', 'sent', 'in_progress'];
  const SHOWN_MAX = 100;
  const list = $props.id();
  let form = $state({ name: '', payload: '', expires: '1h', parameters: {} as Record<string, string> });
  /** The execution ID is reused until the node responds, so that a retry is idempotent. */
  let attempt: { said: string; id: string } | undefined;

  const executions = load(
    async (signal) => {
      const options = { params: { path: { id }, query: { limit: 1000 } }, signal };
      const pages = await Promise.all([
        ok(api.GET('/api/v1/devices/{id}/commands', options)),
        ok(api.GET('/api/v1/devices/{id}/executions', options)),
      ]);
      const began = (one: Execution) => one.queued_at ?? one.updated_at;
      return pages.flatMap((page) => page.items).sort((one, other) => began(other).localeCompare(began(one)));
    },
    { on: ['execution'], every: 15 },
  );
  const defined = load(async (signal) =>
    session.may('commands')
      ? (await request<{ items: { name: string }[] }>('GET', '/api/v1/commands', { signal })).items
      : [],
  );

  const profile = load((signal) => ok(api.GET('/api/v1/devices/{id}/profile', { params: { path: { id } }, signal })), {
    on: ['catalog'],
  });
  const ofProfile = $derived(profile.value?.commands ?? []);
  const chosen = $derived(ofProfile.find(({ name }) => name === form.name));

  function payload(): unknown {
    if (chosen) {
      const given = chosen.parameters.map(({ name }) => [name, form.parameters[name]?.trim()] as const);
      return Object.fromEntries(given.filter(([, value]) => value));
    }
    try {
      return form.payload.trim() ? parseExact(form.payload) : undefined;
    } catch (error) {
      throw new Error('the payload must be valid JSON, such as {"mode": "night"}', { cause: error });
    }
  }

  const send = action(async () => {
    const said = JSON.stringify(form);
    if (attempt?.said !== said)
      attempt = { said, id: `${Date.now().toString(36)}-${Math.random().toString(36).slice(2, 8)}` };
    const body = { id: attempt.id, name: form.name.trim(), expires: form.expires, payload: payload() };
    await ok(api.POST('/api/v1/devices/{id}/commands', { params: { path: { id } }, body }));
    attempt = undefined;
    executions.reload();
  }, 'Command queued');

  const cancel = action(async (execution: string) => {
    await request('POST', `/api/v1/devices/${encodeURIComponent(id)}/commands/${execution}/cancel`, { body: {} });
    executions.reload();
  }, 'Command canceled');

  function outcome({ reason, code, result, details }: Execution): string {
    return [code, reason, result != null && JSON.stringify(result), !reason && details && JSON.stringify(details)]
      .filter(Boolean)
      .join(': ');
  }
</script>

{#if mayWrite}
  <Card title="Send a command">
    <form
      class="stack"
      onsubmit={(event) => {
        event.preventDefault();
        void send.run();
      }}
    >
      {#if ofProfile.length > 0}
        <div class="fields">
          <Field label="Name">
            <select required bind:value={form.name}>
              {#each ofProfile as { name } (name)}<option value={name}>{name}</option>{/each}
            </select>
          </Field>
          {#each chosen?.parameters ?? [] as { name, expected } (name)}
            <Field label={name} hint={expected}>
              <input autocomplete="off" autocapitalize="off" spellcheck="false" bind:value={form.parameters[name]} />
            </Field>
          {/each}
        </div>
        {#if chosen?.description}<p class="muted">{chosen.description}</p>{/if}
      {:else}
        <div class="fields">
          <Field label="Name">
            <input
              required
              {list}
              placeholder="Example: reboot"
              autocomplete="off"
              autocapitalize="off"
              bind:value={form.name}
            />
          </Field>
          <Field label="Payload (optional)">
            <input
              class="mono"
              placeholder={'Example: {"mode": "night"}'}
              spellcheck="false"
              bind:value={form.payload}
            />
          </Field>
          <Field label="Expires after">
            <select bind:value={form.expires}>
              <option value="1m">1 minute</option><option value="1h">1 hour</option><option value="24h">
                24 hours
              </option>
            </select>
          </Field>
        </div>
      {/if}
      <datalist id={list}>
        {#each defined.value ?? [] as { name } (name)}<option value={name}></option>{/each}
      </datalist>
      <Problem error={send.error} />
      <div><Button type="submit" variant="primary" pending={send.pending}>Send</Button></div>
    </form>
  </Card>
{/if}
<Problem error={cancel.error} />
<Loaded of={executions}>
  {#snippet children(all)}
    <Card title="Commands and rollouts" flush>
      {#if all.length === 0}
        <Empty title="No commands or rollouts yet" command="umbel ctl command {id} reboot --wait" />
      {:else}
        <table class="table">
          <thead>
            <tr><th>Command or rollout</th><th>State</th><th class="wide-only">Queued</th><th>Changed</th></tr>
          </thead>
          <tbody>
            {#each all.slice(0, SHOWN_MAX) as one (`${one.rollout}/${one.id}`)}
              {const isOpen = $derived(OPEN.includes(one.status))}
              <tr>
                <td>
                  {#if one.rollout}<a class="truncate" href={link.rollout(one.rollout)}>
                      Rollout {one.rollout}
                    </a>{:else}<span class="truncate" title={one.id}>{one.command}</span>{/if}
                </td>
                <td>
                  <div class="row">
                    <Status tone={executionTone(one.status)} label={humanize(one.status)} />
                    <bdi class="muted outcome">{outcome(one)}</bdi>
                    {#if isOpen && one.deadline}<span class="muted">times out <Time at={one.deadline} /></span>{/if}
                    {#if isOpen && one.id && mayWrite}<Button small onclick={() => cancel.run(one.id ?? '')}>
                        Cancel
                      </Button>{/if}
                  </div>
                </td>
                <td class="wide-only nowrap"><Time at={one.queued_at} absolute /></td>
                <td class="nowrap"><Time at={one.updated_at} /></td>
              </tr>
            {/each}
          </tbody>
        </table>
      {/if}
    </Card>
    {#if all.length > SHOWN_MAX}<p class="muted">
        Showing {SHOWN_MAX} entries. To list all commands, run <code>umbel ctl commands {id}</code>.
      </p>{/if}
  {/snippet}
</Loaded>

<style>
  .outcome {
    overflow-wrap: anywhere;
  }
</style>
