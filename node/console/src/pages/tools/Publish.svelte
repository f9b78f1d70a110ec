<script lang="ts">
  import { action } from '$lib/action.svelte';
  import { api, ok } from '$lib/api';
  import { Button, Card, Field, Problem } from '$lib/ui';

  let message = $state({ topic: '', payload: '', qos: 1, retain: false });
  const publish = action(() => ok(api.POST('/api/v1/messages', { body: message })), 'Published');
</script>

<Card title="Publish">
  <form
    class="stack"
    onsubmit={(event) => {
      event.preventDefault();
      void publish.run();
    }}
  >
    <Field label="Topic">
      <input
        class="mono"
        required
        placeholder="Example: umbel/devices/lamp/telemetry"
        autocapitalize="off"
        spellcheck="false"
        bind:value={message.topic}
      />
    </Field>
    <Field label="Payload">
      <textarea
        class="mono"
        rows="5"
        placeholder={'Example: {"temperature": 21.5}'}
        spellcheck="false"
        bind:value={message.payload}></textarea>
    </Field>
    <Problem error={publish.error} />
    <div class="row">
      <select aria-label="Quality of service" bind:value={message.qos}>
        {#each [0, 1, 2] as qos (qos)}<option value={qos}>QoS {qos}</option>{/each}
      </select>
      <label class="grow"><input type="checkbox" bind:checked={message.retain} /> Retain</label>
      <Button type="submit" variant="primary" pending={publish.pending}>Publish</Button>
    </div>
  </form>
</Card>

<style>
  input[type='checkbox'] {
    vertical-align: -2px;
  }
</style>
