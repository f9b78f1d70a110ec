<script lang="ts">
  interface Props {
    value: string;
    label: string;
    readonly?: boolean;
    rows?: number;
  }

  let { value = $bindable(), label, readonly = false, rows = 10 }: Props = $props();
</script>

<textarea class="mono" bind:value aria-label={label} {readonly} {rows} spellcheck="false"></textarea>

<style>
  textarea {
    width: 100%;
    resize: vertical;
  }
</style>
