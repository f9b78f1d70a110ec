<!--
@component
Tests a stream, profile, template or channel. Only the test of a channel contacts another server.
-->
<script lang="ts">
  import { action } from '$lib/action.svelte';
  import { api, ok } from '$lib/api';
  import { parseObject, pretty } from '$lib/json';
  import { Button, Card, Field, Problem } from '$lib/ui';

  let { kinds, name }: { kinds: 'streams' | 'profiles' | 'templates' | 'channels'; name: string } = $props();

  let topic = $state('');
  let text = $state('');
  let answer = $state.raw<{ error?: string | null; allowed?: boolean }>();

  const trial = action(async () => {
    answer = undefined;
    const params = { path: { name } };
    if (kinds === 'streams') {
      answer = await ok(
        api.POST('/api/v1/streams/{name}/test', { params, body: { topic: topic.trim() || undefined, payload: text } }),
      );
    } else if (kinds === 'profiles') {
      answer = await ok(
        api.POST('/api/v1/profiles/{name}/test', { params, body: { topic: topic.trim(), payload: text } }),
      );
    } else if (kinds === 'templates') {
      const parameters = parseObject(text || '{}', 'the parameters') as Record<string, string>;
      answer = await ok(api.POST('/api/v1/templates/{name}/test', { params, body: { parameters } }));
    } else {
      answer = await ok(api.POST('/api/v1/channels/{name}/test', { params }));
    }
  });
</script>

<Card title="Test">
  <form
    class="stack"
    onsubmit={(event) => {
      event.preventDefault();
      void trial.run();
    }}
  >
    {#if kinds === 'streams' || kinds === 'profiles'}
      <Field label="Topic"><input bind:value={topic} class="mono" spellcheck="false" /></Field>
      <Field label="Payload"><textarea bind:value={text} rows="3" class="mono" spellcheck="false"></textarea></Field>
    {:else if kinds === 'templates'}
      <Field label="Device parameters">
        <textarea
          bind:value={text}
          rows="3"
          class="mono"
          spellcheck="false"
          placeholder={'Example: {"SerialNumber": "1"}'}></textarea>
      </Field>
    {/if}
    <div class="row">
      <Button type="submit" pending={trial.pending}>{kinds === 'channels' ? 'Send a test message' : 'Run test'}</Button>
      {#if kinds !== 'channels'}<span class="muted">The test uses the saved spec and changes nothing.</span>{/if}
    </div>
    <Problem error={trial.error} />
    <div role="status">
      {#if answer && kinds === 'channels'}
        <p class={['notice', answer.error ? 'bad' : 'ok']}>
          {answer.error ? `Not delivered: ${answer.error}` : 'Delivered.'}
        </p>
      {:else if answer}
        <pre class={['notice', answer.error || answer.allowed === false ? 'bad' : 'ok']}>{pretty(answer)}</pre>
      {/if}
    </div>
  </form>
</Card>
