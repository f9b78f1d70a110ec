<!-- @component One input for a channel's URL, which the API takes in either a plain or a secret field. -->
<script lang="ts">
  import { untrack } from 'svelte';
  import type { Spec } from '../catalog';
  import { getForm } from './context';
  import Property from './Property.svelte';
  import { childPointer, STORED_SECRET, type FormField } from './schema';

  interface Props {
    plain: FormField;
    secret: FormField;
    pointer: string;
    value: Spec;
    onchange: (value: Spec) => void;
  }

  let { plain, secret, pointer, value, onchange }: Props = $props();

  const form = getForm();
  let isSecret = $state(untrack(() => Boolean(value[secret.name])));
  const field = $derived(isSecret ? secret : plain);

  function toggle(next: boolean) {
    const typed = value[field.name] === STORED_SECRET ? undefined : (value[field.name] ?? undefined);
    const stored = form.stored[secret.name];
    isSecret = next;
    // Only `null` removes a stored secret.
    if (next) onchange({ ...value, [plain.name]: undefined, [secret.name]: typed ?? stored });
    else onchange({ ...value, [plain.name]: typed, [secret.name]: stored ? null : undefined });
  }
</script>

<div class="stack tight">
  {#key isSecret}
    <Property
      field={{ ...field, label: plain.label, isRequired: true }}
      pointer={childPointer(pointer, field.name)}
      hint=""
      value={value[field.name]}
      onchange={(next) => onchange({ ...value, [field.name]: next })}
    />
  {/key}
  <label class="row">
    <input type="checkbox" bind:checked={() => isSecret, toggle} /> Contains a token: store it encrypted
  </label>
</div>
