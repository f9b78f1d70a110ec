<!-- @component A door contact, button, reader, strike or siren, with its commands. -->
<script lang="ts">
  import { action } from '$lib/action.svelte';
  import { request, type Schemas } from '$lib/api';
  import { capitalize } from '$lib/format';
  import { session } from '$lib/session.svelte';
  import { toast } from '$lib/toast.svelte';
  import { Button, Problem, Status, Time } from '$lib/ui';
  import { status, type Component } from './controller';

  type ComponentCommand = [label: string, command: string, parameters: Record<string, number>];

  interface Props {
    id: string;
    connector: string;
    component: Component;
    ondone: () => void;
  }

  let { id, connector, component, ondone }: Props = $props();

  const COMMANDS = new Map<string, ComponentCommand[]>([
    [
      'strike',
      [
        ['On for 3 s', 'strike', { 'power-flag': 2, period: 3 }],
        ['On', 'strike', { 'power-flag': 1 }],
        ['Off', 'strike', { 'power-flag': 0 }],
        ['Read state', 'strike-state', {}],
      ],
    ],
    [
      'siren',
      [
        ['On', 'siren', { state: 1 }],
        ['Off', 'siren', { state: 0 }],
        ['Read state', 'siren-state', {}],
      ],
    ],
    [
      'reader',
      [
        ['Accept', 'reader-result', { result: 1 }],
        ['Reject', 'reader-result', { result: 2 }],
      ],
    ],
  ]);
  const title = $derived(capitalize(component.name.replaceAll('-', ' ')));
  const orders = $derived((session.may('devices', 'write') && COMMANDS.get(component.kind)) || []);

  const send = action(async ([, name, parameters]: ComponentCommand) => {
    const body = { name, payload: { connector, number: component.number, ...parameters } };
    const execution = await request<Schemas['Execution']>('POST', `/api/v1/devices/${id}/commands`, { body });
    if (execution.status === 'failed')
      throw new Error(execution.reason ?? 'The controller did not receive the command');
    toast(`Command sent to ${title.toLowerCase()} of ${connector}`);
    ondone();
  });
</script>

<tr>
  <th scope="row"><bdi class="truncate">{title}</bdi></th>
  <td colspan="2">
    <div class="row">
      <span class="grow state">
        {#if typeof component.state === 'boolean'}<Status {...status(component.kind, component.state)} />
        {:else if component.kind === 'reader' && typeof component.state === 'string'}
          <a href="/devices/{id}?tab=events">Read <Time at={component.state} /></a>
        {:else if typeof component.state === 'string'}<bdi class="mono" title={component.state}>
            {component.state.slice(0, 80)}
          </bdi>
        {:else if component.state == null}<span class="muted">Unknown</span>
        {:else}<bdi class="mono">{JSON.stringify(component.state)}</bdi>{/if}
      </span>
      {#if orders.length > 0}
        <div class="row" role="group" aria-label="{title} of {connector}">
          {#each orders as order (order[0])}<Button small onclick={() => send.run(order)}>{order[0]}</Button>{/each}
        </div>
      {/if}
    </div>
    <Problem error={send.error} />
  </td>
</tr>

<style>
  .state {
    min-width: 80px;
    overflow-wrap: anywhere;
  }
</style>
