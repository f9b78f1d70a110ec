import { expect, test } from 'vitest';
import { decode, markers } from './clusters';
import { fromScreen, project, readCamera, readPolygon, simplify, unproject, writePolygon, zoomAt } from './geometry';

function answer(...clusters: [lat: number, lng: number, online: number, offline: number, id: string][]): ArrayBuffer {
  const words = (...numbers: number[]) => [...new Uint8Array(new Int32Array(numbers).buffer)];
  const rows = clusters.flatMap(([lat, lng, online, offline, id]) => [
    ...words(...[lat, lng, lat, lng, lat, lng].map((degrees) => degrees * 1e7), 0, online, 0, offline),
    id.length,
    ...new TextEncoder().encode(id),
  ]);
  return new Uint8Array([1, 6, 2, 0, ...words(7), ...rows]).buffer;
}

test('overlapping clusters merge into one marker that counts all their devices', () => {
  const map = decode(answer([52, 13, 1, 0, 'door'], [52, 14, 5, 2, ''], [-34, -70, 0, 1, 'crane']));
  expect([map.missing, map.unplaced]).toEqual([2, 7]);
  const seen = (pixels: number) =>
    markers(map.clusters, pixels).map((one) => [one.counts.online, one.counts.offline, one.device]);
  expect(seen(1000)).toEqual([
    [6, 2, undefined],
    [0, 1, 'crane'],
  ]);
  expect(seen(100_000)).toHaveLength(3);
});

test('zooming keeps the place under the pointer', () => {
  const [size, pointer] = [
    { width: 800, height: 600 },
    { x: 100, y: 500 },
  ];
  const camera = { ...project({ lat: 52, lng: 13 }), zoom: 5 };
  const [before, after] = [camera, zoomAt(camera, 2, pointer, size)].map((one) =>
    unproject(fromScreen(pointer, one, size)),
  );
  expect(after?.lat).toBeCloseTo(before?.lat ?? NaN);
  expect(after?.lng).toBeCloseTo(before?.lng ?? NaN);
});

test('a lasso keeps its corners and fits into a query', () => {
  const side = Array.from({ length: 100 }, (_, at) => at / 300);
  const line = [...side.map((x) => ({ x, y: 0 })), ...side.map((y) => ({ x: 1 / 3, y })), { x: 1 / 3, y: 1 / 3 }];
  const kept = simplify(line);
  expect(kept).toEqual(
    expect.arrayContaining([
      { x: 0, y: 0 },
      { x: 1 / 3, y: 0 },
      { x: 1 / 3, y: 1 / 3 },
    ]),
  );
  const text = writePolygon(kept.map(unproject));
  expect(text.length).toBeLessThan(600);
  expect(readPolygon(text)).toHaveLength(kept.length);
});

test('invalid URL parameters yield no camera and no polygon', () => {
  expect([readCamera(''), readCamera('1,x,3'), readPolygon('1,2,3,4,5,x')]).toEqual([undefined, undefined, []]);
});
