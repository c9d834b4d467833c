// Charts of an hour up to a month, with deploys and problems marked on them. All charts of a view share one time axis
// and one cursor. Dragging, or Shift with the arrow keys, selects a range; a click or Enter opens the logs of a time.

import { now } from "./api.js";
import { h } from "./dom.js";
import { count, minute, minutes } from "./format.js";
import { href, link, logsAt, state } from "./parts.js";

const RANGES = { 3600: "Hour", 86400: "Day", 604800: "Week", 2592000: "Month" };
const WIDTH = 300; // of a chart, in its own units
const MIN_SPAN_S = 20; // the shortest time that a chart shows
const KEY_STEPS = 60; // presses of an arrow key that cross a chart
const NEAR = 0.015; // share of a chart's width within which the cursor snaps to a mark
const AROUND_S = 300; // logs are shown at least this long before and after the chosen time
const MAX_LISTED_MARKS = 50;
const DRAG_PX = 5; // a shorter move is a click
const TICK_STEPS_S = [15, 30, 60, 120, 300, 600, 1200, 1800, ...[1, 2, 4, 8, 12, 24, 48, 72, 168, 240].map((hours) => hours * 3600)];

let range_s = 3600;
let cursor = null; // {at, view}: the chosen time, and the address of the view in which it was chosen
let anchor = null; // {at, x}: where a selection has begun; without `x`, by the keyboard
let zoom = null; // {since, until, view}: the selected range

export const chosenRange = () => range_s;
export const chosenZoom = () => (zoom?.view === location.hash ? zoom : null);

// `past`: the server's history, once it is read.
// `figures`: [{name, points, fields, format, value, more, most}]. `points` are {at, FIELD…}, the oldest first; the
// first of `fields` is the main one, `value` its present value, and `most` the top of the chart, if that is fixed.
// `marks`: [{at, until, level, word, text, logs}], where `until` is missing for a deploy.
// `logs`: the service or deployment whose logs a click opens; empty: the user chooses one.
export function charts({ past, figures, marks, logs }, redraw) {
  const present = now();
  const selected = chosenZoom();
  const { since, until } = selected ? (past ?? selected) : { since: present - range_s, until: Infinity };
  const shown = marks.filter((mark) => (mark.until ?? mark.at) > since && mark.at < until).sort((one, other) => one.at - other.at);
  const first = Math.min(present - MIN_SPAN_S, ...[...figures.map(({ points }) => points[0]), shown[0]].map((one) => one?.at ?? present));
  const start = selected ? since : Math.max(since, first - (present - first) * NEAR);
  const end = selected ? until : present + (present - start) * NEAR; // with a margin, so that a new mark is not on the border
  const at = cursor?.view === location.hash ? Math.min(end, Math.max(start, cursor.at)) : null;
  const axis = { start, end, at, marks: shown, gap_s: 1.5 * (past?.every_s ?? 60), ticks: ticksBetween(start, end) };
  const readings = figures.map((one) => one.format(at === null ? one.value : valueAt(one, axis)));
  const marked = at === null ? [] : shown.filter((mark) => isAt(mark, axis)).map((mark) => mark.text);
  const spoken = [minute(at ?? present), ...figures.map(({ name }, index) => `${name} ${readings[index]}`), ...marked].join(", ");
  const figure = (one, index) =>
    h(
      "div",
      { class: "figure", key: one.name },
      h("div", null, h("p", { class: "name" }, one.name), h("p", { class: "value" }, readings[index]), h("p", { class: "quiet" }, one.more)),
      h(
        "div",
        { class: "plot", ...pointer(axis, logs, redraw), ...(index === 0 && keyboard(axis, spoken, logs, redraw)) },
        h("span", { class: "top", "aria-hidden": "true" }, topOf(one.points, one.fields, one.most) > 0 && one.format(topOf(one.points, one.fields, one.most))),
        lines(one.points, one.fields, { axis, most: one.most }),
        timeLabels(axis),
      ),
    );
  const hint = selected ? minutes(start, end) : "Drag to select a range; click for the logs.";
  const caption = at === null ? hint : [minute(at), ...marked].join(" · ");
  const ofSelection = selected && [link(logsAt(logs, start, end), "Logs of this range"), h("button", { type: "button", onclick: () => select(null, redraw) }, "Zoom out")];
  return h(
    "section",
    { class: "charts", key: "charts", "aria-label": "Charts" },
    h("div", { class: "axis" }, rangeChoice(redraw), h("p", { class: at === null && !selected ? "quiet" : "" }, caption), ofSelection),
    h("div", { class: `figures of-${figures.length}` }, figures.map(figure)),
    Object.entries(past?.missing ?? {}).map(([node, why]) => h("p", { class: "notice", key: `missing ${node}` }, `Not included: ${node}, which ${why}.`)),
    shown.length > 0 && markList(shown),
  );
}

function rangeChoice(redraw) {
  const choice = ([seconds, text]) => {
    const onchange = () => {
      range_s = Number(seconds);
      select(null, redraw);
    };
    return h("label", { key: seconds }, h("input", { type: "radio", name: "range", checked: range_s === Number(seconds), onchange }), text);
  };
  return h("div", { class: "ranges", role: "radiogroup", "aria-label": "Time range" }, Object.entries(RANGES).map(choice));
}

function markList(marks) {
  const [deploys, runs, backups] = ["deploy", "run", "backup"].map((word) => marks.filter((mark) => mark.word === word).length);
  const problems = marks.length - deploys - runs - backups;
  const row = (mark) =>
    h(
      "li",
      { key: `${mark.at} ${mark.text}` },
      state(mark.word, mark.level),
      h("span", { class: "quiet" }, minute(mark.at), mark.until && (mark.isOpen ? " until now" : ` to ${minute(mark.until)}`)),
      h("span", { class: "text" }, mark.text),
      link(logsAt(mark.logs, mark.at - AROUND_S, mark.at + AROUND_S), "Logs"),
    );
  return h(
    "details",
    { class: "marks", key: "marks" },
    h(
      "summary",
      null,
      deploys > 0 && h("span", { class: "key" }, count(deploys, "deploy")),
      runs > 0 && h("span", { class: "key task" }, count(runs, "run")),
      backups > 0 && h("span", { class: "key task" }, count(backups, "backup")),
      problems > 0 && h("span", { class: `key problem ${marks.some((mark) => mark.level === "wrong") ? "wrong" : "warn"}` }, count(problems, "problem")),
    ),
    h("ul", null, marks.slice(-MAX_LISTED_MARKS).reverse().map(row)),
  );
}

const reach = ({ start, end }) => (end - start) * NEAR;

const isAt = (mark, { at }) => mark.at === at || (mark.at <= at && at <= mark.until);

// Returns the point nearest to `at` within `within_s`, or undefined.
function nearest(points, at, within_s) {
  const near = points.filter((point) => Math.abs(point.at - at) <= within_s);
  return near.sort((one, other) => Math.abs(one.at - at) - Math.abs(other.at - at))[0];
}

const valueAt = ({ points, fields: [field] }, { at, gap_s }) =>
  nearest(points.filter((point) => point[field] != null), at, gap_s)?.[field];

function moveCursor(at, redraw) {
  cursor = at === null ? null : { at, view: location.hash };
  if (at === null) anchor = null;
  redraw();
}

// The logs of a mark's service, or those of the time that the cursor covers.
function openLogs(at, axis, logs) {
  const mark = axis.marks.find((one) => one.at === at);
  const around_s = mark ? AROUND_S : Math.max(AROUND_S, reach(axis) / 2);
  const affected = axis.marks.find((one) => isAt(one, { at }) && one.logs);
  cursor = anchor = null;
  location.hash = href(logsAt((logs.includes("/") ? logs : affected?.logs) ?? logs, at - around_s, at + around_s));
}

function pointer(axis, logs, redraw) {
  const timeOf = (event) => {
    const { left, width } = event.currentTarget.getBoundingClientRect();
    const at = axis.start + Math.min(1, Math.max(0, (event.clientX - left) / width)) * (axis.end - axis.start);
    return nearest(axis.marks, at, reach(axis))?.at ?? at;
  };
  return {
    onpointerdown: (event) => {
      if (event.button !== 0) return;
      anchor = { at: timeOf(event), x: event.clientX };
      event.currentTarget.setPointerCapture(event.pointerId);
    },
    onpointermove: (event) => moveCursor(timeOf(event), redraw),
    onpointerleave: () => moveCursor(null, redraw),
    onpointerup: (event) => {
      if (anchor?.x === undefined) return;
      if (Math.abs(event.clientX - anchor.x) > DRAG_PX) select([anchor.at, timeOf(event)], redraw);
      else openLogs(timeOf(event), axis, logs);
    },
  };
}

// Zooms into the range between two times; null: out again.
function select(times, redraw) {
  const since = times && Math.min(...times, now() - MIN_SPAN_S);
  zoom = times && { since, until: Math.max(...times, since + 1), view: location.hash };
  moveCursor(null, redraw);
}

// Returns up to four round times of the browser's time zone, as [{at, text}].
function ticksBetween(start, end) {
  const step_s = TICK_STEPS_S.find((one) => (end - start) / one <= 5) ?? TICK_STEPS_S.at(-1);
  const zone_s = (at) => new Date(at * 1000).getTimezoneOffset() * 60;
  const margin_s = (end - start) * 0.1; // room for half a label
  const ticks = [];
  for (let local = Math.ceil((start + margin_s - zone_s(start)) / step_s) * step_s; local + zone_s(local) < end - margin_s; local += step_s) {
    const at = local + zone_s(local);
    const date = new Date(at * 1000);
    const text = local % 86400 ? date.toTimeString().slice(0, step_s < 60 ? 8 : 5) : date.toLocaleDateString("en", { month: "short", day: "numeric" });
    ticks.push({ at, text });
  }
  return ticks;
}

function timeLabels({ start, end, ticks }) {
  const label = ({ at, text }) => h("text", { x: `${((100 * (at - start)) / (end - start)).toFixed(1)}%`, y: 13 }, text);
  return h("svg", { class: "ticks", "aria-hidden": "true" }, ticks.map(label));
}

const topOf = (points, names, most = 0) => Math.max(most, ...points.flatMap((point) => names.map((name) => point[name] ?? 0)));

// The arrow keys stop at each mark on their way.
function keyboard(axis, spoken, logs, redraw) {
  const { start, end, marks } = axis;
  const onkeydown = (event) => {
    const at = cursor?.at ?? end;
    const step_s = (end - start) / KEY_STEPS;
    const moved = {
      ArrowLeft: Math.max(start, at - step_s, marks.findLast((mark) => mark.at < at)?.at ?? start),
      ArrowRight: Math.min(end, at + step_s, marks.find((mark) => mark.at > at)?.at ?? end),
      Home: start,
      End: end,
    }[event.key];
    if (event.key === "Escape") select(null, redraw);
    else if (event.key === "Enter" && anchor) select([anchor.at, at], redraw);
    else if (event.key === "Enter") openLogs(at, axis, logs);
    if (moved === undefined || event.altKey) return;
    event.preventDefault();
    anchor = event.shiftKey ? (anchor ?? { at }) : null;
    moveCursor(moved, redraw);
  };
  return {
    role: "slider",
    tabindex: "0",
    "aria-label": "Time; Enter opens its logs, or the range selected with Shift",
    "aria-valuemin": Math.round(start),
    "aria-valuemax": Math.round(end),
    "aria-valuenow": Math.round(axis.at ?? end),
    "aria-valuetext": spoken,
    onkeydown,
    onblur: () => anchor?.x === undefined && moveCursor(null, redraw),
  };
}

// A chart of values over time, up to `most` or the highest value; without `axis`, a small one for a table. Hidden from
// screen readers, because the numbers are beside it.
export function lines(points, names, { axis, most = 0 } = {}) {
  const height = axis ? 60 : 24;
  const end = axis?.end ?? points.at(-1)?.at ?? 0;
  const span = Math.max(MIN_SPAN_S, end - (axis?.start ?? points[0]?.at ?? end));
  const top = topOf(points, names, most);
  const x = (at) => Math.max(0, WIDTH - ((end - at) / span) * WIDTH).toFixed(1);
  const y = (value) => (height - 2 - (top && (value / top) * (height - (axis ? 10 : 5)))).toFixed(1);
  const drawn = names.flatMap((name) => {
    const runs = splitAtGaps(points.filter((point) => point[name] != null), axis?.gap_s ?? Infinity);
    const line = (run) => `${run.map((point) => `${x(point.at)} ${y(point[name])}`).join("L")}h0`; // h0: a dot for one point
    const below = runs.map((run) => `M${x(run[0].at)} ${height}L${line(run)}L${x(run.at(-1).at)} ${height}Z`).join("");
    return [
      name === names[0] && h("path", { key: `below ${name}`, class: `below ${name}`, d: below || null }),
      h("path", { key: name, class: name, d: runs.map((run) => `M${line(run)}`).join("") || null }),
    ];
  });
  const upright = (at, kind) => h("line", { class: kind, x1: x(at), x2: x(at), y1: 0, y2: height });
  const marks = (axis?.marks ?? []).map((mark) => {
    if (mark.until === undefined) return upright(mark.at, "deployed");
    const band = { x: x(mark.at), y: 0, width: Math.max(1.5, x(mark.until) - x(mark.at)).toFixed(1) };
    return h("g", { class: mark.level }, mark.level === "wrong" && h("rect", { ...band, class: "band", height }), h("rect", { ...band, height: 2.5 }));
  });
  return h(
    "svg",
    { class: `chart${axis ? " tall" : ""}${top ? "" : " still"}`, "aria-hidden": "true", viewBox: `0 0 ${WIDTH} ${height}`, preserveAspectRatio: "none" },
    axis && h("g", { key: "grid" }, axis.ticks.map(({ at }) => upright(at, "grid")), [0, top].map((value) => h("line", { class: "grid", x1: 0, x2: WIDTH, y1: y(value), y2: y(value) }))),
    h("g", { key: "marks" }, marks),
    drawn,
    axis?.at != null && anchor && h("rect", { class: "selected", x: x(Math.min(anchor.at, axis.at)), width: Math.abs(x(anchor.at) - x(axis.at)), height }),
    axis?.at != null && upright(axis.at, "cursor"),
  );
}

// Split the points where none were recorded for longer than `gap_s`, so that no line is drawn there.
function splitAtGaps(points, gap_s) {
  const runs = [];
  for (const point of points) {
    if (!runs.length || point.at - runs.at(-1).at(-1).at > gap_s) runs.push([]);
    runs.at(-1).push(point);
  }
  return runs;
}
