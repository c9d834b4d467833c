// Formats numbers and times. Pure, except that ages depend on the clock.

import { now } from "./api.js";

const UNITS = [
  ["d", 86400],
  ["h", 3600],
  ["m", 60],
];

function span(seconds) {
  for (const [unit, size] of UNITS) if (seconds >= 2 * size) return `${Math.floor(seconds / size)}${unit}`;
  return `${Math.floor(Math.max(0, seconds))}s`;
}

export const ago = (at) => (at ? `${span(now() - at)} ago` : "–");
export const age = (at) => (at ? span(now() - at) : "–");
export const until = (at) => (!at ? "–" : at <= now() ? "now" : `in ${span(at - now())}`);

export function formatDuration(seconds) {
  if (seconds < 10) return `${seconds.toFixed(1)} s`;
  return seconds < 120 ? `${Math.round(seconds)} s` : span(seconds);
}

const two = (number) => String(number).padStart(2, "0");

// In the browser's time zone; with the date if it is not today.
export function time(at) {
  const date = new Date(at * 1000);
  const text = `${two(date.getHours())}:${two(date.getMinutes())}:${two(date.getSeconds())}`;
  const isToday = date.toDateString() === new Date().toDateString();
  return isToday ? text : `${date.getFullYear()}-${two(date.getMonth() + 1)}-${two(date.getDate())} ${text}`;
}

// The minute of a time in the last month, with the day if it is not today.
export function minute(at) {
  const date = new Date(at * 1000);
  const text = `${two(date.getHours())}:${two(date.getMinutes())}`;
  const isToday = date.toDateString() === new Date().toDateString();
  return isToday ? text : `${date.toLocaleDateString("en", { weekday: "short" })} ${date.getDate()}, ${text}`;
}

// A range of time. Its end says "today" if its start has another day.
export function minutes(since, until) {
  const [start, end] = [minute(since), minute(until)];
  return `${start} to ${start.includes(",") && !end.includes(",") ? "today, " : ""}${end}`;
}

export function rate(perSecond) {
  if (perSecond == null) return "–";
  if (perSecond >= 10_000) return `${(perSecond / 1000).toFixed(0)}k`;
  if (perSecond >= 1000) return `${(perSecond / 1000).toFixed(1)}k`;
  if (perSecond > 0 && perSecond < 0.1) return perSecond < 0.01 ? "<0.01" : perSecond.toFixed(2);
  return perSecond >= 10 || perSecond === 0 ? perSecond.toFixed(0) : perSecond.toFixed(1);
}

export function latency(us) {
  if (us == null) return "–";
  if (us < 1000) return `${us.toFixed(0)} µs`;
  return us < 1e6 ? `${(us / 1000).toFixed(us < 1e4 ? 1 : 0)} ms` : `${(us / 1e6).toFixed(1)} s`;
}

export function bytes(count) {
  if (count == null) return "–";
  let amount = count;
  for (const unit of ["B", "KiB", "MiB"]) {
    if (amount < 1024) return `${amount.toFixed(amount < 10 && unit !== "B" ? 1 : 0)} ${unit}`;
    amount /= 1024;
  }
  return `${amount.toFixed(1)} GiB`;
}

export const cores = (millicores) => (millicores == null ? "–" : `${(millicores / 1000).toFixed(2)}`);

export const count = (number, one, many = `${one}s`) => `${number} ${number === 1 ? one : many}`;

// The API sends no secret's value, only references such as `$S:NAME`.
export const nameSecrets = (value) => String(value).replace(/^\$S:(.+)$/, "‹secret $1›").replace(/(?<!\$)\$\{S:([^{}]+)\}/g, "‹secret $1›");
