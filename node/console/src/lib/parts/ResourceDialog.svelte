<!-- @component Loads the code and the schema of a resource form, and then shows the form. -->
<script lang="ts">
  import type { Props } from '../forms/ResourceForm.svelte';
  import { nounOf } from '../kinds';
  import { load } from '../load.svelte';
  import { Dialog, Problem } from '../ui';

  let { kinds, onclose, ...rest }: Props = $props();

  const form = load(
    async (signal) => {
      const [{ default: Form }, schema] = await Promise.all([
        import('../forms/ResourceForm.svelte'),
        import('../forms/sources').then(({ specSchema }) => specSchema(kinds, signal)),
      ]);
      return { Form, schema };
    },
    { while: () => false },
  );
</script>

{#if form.value}
  <form.value.Form {kinds} schema={form.value.schema} {onclose} {...rest} />
{:else}
  <Dialog wide title="{rest.resource ? 'Edit' : 'New'} {nounOf(kinds)}" {onclose}>
    {#if form.error}<Problem error={form.error} retry={form.reload} />{:else}<p class="muted" aria-busy="true">
        Loading…
      </p>{/if}
  </Dialog>
{/if}
