<!-- @component The number of active certificates that expire in each of the next twelve months. -->
<script lang="ts">
  import { api, ok } from '$lib/api';
  import { clock } from '$lib/clock.svelte';
  import { count } from '$lib/format';
  import { load } from '$lib/load.svelte';
  import { Card } from '$lib/ui';

  const today = new Date(clock.now);
  // The node counts by month, so the current month needs two requests.
  const ends = load(async (signal) => {
    const read = (range: { ends_from?: string; ends_before?: string }) =>
      ok(api.GET('/api/v1/certificates/expiry', { params: { query: { status: ['active'], ...range } }, signal }));
    const now = today.toISOString();
    const [expired, valid] = await Promise.all([read({ ends_before: now }), read({ ends_from: now })]);
    return { expired: Object.values(expired.months).reduce((sum, some) => sum + some, 0), months: valid.months };
  });

  const start = (ahead: number) => new Date(Date.UTC(today.getUTCFullYear(), today.getUTCMonth() + ahead));
  const bins = $derived.by(() => {
    const months = Object.entries(ends.value?.months ?? {});
    const bin = (label: string, from?: Date, before?: Date) => {
      const [low, high] = [from?.toISOString(), before?.toISOString()];
      const within = months.filter(
        ([month]) => month >= (low?.slice(0, 7) ?? '') && month < (high?.slice(0, 7) ?? '~'),
      );
      const href = `?status=active${low ? `&ends_from=${low}` : ''}${high ? `&ends_before=${high}` : ''}`;
      return { label, href, certificates: within.reduce((sum, [, some]) => sum + some, 0) };
    };
    const name = (date: Date) => date.toLocaleString('en', { month: 'short', timeZone: 'UTC' });
    const year = Array.from({ length: 12 }, (_, at) =>
      bin(name(start(at)), at === 0 ? today : start(at), start(at + 1)),
    );
    const past = { ...bin('Past', undefined, today), certificates: ends.value?.expired ?? 0 };
    return [past, ...year, bin('Later', start(12))];
  });
  const most = $derived(Math.max(...bins.map((bin) => bin.certificates)));
</script>

{#if most > 0}
  <Card title="Expiry of active certificates">
    <div class="bins">
      {#each bins as { label, href, certificates }, at (label)}
        <a {href} class={at < 2 ? 'bad' : at < 4 ? 'warn' : 'idle'}>
          <span>{certificates > 0 ? count(certificates) : ''}</span>
          <i class={{ idle: certificates === 0 }} style:height="{1 + (44 * certificates) / most}px"></i>
          <span class="muted">{label}</span>
        </a>
      {/each}
    </div>
  </Card>
{/if}

<style>
  .bins {
    display: grid;
    grid-template-columns: repeat(auto-fit, minmax(40px, 1fr));
    gap: 8px 4px;
  }

  a {
    display: flex;
    flex-direction: column;
    justify-content: end;
    gap: 2px;
    min-height: 24px;
    color: inherit;
    font-size: 0.75rem;
    text-align: center;
  }

  i {
    border-radius: 2px;
    background: var(--tone-fill);
  }
</style>
