<!-- @component Shows the result of a rule for a sample or a live message. No action runs. -->
<script lang="ts">
  import { onDestroy } from 'svelte';
  import { action } from '$lib/action.svelte';
  import { api, ok, raw, type Schemas } from '$lib/api';
  import { session } from '$lib/session.svelte';
  import { frames } from '$lib/sse';
  import { Button, Card, Field, Problem } from '$lib/ui';

  let { spec }: { spec: object } = $props();

  let topic = $state('');
  let payload = $state('{}');
  let shown = $state.raw<Schemas['RuleTestResult']>();
  let watching: AbortController | undefined;
  onDestroy(() => watching?.abort());

  function evaluate(binary?: string | null): Promise<Schemas['RuleTestResult']> {
    shown = undefined;
    const body = { spec: spec as Schemas['RuleSpec'], topic: topic.trim(), payload, payload_base64: binary };
    return ok(api.POST('/api/v1/rule-tests', { body }));
  }

  const sample = action(async () => {
    shown = await evaluate();
  });

  const live = action(async () => {
    const { filter } = await evaluate();
    if (!filter) throw new Error('The statement has no FROM clause.');
    watching = new AbortController();
    const response = await raw('GET', '/api/v1/messages', { query: { filter }, signal: watching.signal });
    for await (const { event, data } of frames(response)) {
      if (event !== 'message') continue;
      const message = JSON.parse(data) as Schemas['MqttMessage'];
      [topic, payload] = [message.topic, message.payload.text ?? ''];
      shown = await evaluate(message.payload.base64);
      break;
    }
    watching.abort();
  });
</script>

<Card title="Test">
  <form
    class="stack"
    onsubmit={(event) => {
      event.preventDefault();
      void sample.run();
    }}
  >
    <Field label="Topic"><input bind:value={topic} required class="mono" spellcheck="false" /></Field>
    <Field label="Payload"><textarea bind:value={payload} rows="3" class="mono" spellcheck="false"></textarea></Field>
    <div class="row">
      <Button type="submit" pending={sample.pending}>Run test</Button>
      {#if session.may('clients', 'write')}<Button pending={live.pending} onclick={() => live.run()}>
          Use a live message
        </Button>{/if}
      <span class="muted">No action runs.</span>
    </div>
    <Problem error={sample.error ?? live.error} />
    <div role="status">
      {#if shown}<pre class={['notice', shown.result == null ? 'bad' : 'ok']}>{[
            shown.result ?? 'No result:',
            ...shown.details,
          ].join('\n')}</pre>{/if}
    </div>
  </form>
</Card>
