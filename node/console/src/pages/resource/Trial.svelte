<!-- @component Tries a stream, a template or a channel, and shows the node's answer. Only a channel really sends something. -->
<script lang="ts">
  import { action } from '$lib/action.svelte';
  import { raw } from '$lib/api';
  import { parseObject, pretty } from '$lib/json';
  import { Button, Card, Field, Problem } from '$lib/ui';

  let { kinds, name }: { kinds: 'streams' | 'templates' | 'channels'; name: string } = $props();

  let topic = $state('');
  let text = $state('');
  let answer = $state.raw<{ status?: string; error?: string; allowed?: boolean }>();

  const trial = action(async () => {
    answer = undefined;
    const parameters = kinds === 'templates' ? parseObject(text || '{}', 'the parameters') : undefined;
    const asked = kinds === 'streams' ? { query: { topic }, text } : { body: { parameters } };
    answer = await (await raw('POST', `/api/v1/${kinds}/${encodeURIComponent(name)}/test`, asked)).json();
  });
</script>

<Card title="Try it">
  <form
    class="stack"
    onsubmit={(event) => {
      event.preventDefault();
      void trial.run();
    }}
  >
    {#if kinds === 'streams'}
      <Field label="Topic"><input bind:value={topic} required class="mono" spellcheck="false" /></Field>
      <Field label="Payload"><textarea bind:value={text} rows="3" class="mono" spellcheck="false"></textarea></Field>
    {:else if kinds === 'templates'}
      <Field label="Parameters of a device">
        <textarea bind:value={text} rows="3" class="mono" spellcheck="false" placeholder={'{"SerialNumber": "1"}'}
        ></textarea>
      </Field>
    {/if}
    <div class="row">
      <Button type="submit" pending={trial.pending}>{kinds === 'channels' ? 'Send a test message' : 'Try'}</Button>
      {#if kinds !== 'channels'}<span class="muted">With what is saved. Nothing is made.</span>{/if}
    </div>
    <Problem error={trial.error} />
    <div role="status">
      {#if answer && kinds === 'channels'}
        <p class={['notice', answer.error ? 'bad' : 'ok']}>
          {answer.error ? `Not delivered: ${answer.error}` : 'Delivered.'}
        </p>
      {:else if answer}
        <pre class={['notice', answer.allowed === false ? 'bad' : 'ok']}>{pretty(answer)}</pre>
      {/if}
    </div>
  </form>
</Card>
