// Keeps the page's data up to date: reads each feed again while a view uses it and the tab is visible.
//
// A feed is {key, every_s, read}; `read` gets its previous result. Views get value and error by the feed's key.

import { ApiError, NoResponseError } from "./api.js";

const LONGEST_PAUSE_S = 15;
const ERROR_PAUSE_S = 5; // the minimum pause after an error of the API
const FORBIDDEN_PAUSE_S = 60;
const TOO_MANY_REQUESTS = 429;

export class Live {
  #entries = new Map();
  #activeKeys = new Set();
  #changed;
  #failures = 0; // consecutive failures, of all feeds

  lostAt = 0; // when the node stopped responding, in Unix ms; 0: it responds
  authError = null; // the error with status 401

  constructor(changed) {
    this.#changed = changed;
    document.addEventListener("visibilitychange", () => this.refresh());
    window.addEventListener("online", () => this.refresh());
  }

  useFeeds(feeds) {
    this.#activeKeys.clear();
    this.addFeeds(feeds);
  }

  // Views add feeds that depend on the values of others.
  addFeeds(feeds) {
    for (const feed of feeds) {
      this.#activeKeys.add(feed.key);
      const entry = this.#entries.get(feed.key) ?? { value: undefined, error: null, nextAt: 0, isBusy: false };
      entry.feed = feed;
      this.#entries.set(feed.key, entry);
      this.#plan(entry);
    }
  }

  dropFeed(key) {
    clearTimeout(this.#entries.get(key)?.timer);
    this.#activeKeys.delete(key);
    this.#entries.delete(key);
  }

  value(key) {
    return this.#entries.get(key)?.value;
  }

  error(key) {
    return this.#entries.get(key)?.error ?? null;
  }

  // Whether the first request of the feed has not ended yet.
  isLoading(key) {
    return !this.#entries.get(key)?.wasRead;
  }

  // Called when the tab becomes visible or the network returns.
  refresh() {
    for (const entry of this.#entries.values()) {
      if (this.lostAt) entry.nextAt = 0;
      this.#plan(entry);
    }
  }

  // Reads all feeds without their pause, because the user has changed something.
  readNow() {
    for (const entry of this.#entries.values()) {
      entry.nextAt = 0;
      entry.isOutdated = entry.isBusy; // that response may be from before the change
      this.#plan(entry);
    }
  }

  reset() {
    for (const entry of this.#entries.values()) clearTimeout(entry.timer);
    this.#entries.clear();
    this.#activeKeys.clear();
    this.authError = null;
  }

  #plan(entry) {
    clearTimeout(entry.timer);
    if (this.authError || document.hidden || entry.isBusy || !this.#activeKeys.has(entry.feed.key)) return;
    entry.timer = setTimeout(() => this.#turn(entry), Math.max(0, entry.nextAt - Date.now()));
  }

  async #turn(entry) {
    entry.isBusy = true;
    entry.isMissed = false;
    let pause_s = entry.feed.every_s;
    try {
      entry.value = await entry.feed.read(entry.value);
      entry.error = null;
      this.#answered();
    } catch (error) {
      if (error instanceof NoResponseError) pause_s = this.#missed(entry);
      else if (!(error instanceof ApiError)) throw error;
      else {
        this.#answered();
        if (error.status === 401) this.authError = error;
        if (error.status < 500 && error.status !== TOO_MANY_REQUESTS) {
          entry.error = error;
          entry.value = undefined; // deleted or forbidden; after errors of the node (5xx), the last value stays
        }
        pause_s = Math.max(pause_s, error.status === 403 ? FORBIDDEN_PAUSE_S : ERROR_PAUSE_S);
      }
    } finally {
      entry.isBusy = false;
      entry.wasRead = true;
      entry.nextAt = entry.isOutdated ? 0 : Date.now() + pause_s * 1000;
      entry.isOutdated = false;
      this.#plan(entry);
      this.#changed();
    }
  }

  // Feeds that got no response are read at once, because the page no longer marks their values as outdated.
  #answered() {
    for (const entry of this.lostAt ? this.#entries.values() : []) {
      if (entry.isMissed) entry.nextAt = 0;
      this.#plan(entry);
    }
    this.#failures = 0;
    this.lostAt = 0;
  }

  #missed(entry) {
    entry.isMissed = true;
    this.lostAt ||= Date.now();
    this.#failures += 1;
    return Math.min(LONGEST_PAUSE_S, 2 ** Math.min(this.#failures, 5) / 2);
  }
}
