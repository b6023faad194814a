// Charts as SVG, made of elements: no text of the store is ever read as markup.

const SVG = 'http://www.w3.org/2000/svg';

/** An element with attributes, listeners (on…) and children; text stays text. */
export function h(tag, attributes, ...children) {
  const element = document.createElement(tag);
  fill(element, attributes, children);
  return element;
}

function s(tag, attributes, ...children) {
  const element = document.createElementNS(SVG, tag);
  fill(element, attributes, children);
  return element;
}

function fill(element, attributes, children) {
  for (const [name, value] of Object.entries(attributes ?? {})) {
    if (name.startsWith('on')) element.addEventListener(name.slice(2), value);
    else if (value === true) element.setAttribute(name, '');
    else if (value !== false && value != null) element.setAttribute(name, value);
  }
  element.append(...children.flat(Infinity).filter((child) => child != null && child !== false));
}

const WIDTH = 480, HEIGHT = 170, LEFT = 74, RIGHT = 8, TOP = 8, BOTTOM = 20;

/** Four or so round numbers from least to largest; of bytes, powers of two are round. */
function ticks(least, largest, binary) {
  const rough = (largest - least) / 4.5 || 1;
  const power = 10 ** Math.floor(Math.log10(rough));
  const step = binary ? 2 ** Math.ceil(Math.log2(rough)) : [1, 2, 2.5, 5, 10].map((factor) => factor * power).find((one) => one >= rough);
  // Counted, since a step can be too small to change a large number.
  const all = Array.from({ length: 6 }, (_, i) => (Math.ceil(least / step) + i) * step);
  return [...new Set(all)].filter((at) => at <= largest + step / 1e6);
}

function frame(title, names, x, y, xText, yText, binary, draw) {
  const right = WIDTH - RIGHT, bottom = HEIGHT - BOTTOM;
  const px = (value) => LEFT + ((value - x[0]) / (x[1] - x[0] || 1)) * (right - LEFT);
  const py = (value) => bottom - ((value - y[0]) / (y[1] - y[0] || 1)) * (bottom - TOP);
  const grid = ticks(...y, binary).map((value) => [
    s('line', { class: 'grid', x1: LEFT, x2: right, y1: py(value), y2: py(value) }),
    s('text', { x: LEFT - 6, y: py(value) + 4, 'text-anchor': 'end' }, yText(value)),
  ]);
  const below = [[x[0], 'start'], [x[1], 'end']].map(([value, anchor]) =>
    s('text', { x: px(value), y: HEIGHT - 5, 'text-anchor': anchor }, xText(value)));
  return h('figure', {},
    h('figcaption', {}, h('b', {}, title),
      names.map((name, i) => h('span', { class: 'quiet' }, h('i', { class: `s${i % 6}` }), name))),
    s('svg', { viewBox: `0 0 ${WIDTH} ${HEIGHT}`, role: 'img', 'aria-label': title },
      grid, below, draw(px, py)));
}

/** Curves: each has a name and points [x, y]. The latest value stands beside the name. */
export function lines(title, curves, xText, yText, { fromZero = true, binary = false } = {}) {
  const points = curves.flatMap((curve) => curve.points).filter(([, y]) => Number.isFinite(y));
  if (new Set(points.map(([x]) => x)).size < 2) return h('figure', {}, h('figcaption', {}, h('b', {}, title)), h('p', { class: 'quiet' }, 'The curve begins with the second value.'));
  const xs = points.map(([x]) => x), ys = points.map(([, y]) => y);
  const least = fromZero ? 0 : Math.min(...ys);
  const y = [least, Math.max(...ys, least + 1e-12)];
  const latest = (curve) => curve.points.findLast(([, value]) => Number.isFinite(value));
  return frame(title, curves.map((curve) => `${curve.name} ${latest(curve) ? yText(latest(curve)[1]) : ''}`), [Math.min(...xs), Math.max(...xs)], y, xText, yText, binary,
    (px, py) => curves.map((curve, i) => {
      const path = curve.points.filter(([, value]) => Number.isFinite(value))
        .map(([at, value], n) => `${n ? 'L' : 'M'}${px(at).toFixed(1)} ${py(value).toFixed(1)}`).join('');
      return s('path', { class: `curve s${i % 6}`, d: path });
    }));
}

/** Counts [from, to, n] of several tensors, over one range in columns of one width. */
export function histogram(title, tensors, text) {
  const all = tensors.flatMap((tensor) => tensor.bins);
  if (all.length === 0) return null;
  // The range that holds all but a thousandth at each end.
  const [low, high] = [range(tensors, 0.001), range(tensors, 0.999)];
  const columns = 48, width = (high - low) / columns || 1;
  const shares = tensors.map(({ bins }) => {
    const sum = bins.reduce((total, [, , n]) => total + n, 0);
    const counts = new Array(columns).fill(0);
    for (const [from, to, n] of bins) {
      const first = Math.max(0, Math.floor((from - low) / width));
      const last = Math.min(columns - 1, Math.floor((to - low) / width));
      for (let i = first; i <= last; i++) {
        const part = to > from ? (Math.min(to, low + (i + 1) * width) - Math.max(from, low + i * width)) / (to - from) : 1;
        counts[i] += (Math.max(0, part) * n) / sum;
      }
    }
    return counts;
  });
  const top = Math.max(...shares.flat());
  return frame(title, tensors.map((tensor) => tensor.name), [low, high], [0, top], text, (value) => `${(100 * value).toFixed(top < 0.1 ? 1 : 0)} %`, false,
    (px, py) => shares.map((counts, t) => counts.map((share, i) => s('rect', {
      class: `bar s${t % 6}`, x: px(low + i * width), width: Math.max(0.5, px(low + (i + 1) * width) - px(low + i * width) - 1),
      y: py(share), height: py(0) - py(share),
    }))));
}

function range(tensors, share) {
  const ends = tensors.map(({ bins }) => {
    const sorted = [...bins].sort((a, b) => a[0] - b[0]);
    const sum = sorted.reduce((total, [, , n]) => total + n, 0);
    let seen = 0;
    for (const [from, to, n] of sorted) {
      seen += n;
      if (seen >= share * sum) return share < 0.5 ? from : to;
    }
    return 0;
  });
  return share < 0.5 ? Math.min(...ends) : Math.max(...ends);
}
