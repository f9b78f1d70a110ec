<!-- @component Shows the result of a rule for a sample or a live message. No action runs. -->
<script lang="ts">
  import { action } from '../action.svelte';
  import { api, ok, raw, type Schemas } from '../api';
  import { session } from '../session.svelte';
  import { frames } from '../sse';
  import { Button, Card, Field, Problem } from '../ui';

  let { spec, disabled }: { spec: object; disabled?: boolean } = $props();

  let topic = $state('');
  let payload = $state('{}');
  let shown = $state.raw<Schemas['RuleTestResult']>();
  let tested = $state<string>();
  let isLive = $state(false);
  let watching: AbortController | undefined;
  const specText = $derived(JSON.stringify(spec));
  const isCurrent = $derived(tested === specText && !disabled);

  // An edit can change the topic filter, so it ends the wait for a live message.
  $effect(() => {
    void specText;
    return () => watching?.abort();
  });

  function evaluate(binary?: string | null): Promise<Schemas['RuleTestResult']> {
    const body = { spec: spec as Schemas['RuleSpec'], topic: topic.trim(), payload, payload_base64: binary };
    return ok(api.POST('/api/v1/rule-tests', { body }));
  }

  function begin(withLiveMessage: boolean) {
    watching?.abort();
    isLive = withLiveMessage;
    tested = specText;
    shown = undefined;
  }

  const sample = action(async () => {
    begin(false);
    if (!topic.trim()) throw new Error('Enter the topic of the sample message.');
    shown = await evaluate();
  });

  const live = action(async () => {
    begin(true);
    const { signal } = (watching = new AbortController());
    try {
      const { filter } = await evaluate();
      if (!filter) throw new Error('The statement has no FROM clause.');
      const response = await raw('GET', '/api/v1/messages', { query: { filter }, signal });
      for await (const { event, data } of frames(response)) {
        if (event !== 'message') continue;
        const message = JSON.parse(data) as Schemas['MqttMessage'];
        [topic, payload] = [message.topic, message.payload.text ?? ''];
        shown = await evaluate(message.payload.base64);
        break;
      }
    } catch (error) {
      if (!signal.aborted) throw error;
    } finally {
      watching.abort();
    }
  });

  /** Inside the rule's form, Enter would otherwise save the rule. */
  function onkeydown(event: KeyboardEvent) {
    if (event.key !== 'Enter') return;
    event.preventDefault();
    if (!disabled) void sample.run();
  }
</script>

<Card title="Test">
  <div class="stack">
    <Field label="Sample topic"><input bind:value={topic} {onkeydown} class="mono" spellcheck="false" /></Field>
    <Field label="Sample payload">
      <textarea bind:value={payload} rows="3" class="mono" spellcheck="false"></textarea>
    </Field>
    <div class="row">
      <Button {disabled} pending={sample.pending} onclick={() => sample.run()}>Run test</Button>
      {#if session.may('clients', 'write')}<Button {disabled} pending={live.pending} onclick={() => live.run()}>
          Use a live message
        </Button>{/if}
      <span class="muted">{live.pending ? 'Waiting for a message…' : 'No action runs.'}</span>
    </div>
    {#if isCurrent}<Problem error={isLive ? live.error : sample.error} />{/if}
    <div role="status">
      {#if shown && isCurrent}<pre class={['notice', shown.result == null ? 'bad' : 'ok']}>{[
            shown.result ?? 'No result:',
            ...shown.details,
          ].join('\n')}</pre>{/if}
    </div>
  </div>
</Card>
