<!-- @component Edits a free-form JSON object as keys and values, or as YAML. -->
<script lang="ts">
  import { isObject } from '../json';
  import Entries from './Entries.svelte';
  import FormOrYaml from './FormOrYaml.svelte';
  import FreeValue from './FreeValue.svelte';
  import Group from './Group.svelte';

  interface Props {
    label: string;
    /** Bind it to `$state.raw`. */
    value: object;
    /** Set while the YAML is invalid. Do not submit `value` then. */
    error?: Error;
  }

  let { label, value = $bindable(), error = $bindable() }: Props = $props();

  function read([first = {}, ...others]: unknown[]) {
    if (!isObject(first) || others.length > 0)
      throw new Error('Enter one document with fields, such as "interval: 30".');
    value = first;
  }
</script>

<Group {label}>
  <FormOrYaml {value} onyaml={read} bind:error>
    <Entries {label} {value} onchange={(next) => (value = next)}>
      {#snippet children(row)}<FreeValue label={row.label} value={row.value} onchange={row.onchange} />{/snippet}
    </Entries>
  </FormOrYaml>
</Group>
