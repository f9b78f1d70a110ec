<!-- @component Selects the validity of new certificates. An empty value stands for the cluster's default. -->
<script lang="ts">
  import { Field } from '../ui';

  let { value = $bindable() }: { value: string } = $props();

  const PERIODS = {
    '30d': '30 days',
    '90d': '90 days',
    '1y': '1 year',
    '2y': '2 years',
    '5y': '5 years',
    '10y': '10 years',
  };
</script>

<Field label="Valid for" hint="A device cannot connect after its certificate expires.">
  <select bind:value>
    <option value="">Cluster default (1 year unless configured)</option>
    {#each Object.entries(PERIODS) as [period, label] (period)}<option value={period}>{label}</option>{/each}
  </select>
</Field>
