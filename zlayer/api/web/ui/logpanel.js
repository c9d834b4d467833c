// Follows the output of a service, and keeps only the newest lines. Scrolling up stops the automatic scrolling. After a
// lost connection, or when the tab becomes visible again, it continues after the last line.

import { ApiError, NoResponseError, lines, now, path } from "./api.js";
import { count, time as dayAndTime } from "./format.js";

const MAX_LINES = 5000; // more lines are removed from the page, the oldest first
const REQUESTED_LINES = 1000; // number of earlier lines to request
const PAUSE_MS = 2000;
const ENDED_PAUSE_MS = 10_000; // pause before the next request if the service is stopped or has no log
const LINE = /^(?:(\S+) \| )?(\d{4}-\d\d-\d\dT[\d:.]+Z) ?(.*)$/s;
const NOT_READ = /^\S+Z \(not read: (.*)\)$/; // what a search did not cover; its matches start with their replica
const ESCAPES = /\x1b\[[0-9;?]*[A-Za-z]/g; // terminal escape sequences: colours and cursor movements
const COLOUR = /\x1b\[([0-9;]*)m/; // ECMA-48 §8.3.117
const LEVELS = [
  [/\b(?:ERROR|FATAL|CRITICAL|PANIC)\b/i, "wrong"],
  [/\bWARN(?:ING)?\b/i, "warn"],
];

// Whether the source's time range has ended, so that no lines will follow.
const isOver = ({ until }) => until > 0 && until < now();

// The route and the parameters for the lines of a source; without `service`, of all services of the deployment.
export function placeOf({ name, service, number, range_s, since, until, isPrevious, search }, more) {
  const ages = { since_s: since ? Math.max(1, now() - since) : range_s, until_s: isOver({ until }) && now() - until };
  const query = { timestamps: true, previous: isPrevious, contains: search, ...ages, ...more };
  return service
    ? [path("deployments", name, "services", service, "logs"), { instance: number, ...query }]
    : [path("deployments", name, "logs"), query];
}

export class LogPanel {
  #list = document.createElement("div");
  #note = document.createElement("p");
  #down = document.createElement("button");
  #searchText = "";
  #isSearching = true;
  #notRead = new Set();
  #isAtEnd = true;
  #last = { at: "", texts: [] }; // the lines with the newest timestamp
  #isBehind = false; // after reconnecting, the first lines may already be shown
  #waiting = []; // lines that the next animation frame shows

  constructor(node, source) {
    this.node = node;
    this.source = source;
    this.#searchText = source.search.toLowerCase();
    this.#list.className = "lines";
    this.#list.tabIndex = 0;
    this.#list.setAttribute("role", "log");
    this.#list.setAttribute("aria-live", "off"); // a screen reader would never stop reading
    this.#list.setAttribute("aria-label", `Output of ${[source.name, source.service].filter(Boolean).join("/")}`);
    this.#list.addEventListener("scroll", () => this.#scrolled());
    this.#note.className = "quiet";
    this.#note.setAttribute("role", "status");
    this.#down.type = "button";
    this.#down.textContent = "Jump to latest";
    this.#down.hidden = true;
    this.#down.addEventListener("click", () => this.#toEnd());
    const foot = document.createElement("div");
    foot.className = "foot";
    foot.append(this.#note, this.#down);
    node.append(this.#list, foot);
    this.#run();
  }

  async #run() {
    await Promise.resolve(); // the element is in the document only after the caller returns
    while (this.node.isConnected) {
      const leaving = new AbortController();
      const look = () => (document.hidden || !this.node.isConnected) && leaving.abort();
      const watch = setInterval(look, 1000); // hidden panels close their connection: browsers allow only a few
      let pause_ms = PAUSE_MS;
      try {
        if (!document.hidden) {
          const isComplete = this.source.isPrevious || isOver(this.source);
          await this.#follow(leaving.signal, isComplete);
          pause_ms = ENDED_PAUSE_MS;
          if (isComplete) return;
        }
      } catch (error) {
        if (error instanceof ApiError) {
          this.#say(error.message);
          pause_ms = ENDED_PAUSE_MS;
        } else if (error instanceof NoResponseError) this.#say("Connection lost. Retrying…");
        else if (error.name !== "AbortError") throw error;
      } finally {
        clearInterval(watch);
      }
      await new Promise((done) => setTimeout(done, pause_ms));
    }
  }

  async #follow(signal, isComplete) {
    const { range_s, since } = this.source;
    const asked = { follow: !isComplete, lines: range_s || since ? MAX_LINES : REQUESTED_LINES };
    if (this.#last.at) asked.since_s = Math.max(1, now() - Date.parse(this.#last.at) / 1000 + 2);
    let received = 0;
    this.#isBehind = this.#last.at !== "";
    this.#say("");
    const onAnswer = () => {
      this.#isSearching = false;
      this.#say();
    };
    for await (const found of lines(...placeOf(this.source, asked), signal, undefined, onAnswer)) {
      if (!this.node.isConnected) return;
      this.#take(found);
      received += found.length;
    }
    if (!isComplete) this.#say("End of output.");
    else if (received >= asked.lines && !this.#searchText) this.#say(`The last ${asked.lines} lines; Download has more.`);
    else this.#say(since && !received && !this.#searchText ? "No output in this time." : "");
  }

  #take(found) {
    if (!this.#waiting.length) requestAnimationFrame(() => this.#draw());
    this.#waiting.push(...found.filter((text) => this.#isNew(text)));
    if (this.#waiting.length > MAX_LINES) this.#waiting.splice(0, this.#waiting.length - MAX_LINES);
  }

  #isNew(text) {
    const gap = this.#searchText && NOT_READ.exec(text);
    if (gap) {
      this.#notRead.add(`Not read: ${gap[1]}.`);
      return false;
    }
    const at = LINE.exec(text)?.[2] ?? this.#last.at;
    if (this.#isBehind && at <= this.#last.at) return at === this.#last.at && !this.#last.texts.includes(text);
    this.#isBehind = false;
    if (at > this.#last.at) this.#last = { at, texts: [] };
    this.#last.texts.push(text);
    return true;
  }

  #draw() {
    const made = document.createDocumentFragment();
    for (const text of this.#waiting.splice(0)) made.append(this.#line(text));
    this.#list.append(made);
    for (let over = this.#list.children.length - MAX_LINES; over > 0; over--) this.#list.firstChild.remove();
    this.#say();
    if (this.#isAtEnd) this.#toEnd();
  }

  #line(text) {
    const [, from, at, rest] = LINE.exec(text) ?? [null, "", "", text];
    const line = document.createElement("div");
    const time = document.createElement("time");
    time.textContent = at ? dayAndTime(Date.parse(at) / 1000) : "";
    const content = document.createElement("span");
    content.className = "said";
    line.append(time);
    if (from) {
      const label = document.createElement("span");
      label.className = "who";
      label.textContent = from;
      line.append(label);
    }
    line.append(content);
    line.text = rest.replace(ESCAPES, "");
    line.coloured = rest;
    if (!COLOUR.test(rest)) line.className = LEVELS.find(([word]) => word.test(line.text.slice(0, 200)))?.[1] ?? "";
    this.#match(line);
    return line;
  }

  // Highlights the search text in a line.
  #match(line) {
    const content = line.lastChild;
    const found = this.#searchText ? line.text.toLowerCase().indexOf(this.#searchText) : -1;
    if (found < 0) {
      content.replaceChildren(...colouredParts(line.coloured));
      return;
    }
    const mark = document.createElement("mark");
    mark.textContent = line.text.slice(found, found + this.#searchText.length);
    content.replaceChildren(line.text.slice(0, found), mark, line.text.slice(found + this.#searchText.length));
  }

  #say(text) {
    if (text !== undefined) this.state = text;
    const shown = this.#list.children.length;
    const counted = this.#searchText && (this.#isSearching ? !this.state && "Searching…" : `${count(shown, "matching line")}.`);
    const note = [counted, this.state, ...this.#notRead].filter(Boolean).join(" ") || (shown ? "" : "No output yet.");
    if (this.#note.textContent !== note) this.#note.textContent = note;
  }

  #scrolled() {
    const { scrollTop, scrollHeight, clientHeight } = this.#list;
    this.#isAtEnd = scrollHeight - scrollTop - clientHeight < 40;
    this.#down.hidden = this.#isAtEnd;
  }

  #toEnd() {
    this.#list.scrollTop = this.#list.scrollHeight;
  }
}

// Splits a text at its colour sequences. The result is text, and elements with the class `colour-N`, N from 1 to 6.
function colouredParts(text) {
  const [first, ...rest] = text.split(COLOUR); // text, codes, text, codes…
  const parts = [first.replace(ESCAPES, "")];
  let colour = "";
  for (let index = 0; index < rest.length; index += 2) {
    for (const code of rest[index].split(";").map(Number)) {
      if (code === 0 || code === 39) colour = "";
      else if ([30, 90].includes(code - (code % 10)) && code % 10 < 8) colour = `colour-${code % 10}`;
    }
    const part = rest[index + 1].replace(ESCAPES, "");
    if (!colour || !part) parts.push(part);
    else {
      const element = document.createElement("span");
      element.className = colour;
      element.textContent = part;
      parts.push(element);
    }
  }
  return parts;
}
