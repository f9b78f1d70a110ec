<!-- @component Sites or regions with their share of devices that are down. -->
<script lang="ts">
  import { downCount, expectedCount, health, barSegments, total, type Counts, type PlaceCounts } from '../fleet';
  import { partialCount, percent, UNKNOWN } from '../format';
  import { Bar, Status } from '../ui';

  interface Props {
    places: PlaceCounts[];
    heading: string;
    href: (name: string) => string;
    /** Shards whose devices are not counted. */
    missing?: number[];
  }

  let { places, heading, href, missing }: Props = $props();
  const status = (devices: Counts) =>
    missing?.length && downCount(devices) === 0 ? { tone: 'idle' as const, label: UNKNOWN } : health(devices);
</script>

<table class="table">
  <thead>
    <tr>
      <th>{heading}</th>
      <th class="bar wide-only"><span class="sr-only">By state</span></th>
      <th class="num" colspan="2">Down</th>
      <th class="num">Devices</th>
    </tr>
  </thead>
  <tbody>
    {#each places as { name, devices } (name)}
      <tr>
        <th scope="row">
          <span class="name">
            <Status bare {...status(devices)} /><a href={href(name)} class="truncate" title={name} dir="auto">{name}</a>
          </span>
        </th>
        <td class="wide-only"><Bar parts={barSegments(devices)} /></td>
        <td class={['num', health(devices).tone === 'bad' ? 'bad toned' : 'muted']}>
          {downCount(devices) > 0 && !missing?.length ? percent(downCount(devices), expectedCount(devices)) : ''}
        </td>
        <td class={['num', { muted: downCount(devices) === 0 }]}>{partialCount(downCount(devices), missing)}</td>
        <td class="num muted">{partialCount(total(devices), missing)}</td>
      </tr>
    {/each}
  </tbody>
</table>

<style>
  .bar {
    width: 28%;
  }

  tbody th {
    width: 44%;
    max-width: 0;
  }

  .name {
    display: flex;
    align-items: baseline;
    gap: 8px;
  }

  .table a {
    max-width: none;
    color: inherit;
  }

  @media (max-width: 760px) {
    tbody th {
      width: 56%;
    }
  }
</style>
