/** Decodes the response of `GET /api/v1/map`, and builds markers from it. */
import { STATES } from '$lib/presence';
import { unionBounds, project, type Bounds, type Point } from './geometry';

/** A device in maintenance counts as that only, as on the overview. */
export const CATEGORIES = { ...STATES, maintenance: { tone: 'idle', label: 'in maintenance' } } as const;
export type Category = keyof typeof CATEGORIES;
export type Counts = Record<Category, number>;

export interface Cluster extends Point {
  bounds: Bounds;
  counts: Counts;
  total: number;
  /** Set if the cluster has exactly one device. */
  device?: string;
}

export interface DeviceMap {
  clusters: Cluster[];
  unplaced: number;
  /** The number of shards or nodes that did not respond. */
  missing: number;
}

const [HEADER_BYTES, CLUSTER_BYTES] = [8, 41];
export const POINT_RADIUS = 5;

export function decode(buffer: ArrayBuffer): DeviceMap {
  const bytes = new DataView(buffer);
  if (bytes.getUint8(0) !== 1) throw new Error('the node was upgraded and uses a new map format. Reload this page.');
  const [clusters, text]: [Cluster[], TextDecoder] = [[], new TextDecoder()];
  for (let at = HEADER_BYTES; at < buffer.byteLength;) {
    const degrees = (index: number) => bytes.getInt32(at + 4 * index, true) / 1e7;
    const number = (index: number) => bytes.getUint32(at + 24 + 4 * index, true);
    const length = bytes.getUint8(at + CLUSTER_BYTES - 1);
    clusters.push({
      ...project({ lat: degrees(0), lng: degrees(1) }),
      bounds: { south: degrees(2), west: degrees(3), north: degrees(4), east: degrees(5) },
      counts: { never: number(0), online: number(1), stale: number(2), offline: number(3), maintenance: 0 },
      total: number(0) + number(1) + number(2) + number(3),
      device: length > 0 ? text.decode(new Uint8Array(buffer, at + CLUSTER_BYTES, length)) : undefined,
    });
    at += CLUSTER_BYTES + length;
  }
  return { clusters, missing: bytes.getUint16(2, true), unplaced: bytes.getUint32(4, true) };
}

/** Combines the maps of devices in service and of devices in maintenance. */
export function withMaintenance(inService: DeviceMap, inMaintenance: DeviceMap): DeviceMap {
  const recounted = inMaintenance.clusters.map((cluster) => ({
    ...cluster,
    counts: { never: 0, online: 0, stale: 0, offline: 0, maintenance: cluster.total },
  }));
  return {
    clusters: [...inService.clusters, ...recounted],
    unplaced: inService.unplaced + inMaintenance.unplaced,
    missing: Math.max(inService.missing, inMaintenance.missing),
  };
}

export function mergeClusters(one: Cluster, other: Cluster): Cluster {
  const total = one.total + other.total;
  const sum = (state: Category) => one.counts[state] + other.counts[state];
  return {
    x: one.x + ((other.x - one.x) * other.total) / total,
    y: one.y + ((other.y - one.y) * other.total) / total,
    bounds: unionBounds(one.bounds, other.bounds),
    counts: {
      never: sum('never'),
      online: sum('online'),
      stale: sum('stale'),
      offline: sum('offline'),
      maintenance: sum('maintenance'),
    },
    total,
  };
}

export function radius(cluster: Cluster): number {
  return cluster.total === 1 ? POINT_RADIUS : Math.min(21, 9 + 3.5 * Math.log10(cluster.total));
}

/** Merges clusters whose markers would overlap when the world is `pixels` wide. The server's grid can split a town. */
export function markers(clusters: Cluster[], pixels: number): Cluster[] {
  const REACH = 48;
  const squares = new Map<string, Cluster[]>();
  const square = (at: Point, right = 0, down = 0) =>
    `${Math.floor((at.x * pixels) / REACH) + right} ${Math.floor((at.y * pixels) / REACH) + down}`;
  for (let next of clusters.toSorted((one, other) => other.total - one.total)) {
    for (let isAlone = false; !isAlone;) {
      const near = [-1, 0, 1].flatMap((right) =>
        [-1, 0, 1].flatMap((down) => squares.get(square(next, right, down)) ?? []),
      );
      const covered = near.find(
        (other) => Math.hypot(other.x - next.x, other.y - next.y) * pixels < radius(other) + radius(next) + 2,
      );
      isAlone = !covered;
      if (!covered) continue;
      squares.set(
        square(covered),
        (squares.get(square(covered)) ?? []).filter((other) => other !== covered),
      );
      next = mergeClusters(covered, next);
    }
    squares.set(square(next), [...(squares.get(square(next)) ?? []), next]);
  }
  return [...squares.values()].flat();
}

/** Whether the devices are too close together to separate at any zoom. */
export function isSingleLocation({ bounds }: Cluster): boolean {
  return bounds.north - bounds.south < 5e-5 && bounds.east - bounds.west < 5e-5;
}
