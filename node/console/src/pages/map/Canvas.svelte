<!-- @component The map's canvas, with its pointer and keyboard handling. -->
<script lang="ts">
  import type { Snippet } from 'svelte';
  import { count } from '$lib/format';
  import { theme } from '$lib/theme.svelte';
  import { Button } from '$lib/ui';
  import { radius, type Cluster } from './clusters';
  import { clamp, fromScreen, scale, simplify, toScreen, unproject, clampCamera, zoomAt } from './geometry';
  import type { Camera, LatLng, Point, Size } from './geometry';
  import { outlines, type Outline } from './outlines';
  import { paint, type Label } from './paint';

  interface Props {
    camera: Camera;
    size: Size;
    markers: Cluster[];
    sites: Label[];
    area: LatLng[];
    /** Dragging selects an area, as with Shift. */
    isLasso: boolean;
    pointed: Cluster | undefined;
    onopen: (marker: Cluster) => void;
    onarea: (corners: LatLng[]) => void;
    tip: Snippet<[Cluster]>;
  }

  let {
    camera = $bindable(),
    size = $bindable(),
    pointed = $bindable(),
    markers,
    sites,
    area,
    isLasso,
    onopen,
    onarea,
    tip,
  }: Props = $props();
  const KEY_STEP = 80;
  const EQUATOR_METRES = 40_075_017;
  const id = $props.id();
  let canvas: HTMLCanvasElement;
  let land = $state.raw<Outline[]>([]);
  let lasso = $state.raw<Point[]>([]);
  /** The pointers that are currently down. */
  let pointers: (Point & { id: number })[] = [];
  let travelled = 0;

  const middle = $derived({ x: size.width / 2, y: size.height / 2 });
  const isFine = $derived(camera.zoom >= 3.5);
  const ruler = $derived.by(() => {
    const metres = (EQUATOR_METRES * Math.cos((clamp(unproject(camera).lat, -85, 85) * Math.PI) / 180)) / scale(camera);
    const power = 10 ** Math.floor(Math.log10(metres * 90));
    const length = power * ([5, 2].find((factor) => factor * power <= metres * 90) ?? 1);
    return { pixels: length / metres, text: length < 1000 ? `${length} m` : `${count(length / 1000)} km` };
  });

  $effect(() => {
    const wanted = isFine;
    outlines(wanted).then(
      (found) => wanted === isFine && (land = found),
      // The map works without outlines, and the next zoom retries.
      () => undefined,
    );
  });

  $effect(() => {
    const scene = { camera, size, land, markers, sites, area, lasso, pointed, isDark: theme.dark };
    const frame = requestAnimationFrame(() => paint(canvas, scene));
    return () => cancelAnimationFrame(frame);
  });

  const distance = (one: Point, other: Point) => Math.hypot(one.x - other.x, one.y - other.y);
  const under = (at: Point) =>
    markers.find((marker) => distance(toScreen(marker, camera, size), at) <= radius(marker) + 5);
  const zoom = (steps: number, at = middle) => (camera = zoomAt(camera, steps, at, size));
  const pan = (x: number, y: number) =>
    (camera = clampCamera({ ...camera, x: camera.x + x / scale(camera), y: camera.y + y / scale(camera) }));

  function down(event: PointerEvent) {
    if (event.button !== 0) return;
    const at = { x: event.offsetX, y: event.offsetY };
    canvas.setPointerCapture(event.pointerId);
    travelled = pointers.length === 0 ? 0 : Infinity;
    lasso = pointers.length === 0 && (isLasso || event.shiftKey) ? [at] : [];
    pointers.push({ ...at, id: event.pointerId });
  }

  function move(event: PointerEvent) {
    const at = { x: event.offsetX, y: event.offsetY };
    const [before, other] = [
      pointers.find(({ id }) => id === event.pointerId),
      pointers.find(({ id }) => id !== event.pointerId),
    ];
    pointed = before ? undefined : under(at);
    if (!before) return;
    travelled += distance(before, at);
    const last = lasso.at(-1);
    if (last) lasso = distance(last, at) > 4 ? [...lasso, at] : lasso;
    else if (other) zoom(Math.log2((distance(at, other) + 1) / (distance(before, other) + 1)), other);
    else pan(before.x - at.x, before.y - at.y);
    Object.assign(before, at);
  }

  function up(event: PointerEvent) {
    if (!pointers.some(({ id }) => id === event.pointerId)) return;
    pointers = pointers.filter(({ id }) => id !== event.pointerId);
    const [drawn, marker] = [lasso, under({ x: event.offsetX, y: event.offsetY })];
    lasso = [];
    if (event.type === 'pointercancel') return;
    if (drawn.length >= 3) onarea(simplify(drawn).map((at) => unproject(fromScreen(at, camera, size))));
    else if (travelled < 6 && marker) onopen(marker);
  }

  function wheel(event: WheelEvent) {
    event.preventDefault();
    const pixels = event.deltaY * (event.deltaMode === WheelEvent.DOM_DELTA_PIXEL ? 1 : 30);
    zoom(clamp(-pixels / (event.ctrlKey ? 60 : 200), -1, 1), { x: event.offsetX, y: event.offsetY });
  }

  function key(event: KeyboardEvent) {
    const keys: Partial<Record<string, () => void>> = {
      ArrowLeft: () => pan(-KEY_STEP, 0),
      ArrowRight: () => pan(KEY_STEP, 0),
      ArrowUp: () => pan(0, -KEY_STEP),
      ArrowDown: () => pan(0, KEY_STEP),
      '+': () => zoom(1),
      '=': () => zoom(1),
      '-': () => zoom(-1),
    };
    const act = event.ctrlKey || event.metaKey || event.altKey ? undefined : keys[event.key];
    if (act) event.preventDefault();
    act?.();
  }
</script>

<div
  class={['map', { dark: theme.dark }]}
  bind:clientWidth={null, (width) => (size = { ...size, width: width ?? 0 })}
  bind:clientHeight={null, (height) => (size = { ...size, height: height ?? 0 })}
>
  <!-- svelte-ignore a11y_no_interactive_element_to_noninteractive_role -->
  <canvas
    bind:this={canvas}
    role="application"
    tabindex="0"
    aria-label="Map of devices"
    aria-describedby={id}
    style:cursor={isLasso ? 'crosshair' : pointed ? 'pointer' : 'grab'}
    onpointerdown={down}
    onpointermove={move}
    onpointerup={up}
    onpointercancel={up}
    onpointerleave={() => (pointed = undefined)}
    ondblclick={(event) => zoom(1, { x: event.offsetX, y: event.offsetY })}
    onwheel={wheel}
    onkeydown={key}
  ></canvas>
  <p {id} class="sr-only">
    Use the arrow keys to pan, and plus and minus to zoom. The list “In view” contains the visible devices.
  </p>
  <div class="zoom stack tight">
    <Button icon="plus" aria-label="Zoom in" onclick={() => zoom(1)} />
    <Button icon="minus" aria-label="Zoom out" onclick={() => zoom(-1)} />
  </div>
  {#if pointed}
    {const at = $derived(toScreen(pointed, camera, size))}
    <div
      class="tip"
      aria-hidden="true"
      style:left="{clamp(at.x, 110, size.width - 110)}px"
      style:top="{at.y + (at.y > 130 ? -1 : 1) * (radius(pointed) + 10)}px"
      style:translate="-50% {at.y > 130 ? '-100%' : '0'}"
    >
      {@render tip(pointed)}
    </div>
  {/if}
  <small class="ruler" style:width="{ruler.pixels}px">{ruler.text}</small>
  <small class="credit">Outlines: Natural Earth</small>
</div>

<style>
  .map {
    --sea: #e6ebf2;
    --land: #fdfdfe;
    --coast: #c3cad5;
    position: relative;
    height: max(360px, 100dvh - 290px);
    overflow: hidden;
    border: 1px solid var(--border);
    border-radius: 8px;
    background: var(--sea);
  }

  .map.dark {
    --sea: #0b0d11;
    --land: #1b1f27;
    --coast: #373e4b;
  }

  canvas {
    position: absolute;
    width: 100%;
    height: 100%;
    outline-offset: -2px;
    touch-action: none;
  }

  .zoom {
    position: absolute;
    top: 10px;
    right: 10px;
  }

  .tip {
    position: absolute;
    width: max-content;
    max-width: 210px;
    padding: 6px 10px;
    border: 1px solid var(--border);
    border-radius: var(--radius);
    background: var(--surface);
    box-shadow: var(--shadow);
    pointer-events: none;
  }

  small {
    position: absolute;
    bottom: 6px;
    color: var(--muted);
    font-size: 0.6875rem;
    white-space: nowrap;
    pointer-events: none;
  }

  .ruler {
    left: 10px;
    border-bottom: 2px solid var(--border-strong);
  }

  .credit {
    right: 10px;
  }

  @media (max-width: 900px) {
    .map {
      height: 340px;
    }
  }
</style>
