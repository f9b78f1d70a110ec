<!-- @component The counters of all rules, or of the named one. -->
<script lang="ts">
  import { api, ok } from '../api';
  import { partialCount } from '../format';
  import { load } from '../load.svelte';
  import { link } from '../router.svelte';
  import { Card, Loaded, Time } from '../ui';
  import Description from './Description.svelte';

  let { name }: { name?: string } = $props();

  const statuses = load((signal) => ok(api.GET('/api/v1/rule-statuses', { signal })), { on: ['catalog'], every: 5 });
</script>

<Card flush title="Counters since the nodes started">
  <Loaded of={statuses}>
    {#snippet children({ items, missing_nodes })}
      <table class="table">
        <thead>
          <tr>
            <th>Rule</th><th class="num">Messages</th><th class="num">Matches</th><th class="num">Failures</th><th>
              Last failure
            </th>
          </tr>
        </thead>
        <tbody>
          {#each items.filter((rule) => !name || rule.name === name) as rule (rule.name)}
            <tr>
              <th scope="row"><a href={link.resource('rules', rule.name)}>{rule.name}</a></th>
              {#each [rule.messages, rule.matches] as value, column (column)}<td class="num">
                  {partialCount(value, missing_nodes)}
                </td>{/each}
              <td class={['num', { 'bad toned': rule.failures > 0 }]}>{partialCount(rule.failures, missing_nodes)}</td>
              <td>
                {#if rule.last_failure}<p>
                    <Description text={rule.last_failure} />
                    <span class="muted"><Time at={rule.last_failure_at} /></span>
                  </p>{/if}
              </td>
            </tr>
          {:else}
            <tr><td colspan="5" class="muted">No rules</td></tr>
          {/each}
        </tbody>
      </table>
    {/snippet}
  </Loaded>
</Card>
