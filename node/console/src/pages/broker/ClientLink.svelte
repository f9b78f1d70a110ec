<script lang="ts">
  let { id }: { id: string } = $props();
</script>

<a class="truncate" title={id} href="/broker/clients?client={encodeURIComponent(id)}"><bdi>{id}</bdi></a>
