/** Country outlines from Natural Earth (public domain), in the `world-atlas` format. The node serves them. */
import { feature } from 'topojson-client';
import type { GeometryCollection, Topology } from 'topojson-specification';
import coarse from 'world-atlas/countries-110m.json?url';
import fine from 'world-atlas/countries-50m.json?url';
import { project, type Point } from './geometry';

export interface Outline {
  path: Path2D;
  from: Point;
  to: Point;
}

/** Antarctica surrounds a pole, which Mercator cannot draw. */
const ANTARCTICA = '010';
const fetched = new Map<string, Promise<Outline[]>>();

export function outlines(isFine: boolean): Promise<Outline[]> {
  const url = isFine ? fine : coarse;
  const known = fetched.get(url) ?? read(url);
  fetched.set(url, known);
  known.catch(() => fetched.delete(url));
  return known;
}

async function read(url: string): Promise<Outline[]> {
  const world = (await (await fetch(url)).json()) as Topology<{ countries: GeometryCollection }>;
  return feature(world, world.objects.countries).features.flatMap(({ id, geometry }) => {
    const polygons =
      geometry.type === 'Polygon'
        ? [geometry.coordinates]
        : geometry.type === 'MultiPolygon'
          ? geometry.coordinates
          : [];
    if (id === ANTARCTICA) return [];
    // Ignore holes: they are other countries, which have the same color.
    return polygons.flatMap(([ring = []]) => {
      const points = unwrapped(ring);
      const shifts = [0, ...(points.some(({ x }) => x > 1) ? [-1] : []), ...(points.some(({ x }) => x < 0) ? [1] : [])];
      return shifts.map((shift) => outline(points.map(({ x, y }) => ({ x: x + shift, y }))));
    });
  });
}

/** Continues a ring that crosses the antimeridian beyond the edge, so that it does not jump across the map. */
function unwrapped(ring: number[][]): Point[] {
  let before = ring[0]?.[0] ?? 0;
  return ring.map(([lng = 0, lat = 0]) => {
    before = lng - 360 * Math.round((lng - before) / 360);
    return project({ lat, lng: before });
  });
}

function outline(points: Point[]): Outline {
  const path = new Path2D();
  for (const { x, y } of points) path.lineTo(x, y);
  path.closePath();
  const [xs, ys] = [points.map(({ x }) => x), points.map(({ y }) => y)];
  return { path, from: { x: Math.min(...xs), y: Math.min(...ys) }, to: { x: Math.max(...xs), y: Math.max(...ys) } };
}
