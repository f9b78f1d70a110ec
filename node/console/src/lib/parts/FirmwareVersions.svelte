<!-- @component The firmware versions that devices report. With `artifact`, also a link that rolls it out. -->
<script lang="ts">
  import { api, ok } from '../api';
  import { partialCount } from '../format';
  import { load } from '../load.svelte';
  import { allOf, term } from '../query';
  import { artifactTargets, type ArtifactSpec } from '../rollouts';
  import { link } from '../router.svelte';
  import { session } from '../session.svelte';
  import { Button, Card, Loaded } from '../ui';

  let { artifact, spec }: { artifact?: string; spec?: ArtifactSpec } = $props();

  const targets = $derived(artifactTargets(spec));

  const counts = load(
    (signal) =>
      ok(api.GET('/api/v1/devices/counts', { params: { query: { by: 'firmware', q: targets || undefined } }, signal })),
    { every: 10 },
  );
</script>

<Card flush title="Versions in the fleet">
  {#snippet actions()}
    {#if artifact && session.may('rollouts', 'write')}<Button
        small
        href="/rollouts?new=1&artifact={encodeURIComponent(artifact)}"
      >
        Roll out
      </Button>{/if}
  {/snippet}
  <Loaded of={counts}>
    {#snippet children({ items, others, without, missing_shards })}
      <table class="table">
        <thead><tr><th>Version</th><th class="num">Devices{targets && ` (${targets})`}</th></tr></thead>
        <tbody>
          {#each items as { value, count } (value)}
            <tr>
              <th scope="row"><a href={link.devices(allOf(targets, term('firmware', value)))}>{value}</a></th><td
                class="num"
              >
                {partialCount(count, missing_shards)}
              </td>
            </tr>
          {/each}
          {#if others}<tr>
              <th scope="row">Other versions</th><td class="num">{partialCount(others, missing_shards)}</td>
            </tr>{/if}
          <tr><th scope="row">Not reported</th><td class="num">{partialCount(without, missing_shards)}</td></tr>
        </tbody>
      </table>
    {/snippet}
  </Loaded>
</Card>
