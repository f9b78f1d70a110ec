<script lang="ts">
  import { api, ok, type Schemas } from '$lib/api';
  import { capitalize, count } from '$lib/format';
  import { NODE_TONES, nodeCount } from '$lib/nodes';
  import { session } from '$lib/session.svelte';
  import { toast } from '$lib/toast.svelte';
  import { Button, Card, Dialog, Status, Time } from '$lib/ui';

  type Node = Schemas['Node'];

  let { nodes, onchange }: { nodes: Node[]; onchange: () => void } = $props();

  const ACTIONS = {
    drain: ['Drain', 'Draining moves the node’s shards and clients to other nodes. Its devices reconnect.'],
    undrain: ['Undrain', 'The node will own shards and accept clients again.'],
    remove: [
      'Remove',
      'The node leaves the cluster permanently, and its replicas and data move to other nodes. Do not remove a node that will return.',
    ],
  } as const;

  let asked = $state<{ order: keyof typeof ACTIONS; node: Node }>();
  let force = $state(false);
  const isAway = (node: Node) => node.state === 'down' || node.state === 'unreachable';
  const isMixed = $derived(new Set(nodes.flatMap((node) => node.version ?? [])).size > 1);

  async function send(order: keyof typeof ACTIONS, { id }: Node) {
    const params = { path: { node: id } };
    if (order === 'remove') await ok(api.POST('/api/v1/cluster/nodes/{node}/remove', { params, body: { force } }));
    else await ok(api.POST(`/api/v1/cluster/nodes/{node}/${order}`, { params, body: {} }));
    toast(`Node ${id} is being ${{ drain: 'drained', undrain: 'undrained', remove: 'removed' }[order]}`);
    onchange();
  }

  function confirmAction(order: keyof typeof ACTIONS, node: Node) {
    [asked, force] = [{ order, node }, false];
  }
</script>

<Card flush title="Nodes">
  <table class="table">
    <thead>
      <tr>
        <th>Node</th><th>State</th><th class="wide-only">Address</th><th class="wide-only">Version</th><th
          class="wide-only"
        >
          Started
        </th>
        <th class="num wide-only">Connections</th><th class="num wide-only">Owned shards</th><th class="num wide-only">
          Replicas
        </th><th class="num wide-only">Lag</th>
        <th><span class="sr-only">Actions</span></th>
      </tr>
    </thead>
    <tbody>
      {#each nodes as node (node.id)}
        <tr>
          <th scope="row" class="nowrap">
            Node {node.id}
            {#if node.name}<bdi class="muted wide-only">{node.name}</bdi>{/if}
            {#if node.meta === 'leader'}<span
                class="chip wide-only"
                title="Leader of the Raft group that manages cluster membership"
              >
                leader
              </span>{/if}
            {#if node.is_me}<span class="chip" title="This node serves the console">this node</span>{/if}
          </th>
          <td>
            <Status tone={NODE_TONES[node.state]} label={node.state} />
            {#each node.why as why, at (at)}<p class="muted">{capitalize(why)}</p>{/each}
            {#if nodes.length > 1 && !isAway(node)}
              <p class={node.safe_to_stop ? 'muted' : 'warn toned'}>
                {node.stop_blocked ? `Do not stop: ${node.stop_blocked}` : 'Safe to stop'}
              </p>
            {/if}
          </td>
          <td class="muted nowrap wide-only">{node.address ?? '–'} <bdi>{node.zone}</bdi></td>
          <td class={['wide-only', isMixed ? 'warn toned' : 'muted']}>{node.version ?? '–'}</td>
          <td class="muted wide-only"><Time at={node.started_at} /></td>
          <td class="num wide-only">{nodeCount(node, 'connections')}</td>
          <td class="num wide-only">{nodeCount(node, 'owned')}</td>
          <td class="num wide-only">{count(node.copies)}</td>
          <td class="num wide-only">{nodeCount(node, 'lag')}</td>
          <td class="num">
            {#if nodes.length > 1 && session.may('cluster', 'write')}
              {#if node.draining}<Button
                  small
                  aria-label="Undrain node {node.id}"
                  onclick={() => confirmAction('undrain', node)}
                >
                  Undrain…
                </Button>
              {:else if !isAway(node)}<Button
                  small
                  aria-label="Drain node {node.id}"
                  onclick={() => confirmAction('drain', node)}
                >
                  Drain…
                </Button>{/if}
              {#if node.drained || isAway(node)}
                <Button
                  small
                  variant="danger"
                  aria-label="Remove node {node.id}"
                  onclick={() => confirmAction('remove', node)}
                >
                  Remove…
                </Button>
              {/if}
            {/if}
          </td>
        </tr>
      {/each}
    </tbody>
  </table>
</Card>

{#if asked}
  {const { order, node } = $derived(asked)}
  <Dialog
    title="{ACTIONS[order][0]} node {node.id}"
    submit={ACTIONS[order][0]}
    changed={false}
    danger={order === 'remove'}
    confirm={order === 'undrain' ? undefined : `node ${node.id}`}
    onsubmit={() => send(order, node)}
    onclose={() => (asked = undefined)}
  >
    <p>{ACTIONS[order][1]}</p>
    {#if order === 'drain' && node.stop_blocked}<p class="warn toned">Do not stop it: {node.stop_blocked}.</p>{/if}
    {#if order === 'remove' && isAway(node)}
      <label class="row">
        <input type="checkbox" bind:checked={force} /> Force: remove the node now, and lose its history, attachments and undelivered
        sink records
      </label>
    {/if}
  </Dialog>
{/if}
