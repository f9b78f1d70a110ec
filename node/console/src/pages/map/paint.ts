/** Draws the map. States have the same shapes as elsewhere in the console. */

import { POINT_RADIUS, radius, CATEGORIES, type Category, type Cluster } from './clusters';
import {
  clamp,
  fromScreen,
  project,
  scale,
  toScreen,
  type Camera,
  type LatLng,
  type Point,
  type Size,
} from './geometry';
import type { Outline } from './outlines';

export interface Label extends Point {
  name: string;
}

export interface Scene {
  camera: Camera;
  size: Size;
  land: Outline[];
  markers: Cluster[];
  sites: Label[];
  /** The selected area. */
  area: LatLng[];
  /** The lasso in progress, in screen coordinates. */
  lasso: Point[];
  pointed?: Cluster;
}

type Context = CanvasRenderingContext2D;
type Colour = (name: string) => string;

/** Beyond this zoom, coastlines are off by kilometers and would show devices in the sea. */
const OUTLINES_ZOOM_MAX = 9;
const NAMED_MAX = 60;
const ORDER: Category[] = ['offline', 'stale', 'never', 'maintenance', 'online'];
const SHORT = new Intl.NumberFormat('en', { notation: 'compact', maximumSignificantDigits: 2 });
const short = (value: number) => (value < 1000 ? String(value) : SHORT.format(value));

export function paint(canvas: HTMLCanvasElement, scene: Scene): void {
  const { size, camera } = scene;
  [canvas.width, canvas.height] = [size.width * devicePixelRatio, size.height * devicePixelRatio];
  const context = canvas.getContext('2d');
  if (!context) return;
  const style = getComputedStyle(canvas);
  const known: Record<string, string> = {};
  const colour: Colour = (name) => (known[name] ??= style.getPropertyValue(`--${name}`));
  context.scale(devicePixelRatio, devicePixelRatio);
  [context.textAlign, context.textBaseline, context.lineJoin] = ['center', 'middle', 'round'];
  if (camera.zoom > OUTLINES_ZOOM_MAX) paintGrid(context, scene, colour);
  else paintLand(context, scene, colour);
  paintArea(context, scene, colour);
  const placed = scene.markers.map((marker) => ({ marker, at: toScreen(marker, camera, size) }));
  for (const { marker, at } of placed) {
    if (marker.total === 1)
      paintDevice(context, at, ORDER.find((state) => marker.counts[state] > 0) ?? 'never', colour);
    else paintCluster(context, at, marker, colour);
    if (marker !== scene.pointed) continue;
    [context.strokeStyle, context.lineWidth] = [colour('accent'), 2];
    context.stroke(circle(at, radius(marker) + 4));
  }
  for (const { marker, at } of placed) if (marker.total > 1) paintBadge(context, at, marker, colour);
  paintLabels(context, scene, placed, colour);
}

function circle({ x, y }: Point, size: number, from = 0, to = 2 * Math.PI): Path2D {
  const path = new Path2D();
  path.arc(x, y, size, from, to);
  return path;
}

function paintLand(context: Context, { camera, size, land }: Scene, colour: Colour): void {
  const [from, to] = [
    fromScreen({ x: 0, y: 0 }, camera, size),
    fromScreen({ x: size.width, y: size.height }, camera, size),
  ];
  context.save();
  context.scale(scale(camera), scale(camera));
  context.translate(-from.x, -from.y);
  context.beginPath();
  context.rect(0, 0, 1, 1);
  context.clip();
  [context.fillStyle, context.strokeStyle, context.lineWidth] = [colour('land'), colour('coast'), 0.7 / scale(camera)];
  const seen = land.filter(
    (one) => one.to.x >= from.x && one.from.x <= to.x && one.to.y >= from.y && one.from.y <= to.y,
  );
  for (const { path } of seen) context.fill(path);
  for (const { path } of seen) context.stroke(path);
  context.restore();
}

/** Draws a grid as a visual reference at zoom levels without outlines. */
function paintGrid(context: Context, { camera, size }: Scene, colour: Colour): void {
  context.fillStyle = colour('land');
  context.fillRect(0, 0, size.width, size.height);
  const step = 64 * 2 ** (camera.zoom % 1);
  const origin = toScreen({ x: 0, y: 0 }, camera, size);
  context.fillStyle = colour('border');
  for (let x = origin.x % step; x < size.width; x += step) context.fillRect(Math.round(x), 0, 1, size.height);
  for (let y = origin.y % step; y < size.height; y += step) context.fillRect(0, Math.round(y), size.width, 1);
}

/** The node treats edges as straight in latitude and longitude, so they are curved in this projection. */
function paintArea(context: Context, { area, lasso, camera, size }: Scene, colour: Colour): void {
  const STEPS = 16;
  const edges = area.flatMap((from, at) => {
    const to = area[(at + 1) % area.length] ?? from;
    return Array.from({ length: STEPS }, (_, step) => {
      const place = {
        lat: from.lat + ((to.lat - from.lat) * step) / STEPS,
        lng: from.lng + ((to.lng - from.lng) * step) / STEPS,
      };
      return toScreen(project(place), camera, size);
    });
  });
  const path = new Path2D();
  for (const { x, y } of lasso.length > 0 ? lasso : edges) path.lineTo(x, y);
  path.closePath();
  [context.fillStyle, context.strokeStyle, context.lineWidth] = [`${colour('info-fill')}22`, colour('accent'), 1.5];
  context.fill(path);
  context.stroke(path);
}

function paintDevice(context: Context, { x, y }: Point, state: Category, colour: Colour): void {
  const size = POINT_RADIUS;
  const shapes: Record<Category, () => Path2D> = {
    online: () => circle({ x, y }, size - 0.5),
    never: () => circle({ x, y }, size - 1),
    maintenance: () =>
      new Path2D(`M${x} ${y - size - 1}l${size + 1} ${size + 1}L${x} ${y + size + 1}L${x - size - 1} ${y}z`),
    offline: () => new Path2D(`M${x - size} ${y - size}h${2 * size}v${2 * size}h${-2 * size}z`),
    stale: () => new Path2D(`M${x} ${y - size - 1}l${size + 1} ${2 * size + 1}h${-2 * size - 2}z`),
  };
  const [path, tone] = [shapes[state](), colour(CATEGORIES[state].tone)];
  [context.fillStyle, context.strokeStyle] = state === 'never' ? [colour('surface'), tone] : [tone, colour('surface')];
  context.lineWidth = state === 'never' ? 3 : 2;
  context.stroke(path);
  context.fill(path);
}

function paintCluster(context: Context, at: Point, cluster: Cluster, colour: Colour): void {
  const size = radius(cluster);
  context.fillStyle = colour(cluster.counts.offline * 10 > cluster.total ? 'bad-soft' : 'surface');
  context.fill(circle(at, size));
  context.lineWidth = 3;
  let from = -Math.PI / 2;
  for (const state of ORDER.filter((state) => cluster.counts[state] > 0)) {
    const to = from + (2 * Math.PI * cluster.counts[state]) / cluster.total;
    context.strokeStyle = colour(`${CATEGORIES[state].tone}-fill`);
    context.stroke(circle(at, size - 1.5, from, to));
    from = to;
  }
  [context.fillStyle, context.font] = [colour('text'), `600 10.5px ${colour('sans')}`];
  context.fillText(short(cluster.total), at.x, at.y + 0.5);
}

/** Draws the offline count in a square, so that it does not depend on the ring's color alone. */
function paintBadge(context: Context, at: Point, cluster: Cluster, colour: Colour): void {
  const corner = { x: at.x + radius(cluster) * 0.8, y: at.y - radius(cluster) * 0.9 };
  if (cluster.counts.offline === 0) {
    if (cluster.counts.stale > 0) paintDevice(context, corner, 'stale', colour);
    return;
  }
  const text = short(cluster.counts.offline);
  context.font = `700 9.5px ${colour('sans')}`;
  const width = Math.max(13, context.measureText(text).width + 6);
  context.fillStyle = colour('bad');
  context.fillRect(corner.x - 5, corner.y - 6.5, width, 13);
  context.fillStyle = colour('surface');
  context.fillText(text, corner.x - 5 + width / 2, corner.y + 0.5);
}

/** Draws site names, and device IDs if there are few, below their markers. Skips labels that would overlap. */
function paintLabels(
  context: Context,
  { sites, camera, size }: Scene,
  placed: { marker: Cluster; at: Point }[],
  colour: Colour,
): void {
  const taken = placed.map(({ marker, at }) => ({ ...at, wide: radius(marker), high: radius(marker) }));
  const seen = sites
    .map((site) => ({ name: site.name, ...toScreen(site, camera, size) }))
    .filter(({ x, y }) => x > 0 && y > 0 && x < size.width && y < size.height);
  [context.font, context.fillStyle, context.strokeStyle, context.lineWidth] = [
    `500 11px ${colour('sans')}`,
    colour('text'),
    colour('land'),
    3,
  ];
  const devices = placed.flatMap(({ marker, at }) => (marker.device ? [{ name: marker.device, ...at }] : []));
  for (const site of [...seen, ...(placed.length <= NAMED_MAX ? devices : [])]) {
    const over = placed.find(({ marker, at }) => Math.hypot(at.x - site.x, at.y - site.y) < radius(marker));
    if (
      over &&
      seen.some((other) => other !== site && Math.hypot(over.at.x - other.x, over.at.y - other.y) < radius(over.marker))
    )
      continue;
    const name = site.name.length > 28 ? `${site.name.slice(0, 27)}…` : site.name;
    const [wide, high] = [context.measureText(name).width / 2 + 2, 7];
    const [x, y] = [
      clamp(over?.at.x ?? site.x, wide, size.width - wide),
      over ? over.at.y + radius(over.marker) + 9 : site.y,
    ];
    if (taken.some((box) => Math.abs(box.x - x) < box.wide + wide && Math.abs(box.y - y) < box.high + high)) continue;
    taken.push({ x, y, wide, high });
    context.strokeText(name, x, y);
    context.fillText(name, x, y);
  }
}
