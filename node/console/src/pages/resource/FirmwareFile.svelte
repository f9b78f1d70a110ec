<!-- @component The properties of a firmware file. -->
<script lang="ts">
  import type { Schemas } from '$lib/api';
  import { bytes } from '$lib/format';
  import { Card } from '$lib/ui';

  let { spec }: { spec: Partial<Schemas['ArtifactSpec']> } = $props();

  const types = $derived([spec.device_types ?? []].flat().join(', '));
</script>

<Card title="File">
  <dl class="facts">
    {#if spec.description}<dt>Description</dt>
      <dd><bdi>{spec.description}</bdi></dd>{/if}
    <dt>Version</dt>
    <dd>{spec.version}</dd>
    <dt>Device types</dt>
    <dd>{types || 'All'}</dd>
    <dt>Size</dt>
    <dd>{bytes(spec.size ?? 0)}</dd>
    <dt>SHA-256</dt>
    <dd><code class="truncate" title={spec.sha256}>{spec.sha256}</code></dd>
    {#if spec.signature}<dt>Signature</dt>
      <dd><code class="truncate">{spec.signature}</code></dd>{/if}
  </dl>
</Card>

<style>
  code {
    user-select: all;
  }
</style>
