// Line charts of the last minutes. The history is kept in the tab, and begins when a view is opened.

import { h } from "./dom.js";

const WINDOW_S = 120;
const HEIGHT = 170;
const charts = new Map();

/** Return the place for a chart, and add a sample. `lines` are {label, colour, value}; a colour is a CSS variable. */
export function chart(id, at, lines, format) {
  if (!charts.has(id)) charts.set(id, { samples: [] });
  const one = Object.assign(charts.get(id), { lines, format });
  const last = one.samples.at(-1);
  if (last && at - last.at > 3) one.samples.push({ at: last.at + 1, values: {} }); // a gap, not a straight line
  if (!last || at > last.at) one.samples.push({ at, values: Object.fromEntries(lines.map((line) => [line.label, line.value])) });
  while (one.samples[0].at < at - WINDOW_S) one.samples.shift();
  return h("div.chart", { id, "data-own": true });
}

/** Draw the charts whose places are on the page. */
export function drawCharts() {
  for (const [id, one] of charts) {
    const place = document.getElementById(id);
    const looks = place && JSON.stringify([one.lines.map((line) => [line.label, css(line.colour)]), css("--line"), place.clientWidth]);
    if (one.plot && (looks !== one.looks || !place.firstChild)) {
      one.plot.destroy();
      one.plot = null;
    }
    if (!place) continue;
    const data = [one.samples.map(({ at }) => at), ...one.lines.map(({ label }) => one.samples.map(({ values }) => values[label] ?? null))];
    if (one.plot) one.plot.setData(data);
    else Object.assign(one, { looks, plot: new uPlot(options(one, place.clientWidth), data, place) });
  }
}

function options({ lines, format }, width) {
  const axis = { stroke: css("--dim"), grid: { stroke: css("--line"), width: 1 }, ticks: { show: false } };
  const clock = (at) => (at == null ? "–" : new Date(at * 1000).toLocaleTimeString("en-GB"));
  return {
    width,
    height: HEIGHT,
    legend: { live: false, show: lines.length > 1 },
    cursor: { show: false },
    padding: [10, 26, 0, 0],
    scales: {
      x: { range: (_, first, last) => [Math.min(first, last - 20), last] },
      y: { range: (_, least, most) => [0, most > 0 ? most * 1.15 : 1] },
    },
    axes: [
      { ...axis, size: 28, space: 100, values: (_, ticks) => ticks.map(clock) },
      { ...axis, size: 62, values: (_, ticks) => ticks.map((tick) => format(tick)) },
    ],
    series: [{}, ...lines.map(({ label, colour }) => ({ label, stroke: css(colour), width: 2, points: { show: false } }))],
  };
}

function css(variable) {
  const probe = document.body.appendChild(h("i", { style: `color: var(${variable})` }));
  const colour = getComputedStyle(probe).color;
  probe.remove();
  return colour;
}
