// Helpers that draw the page. They insert all values as text, never as HTML.

/** @param {string} id */
export function byId(id) {
  const found = document.getElementById(id);
  if (!found) throw new Error(`index.html has no element with the ID ${id}`);
  return found;
}

/**
 * @param {string} tag
 * @param {string} className
 * @param {(Node | string)[]} children
 */
export function element(tag, className, ...children) {
  const created = Object.assign(document.createElement(tag), { className });
  created.append(...children);
  return created;
}

/**
 * @param {string} label
 * @param {() => void} onclick
 */
export function button(label, onclick) {
  return Object.assign(element('button', '', label), { type: 'button', onclick });
}

/**
 * Leaves an unchanged list in place, so that its buttons keep the focus.
 * @param {string} id
 * @param {HTMLElement[]} items
 */
export function showList(id, items) {
  const list = byId(id);
  const isSame =
    items.length === list.children.length && items.every((item, i) => item.isEqualNode(list.children.item(i)));
  if (!isSame) list.replaceChildren(...items);
}

/**
 * Hides the element if there is no text.
 * @param {string} id
 * @param {string} text
 */
export function showText(id, text) {
  Object.assign(byId(id), { textContent: text, hidden: !text });
}

/**
 * @param {string} id
 * @param {string} text
 * @param {boolean} isOk
 */
export function showStatus(id, text, isOk) {
  byId(id).textContent = text;
  byId(id).classList.toggle('ok', isOk);
}

/** @param {unknown} value */
export function celsius(value) {
  return typeof value === 'number' ? `${value.toFixed(1)} °C` : '–';
}

/** @param {{ at: string, avg: number }[]} points In the order of time. */
export function showChart(points) {
  if (points.length === 0) {
    byId('chart').replaceChildren(
      element('p', 'muted', 'No values yet. The history starts when you add a thermostat.'),
    );
    return;
  }
  const times = points.map(({ at }) => Date.parse(at));
  const values = points.map(({ avg }) => avg);
  const [start, end] = [Math.min(...times), Math.max(...times)];
  const [low, high] = [Math.floor(Math.min(...values) - 0.1), Math.ceil(Math.max(...values) + 0.1)];

  const line = document.createElementNS('http://www.w3.org/2000/svg', 'polyline');
  const coordinates = points.map(({ at, avg }) => [
    (100 * (Date.parse(at) - start)) / (end - start || 1),
    (100 * (high - avg)) / (high - low),
  ]);
  // Repeating the last point makes a single value visible as a dot.
  line.setAttribute('points', [...coordinates, coordinates.at(-1)].join(' '));

  const svg = document.createElementNS('http://www.w3.org/2000/svg', 'svg');
  svg.setAttribute('viewBox', '0 0 100 100');
  svg.setAttribute('preserveAspectRatio', 'none');
  svg.role = 'img';
  svg.ariaLabel = `Temperature history, from ${celsius(values[0])} to ${celsius(values.at(-1))}`;
  svg.append(line);

  const timeLabels = [start, end].map((time) => element('span', '', new Date(time).toLocaleTimeString()));
  byId('chart').replaceChildren(
    element('p', 'muted', celsius(high)),
    svg,
    element('p', 'muted', celsius(low)),
    element('figcaption', 'muted', ...timeLabels),
  );
}
