<!-- @component Tests the connection of a sink: the unsaved `spec` if there is one, and otherwise the saved sink. -->
<script lang="ts">
  import { action } from '../action.svelte';
  import { api, ok, request, type Schemas } from '../api';
  import type { Spec } from '../catalog';
  import Description from '../parts/Description.svelte';
  import { Button, Card, Problem } from '../ui';

  /** With both, the node takes unchanged secrets from the saved sink. */
  let { name, spec, disabled }: { name?: string; spec?: Spec; disabled?: boolean } = $props();

  let tested = $state.raw<Spec>();
  let result = $state.raw<Schemas['SinkTest']>();
  const isCurrent = $derived(tested === spec && !disabled);

  const trial = action(async () => {
    tested = spec;
    result = undefined;
    result = await (name && !spec
      ? ok(api.POST('/api/v1/sinks/{name}/test', { params: { path: { name } } }))
      : request<Schemas['SinkTest']>('POST', '/api/v1/sink-tests', { body: { name, spec } }));
  });
</script>

<Card title="Test">
  <div class="stack">
    <p class="muted">The node connects to the destination. Only a webhook receives a test event.</p>
    <div><Button {disabled} pending={trial.pending} onclick={() => trial.run()}>Run test</Button></div>
    {#if isCurrent}<Problem error={trial.error} />{/if}
    <div role="status">
      {#if result && isCurrent}
        <p class={['notice', result.ok ? 'ok' : 'bad']}>
          The test {result.ok ? 'passed' : 'failed'} on node {result.node}: <Description text={result.detail} />
        </p>
      {/if}
    </div>
  </div>
</Card>
