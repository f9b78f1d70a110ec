/** Web Mercator projection onto a unit square, and the camera that views it. */

export interface Point {
  x: number;
  y: number;
}

export interface LatLng {
  lat: number;
  lng: number;
}

export interface Bounds {
  south: number;
  west: number;
  north: number;
  east: number;
}

export interface Size {
  width: number;
  height: number;
}

/** The center of the view. At zoom 0 the world is 256 pixels wide, and each step doubles that. */
export interface Camera extends Point {
  zoom: number;
}

export const ZOOM_MAX = 19;
const LATITUDE_MAX = 85.0511;
/** Limited so that the polygon fits into a query together with the user's terms. */
const CORNERS_MAX = 24;

export const clamp = (value: number, least: number, most: number) => Math.min(most, Math.max(least, value));
export const scale = (camera: Camera) => 256 * 2 ** camera.zoom;

export function project({ lat, lng }: LatLng): Point {
  const radians = (clamp(lat, -LATITUDE_MAX, LATITUDE_MAX) * Math.PI) / 180;
  return { x: lng / 360 + 0.5, y: 0.5 - Math.asinh(Math.tan(radians)) / (2 * Math.PI) };
}

/** Points beyond the top or bottom edge map to the poles. */
export function unproject({ x, y }: Point): LatLng {
  const lat = y <= 0 ? 90 : y >= 1 ? -90 : (Math.atan(Math.sinh((0.5 - y) * 2 * Math.PI)) * 180) / Math.PI;
  return { lat, lng: clamp((x - 0.5) * 360, -180, 180) };
}

export function toScreen(at: Point, camera: Camera, size: Size): Point {
  return {
    x: (at.x - camera.x) * scale(camera) + size.width / 2,
    y: (at.y - camera.y) * scale(camera) + size.height / 2,
  };
}

export function fromScreen(at: Point, camera: Camera, size: Size): Point {
  return {
    x: camera.x + (at.x - size.width / 2) / scale(camera),
    y: camera.y + (at.y - size.height / 2) / scale(camera),
  };
}

export function clampCamera({ x, y, zoom }: Camera): Camera {
  return { x: clamp(x, 0, 1), y: clamp(y, 0, 1), zoom: clamp(zoom, 0, ZOOM_MAX) };
}

/** Zooms while keeping the point under `at` in place. */
export function zoomAt(camera: Camera, steps: number, at: Point, size: Size): Camera {
  const next = clampCamera({ ...camera, zoom: camera.zoom + steps });
  const [before, after] = [fromScreen(at, camera, size), fromScreen(at, next, size)];
  return clampCamera({ ...next, x: next.x + before.x - after.x, y: next.y + before.y - after.y });
}

export function visibleBounds(camera: Camera, size: Size): Bounds {
  const { lat: north, lng: west } = unproject(fromScreen({ x: 0, y: 0 }, camera, size));
  const { lat: south, lng: east } = unproject(fromScreen({ x: size.width, y: size.height }, camera, size));
  return { south, west, north, east };
}

export function unionBounds(one: Bounds, other: Bounds): Bounds {
  return {
    south: Math.min(one.south, other.south),
    west: Math.min(one.west, other.west),
    north: Math.max(one.north, other.north),
    east: Math.max(one.east, other.east),
  };
}

export function fitBounds(bounds: Bounds, size: Size, zoomMax = ZOOM_MAX): Camera {
  const [from, to] = [
    project({ lat: bounds.north, lng: bounds.west }),
    project({ lat: bounds.south, lng: bounds.east }),
  ];
  const pixels = Math.min((size.width * 0.82) / (to.x - from.x), (size.height * 0.75) / (to.y - from.y));
  return clampCamera({
    x: (from.x + to.x) / 2,
    y: (from.y + to.y) / 2,
    zoom: Math.min(zoomMax, Math.log2(pixels / 256)),
  });
}

/** Formats the camera for the URL, as `LAT,LNG,ZOOM`. */
export function writeCamera(camera: Camera): string {
  const { lat, lng } = unproject(camera);
  return [lat.toFixed(6), lng.toFixed(6), camera.zoom.toFixed(2)].map(Number).join(',');
}

export function readCamera(text: string): Camera | undefined {
  const [lat = NaN, lng = NaN, zoom = NaN] = text.split(',').map(Number);
  return Number.isFinite(lat + lng + zoom) ? clampCamera({ ...project({ lat, lng }), zoom }) : undefined;
}

/** The value of a `polygon:` term. */
export function writePolygon(corners: LatLng[]): string {
  return corners.flatMap(({ lat, lng }) => [lng, lat].map((degrees) => Number(degrees.toFixed(6)))).join(',');
}

export function readPolygon(text: string): LatLng[] {
  const numbers = text.split(',').map(Number);
  if (numbers.length < 6 || numbers.length % 2 !== 0 || !numbers.every(Number.isFinite)) return [];
  return numbers.flatMap((lng, at) => (at % 2 === 0 ? [{ lng, lat: numbers[at + 1] ?? 0 }] : []));
}

/** Converts bounds to a polygon, with a margin so that rounding excludes no device. */
export function cornersOf(bounds: Bounds): LatLng[] {
  const [south, north] = [Math.max(-90, bounds.south - 1e-6), Math.min(90, bounds.north + 1e-6)];
  const [west, east] = [Math.max(-180, bounds.west - 1e-6), Math.min(180, bounds.east + 1e-6)];
  return [
    { lat: south, lng: west },
    { lat: south, lng: east },
    { lat: north, lng: east },
    { lat: north, lng: west },
  ];
}

/** Visvalingam's simplification of a closed line: repeatedly removes the corner with the smallest area. */
export function simplify(line: Point[]): Point[] {
  const kept = [...line];
  while (kept.length > CORNERS_MAX) {
    const areas = kept.map((b, at) => {
      const [a = b, c = b] = [kept.at(at - 1), kept[(at + 1) % kept.length]];
      return Math.abs((b.x - a.x) * (c.y - a.y) - (c.x - a.x) * (b.y - a.y));
    });
    kept.splice(areas.indexOf(Math.min(...areas)), 1);
  }
  return kept;
}
