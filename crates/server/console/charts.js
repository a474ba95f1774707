// The charts of the last hour of one server.
/* global document, h, whole, bytes, duration, time, samples, events, render */
/* exported charts */
"use strict";

const HOUR_MS = 3600000;
// A server that has just started gets a shorter time axis.
const AXIS_MS_MIN = 600000;
const CALM = ["started", "problem-ended", "leader-changed"];

const CHARTS = [
  ["Commands per second", (value) => whole.format(value), [["commands_per_s", ""]]],
  ["Time until the answer", (value) => duration(value / 1000), [["p99_us", "99 %:"], ["median_us", "50 %:"]]],
  ["Time to sync the log", (value) => duration(value / 1000), [["sync_p99_us", "99 %:"]]],
  ["Processor (100 % is one core)", (value) => `${whole.format(value)} %`, [["processor_percent", ""]]],
  ["Memory", bytes, [["resident_bytes", "process:"], ["memory_bytes", "data:"]]],
  ["Free disk space", bytes, [["disk_free_bytes", ""]]],
];

/** The round value at the top of a chart. Half of it is a whole number too. */
function topOfScale(highest, format) {
  if (format === bytes) return 2 ** Math.ceil(Math.log2(highest));
  const power = 10 ** Math.floor(Math.log10(highest));
  return [2, 4, 6, 10].map((factor) => factor * power).find((top) => top >= highest);
}

// The time under the pointer.
let pointed = null;

function charts() {
  const width = Math.max(280, (document.getElementById("view").clientWidth || 800) - 42);
  const [height, gap, top] = [72, 46, 30];
  const now = Math.max(Date.now(), samples.at(-1).time_ms);
  const span = Math.min(HOUR_MS, Math.max(AXIS_MS_MIN, now - samples[0].time_ms));
  const x = (at) => ((at - (now - span)) / span) * width;
  const total = top + CHARTS.length * (height + gap);
  const shown = events.filter(({ time_ms: at }) => at > now - span);
  const nearest = pointed === null ? samples.at(-1)
    : samples.reduce((best, sample) => (Math.abs(x(sample.time_ms) - pointed) < Math.abs(x(best.time_ms) - pointed) ? sample : best));
  const drawn = CHARTS.map(([title, format, lines], number) => {
    const base = top + number * (height + gap) + height;
    const high = topOfScale(Math.max(2, ...samples.flatMap((sample) => lines.map(([field]) => sample[field] ?? 0))), format);
    const y = (value = 0) => base - (value / high) * height;
    const points = (field) => samples.map((sample) => `${x(sample.time_ms).toFixed(1)},${y(sample[field]).toFixed(1)}`);
    // Both values do not fit on a phone.
    const values = lines.slice(0, width < 500 ? 1 : 2).map(([field, label]) => `${label} ${format(nearest[field] ?? 0)}`.trim()).join(", ");
    const area = points(lines[0][0]);
    return h("g", {},
      h("text", { class: "title", x: 0, y: base - height - 10 }, title),
      h("text", { class: "value", x: width, y: base - height - 10, "text-anchor": "end" }, values),
      [0, high / 2, high].map((value) => h("line", { class: "grid", x1: 0, x2: width, y1: y(value), y2: y(value) })),
      h("path", { class: "area", d: `M${x(samples[0].time_ms).toFixed(1)},${base}L${area.join("L")}L${x(samples.at(-1).time_ms).toFixed(1)},${base}Z` }),
      lines.map(([field], at) => h("path", { class: at ? "line second" : "line", d: `M${points(field).join("L")}` })),
      [high / 2, high].map((value) => h("text", { class: "scale", x: 0, y: y(value) + 14 }, format(value))));
  });
  const bottom = total - gap;
  const isCalm = ({ event }) => CALM.includes(event);
  const marks = shown.sort((one, other) => isCalm(other) - isCalm(one)).map(({ time_ms: at, event, text }) => {
    const calm = CALM.includes(event) ? " calm" : "";
    const shape = event === "leader-changed" ? `${x(at)},4 ${x(at) + 5},9 ${x(at)},14 ${x(at) - 5},9` : `${x(at) - 5},13 ${x(at) + 5},13 ${x(at)},4`;
    return h("g", {}, h("title", {}, `${time(at)} ${event}: ${text}`),
      h("line", { class: `event${calm}`, x1: x(at), x2: x(at), y1: 14, y2: bottom }), h("polygon", { class: `mark${calm}`, points: shape }));
  });
  const minutes = [2, 5, 10, 20].find((step) => span / step / 60000 <= width / 90) ?? 30;
  const step = minutes * 60000;
  const ticks = [];
  for (let at = Math.ceil((now - span) / step) * step; at <= now; at += step) {
    const label = new Date(at).toLocaleTimeString("en-GB", { hour: "2-digit", minute: "2-digit" });
    if (x(at) > 18 && x(at) < width - 18) ticks.push(h("text", { x: x(at), y: bottom + 18, "text-anchor": "middle" }, label));
  }
  const move = (event) => {
    pointed = event.clientX - event.currentTarget.getBoundingClientRect().left;
    render();
  };
  const leave = () => {
    pointed = null;
    render();
  };
  const summary = CHARTS.map(([title, format, [[field]]]) => `${title}: ${format(samples.at(-1)[field])}`).join("; ");
  return h("div", { class: "charts" },
    h("svg", { viewBox: `0 0 ${width} ${bottom + 26}`, role: "img", "aria-label": summary, onpointermove: move, onpointerleave: leave },
      marks, drawn, ticks,
      pointed !== null && h("line", { class: "cursor", x1: x(nearest.time_ms), x2: x(nearest.time_ms), y1: 14, y2: bottom })),
    h("p", { class: "quiet small" }, pointed === null ? "▲ a problem or a start, ◆ a new leader" : `at ${time(nearest.time_ms)}`));
}
