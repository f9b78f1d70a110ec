<!-- @component Subscribes to a topic filter, and shows all messages or the latest per topic. -->
<script lang="ts">
  import { asError, raw, type Schemas } from '$lib/api';
  import { clock } from '$lib/clock.svelte';
  import { bytes, count, plural } from '$lib/format';
  import { router } from '$lib/router.svelte';
  import { Button, Card, Problem, Status } from '$lib/ui';
  import { frames } from '$lib/sse';
  import Payload from './Payload.svelte';

  type Message = Schemas['MqttMessage'] & { number: number };

  const [MESSAGES_MAX, TOPICS_MAX] = [100, 300];
  const RENDER_INTERVAL_MS = 300;
  const filter = $derived(router.param('filter'));
  const isByTopic = $derived(router.param('by') === 'topic');
  let typed = $derived(filter || 'umbel/devices/+/telemetry');
  let attempt = $state(0);
  let isPaused = $state(false);
  let isOpen = $state(false);
  let error = $state.raw<Error>();
  let shown = $state.raw({ messages: [] as Message[], topics: [] as Message[], seen: 0, skipped: 0 });

  $effect(() => {
    const [wanted] = [filter, attempt];
    if (!wanted) return;
    const ending = new AbortController();
    // Not reactive: a timer renders these, instead of each message.
    const all = { messages: [] as Message[], topics: new Map<string, Message>(), seen: 0, skipped: 0 };
    const draw = () => {
      const topics = [...all.topics.values()].sort((one, other) => (one.topic < other.topic ? -1 : 1));
      shown = { ...all, messages: all.messages.toReversed(), topics };
    };
    const follow = async () => {
      const response = await raw('GET', '/api/v1/messages', { query: { filter: wanted }, signal: ending.signal });
      isOpen = true;
      for await (const { event, data } of frames(response)) {
        if (event === 'skipped') all.skipped += Number(data);
        if (event !== 'message') continue;
        const message = { ...(JSON.parse(data) as Schemas['MqttMessage']), number: ++all.seen };
        if (all.messages.push(message) > MESSAGES_MAX) all.messages.shift();
        if (all.topics.size < TOPICS_MAX || all.topics.has(message.topic)) all.topics.set(message.topic, message);
      }
      throw new Error('the node ended the subscription');
    };
    [error, isPaused] = [undefined, false];
    draw();
    const timer = setInterval(
      () => isPaused || (all.seen === shown.seen && all.skipped === shown.skipped) || draw(),
      RENDER_INTERVAL_MS,
    );
    follow().catch((thrown: unknown) => {
      if (!ending.signal.aborted) [error, isOpen] = [asError(thrown), false];
    });
    return () => {
      ending.abort();
      clearInterval(timer);
      isOpen = false;
    };
  });

  function subscribe(event: SubmitEvent) {
    event.preventDefault();
    if (typed === filter) attempt++;
    else router.set({ filter: typed }, { push: true });
  }
</script>

<Card title="Subscribe">
  {#snippet actions()}{#if isOpen}<Status
        tone={isPaused ? 'idle' : 'ok'}
        label={isPaused ? 'paused' : 'subscribed'}
      />{/if}{/snippet}
  <div class="stack">
    <form class="row" onsubmit={subscribe}>
      <input
        class="mono grow"
        required
        data-search
        aria-label="Topic filter"
        autocapitalize="off"
        spellcheck="false"
        bind:value={typed}
      />
      <Button type="submit" variant="primary">Subscribe</Button>
      {#if isOpen}<Button onclick={() => router.set({ filter: null })}>Stop</Button>{/if}
    </form>
    <Problem {error} retry={() => attempt++} />
    {#if isOpen || shown.seen > 0}
      <div class="row">
        <span class="muted grow">
          {plural(shown.seen, 'message')}{shown.skipped > 0
            ? `, and ${count(shown.skipped)} skipped because of the high rate`
            : ''}{isByTopic && shown.topics.length === TOPICS_MAX ? `; showing the first ${TOPICS_MAX} topics` : ''}
        </span>
        <label>
          <input type="checkbox" checked={isByTopic} onchange={() => router.set({ by: isByTopic ? null : 'topic' })} /> Latest
          per topic
        </label>
        {#if isOpen}<Button small icon={isPaused ? 'play' : 'pause'} onclick={() => (isPaused = !isPaused)}>
            {isPaused ? 'Resume' : 'Pause'}
          </Button>{/if}
      </div>
      <!-- A scrollable area must be reachable by keyboard. -->
      <!-- svelte-ignore a11y_no_noninteractive_tabindex -->
      <ol aria-label="Messages" tabindex="0">
        {#each isByTopic ? shown.topics : shown.messages as message (isByTopic ? message.topic : message.number)}
          <li>
            <div class="row">
              <bdi class="mono grow" dir="ltr">{message.topic}</bdi>
              {#if message.retained}<span class="chip">retained</span>{/if}
              <span class="muted nowrap">{bytes(message.size)} · {clock.format(message.at).slice(11, 19)}</span>
            </div>
            <Payload payload={message.payload} />
          </li>
        {/each}
      </ol>
    {:else}
      <p class="muted">
        <code>+</code> matches one topic level, and <code>#</code> matches all remaining levels. For shadow messages,
        use <code>$aws/things/+/shadow/#</code>: <code>#</code> alone does not match topics that start with
        <code>$</code>.
      </p>
    {/if}
  </div>
</Card>

<style>
  ol {
    max-height: max(300px, 100dvh - 330px);
    overflow-y: auto;
    padding: 0;
    list-style: none;
  }

  li {
    padding: 6px 0;
    border-top: 1px solid var(--border);
    overflow-wrap: anywhere;
  }

  .row > .grow {
    min-width: min(100%, 190px);
  }

  input[type='checkbox'] {
    vertical-align: -2px;
  }
</style>
