/* SPDX-License-Identifier: Apache-2.0 */
/* The limit follows the wait: a saturated app does as much with fewer requests at once, and answers each of them sooner
 * (Little's law). If a lower limit lowers the throughput instead of the wait, the app is slow and not saturated, and
 * the target rises. No baseline is learned while limiting, so it cannot drift; a raised target expires.
 *
 * Nodes that share the backends aim at the same wait, and need not know of each other. They lower raised targets at the
 * same moment: a node that did so alone would take the others' queue for a slow app. */
#include "proxy/routing/rush.h"

#include <math.h>

#include "base/clock.h"

#define WINDOW_S       1.0
#define WINDOW_MAX_S   4.0 /* for an app with few answers */
#define WINDOW_HEADS   4u
#define WINDOW_SAMPLES 8u
#define RISES_MIN      3u   /* windows whose fastest answer is the slowest so far */
#define RISE_S         0.05 /* by this much, */
#define RISE_PART      0.1  /* and by this part: less may be the noise of a busy machine */
#define RISE_PAUSE_S   30.0 /* after so long without a rise, the present wait is the usual one */
#define BEHIND_S       0.5  /* above the start of the rise */
#define OPEN_GROWTH    8u   /* beside a quarter more */
#define LEFT_MIN       3u   /* in two windows, beside a tenth of the answers */
#define TARGET_S       0.5  /* long enough to keep an app busy, and short enough for a visitor */
#define HEADROOM       1.5  /* of a target, above the time that the app needs without a queue */
#define OUTLIER        6.0  /* a wait counts as at most so many targets */
#define STEP_DOWN      0.7
#define STEP_UP        1.5
#define DEEP_CUT       2.5  /* a limit that is lower by this factor shows whether cuts help */
#define CUTS_STUCK     8u   /* in a row, the last ones at the least limit */
#define CALM_AFTER_S   10.0 /* without a request that had to wait */
#define LIMIT_MAX      1e6

static double seconds_between(uint64_t from_ns, uint64_t to_ns) {
    return to_ns > from_ns ? (double)(to_ns - from_ns) / (double)ZL_NS_PER_S : 0; /* each thread has its own clock */
}

static void start_window(struct zl_rush *r, uint64_t now_ns) {
    r->last = r->window;
    r->window = (struct zl_rush_window){.start_ns = now_ns};
}

static void start_watching(struct zl_rush *r, uint64_t now_ns) {
    r->stage = ZL_RUSH_WATCHING;
    r->window = r->last = (struct zl_rush_window){.start_ns = now_ns};
    r->base_s = r->peak_s = r->capacity = 0;
    r->rises = 0;
    r->is_behind = false;
}

static void start_limiting(struct zl_rush *r, double limit, double target_s, uint64_t now_ns) {
    r->stage = ZL_RUSH_LIMITING;
    r->limit = limit;
    r->target_s = target_s;
    r->cuts = 0;
    r->settled_ns = r->queued_ns = now_ns;
    r->is_settled = false;
    start_window(r, now_ns);
}

void zl_rush_resume(struct zl_rush *r, double limit, double target_s, uint64_t now_ns) {
    start_limiting(r, limit, target_s, now_ns);
}

/* --- observations --- */

static void note_limited_head(struct zl_rush *r, uint64_t sent_ns, uint64_t now_ns) {
    if (!r->is_settled && sent_ns >= r->settled_ns) {
        r->is_settled = true;
        r->settled_ns = now_ns;
        start_window(r, now_ns);
    }
    r->window.heads++;
    double wait_s = seconds_between(sent_ns, now_ns);
    if (sent_ns < r->settled_ns || wait_s > fmax(ZL_RUSH_SLOT_AGE_S, OUTLIER * r->target_s))
        return;
    r->window.samples++;
    r->window.wait_sum_s += fmin(wait_s, OUTLIER * r->target_s);
}

void zl_rush_note_head(struct zl_rush *r, uint64_t sent_ns, uint64_t now_ns) {
    struct zl_rush_window *w = &r->window;
    double wait_s = seconds_between(sent_ns, now_ns);
    if (r->stage == ZL_RUSH_LIMITING) {
        note_limited_head(r, sent_ns, now_ns);
    } else if (now_ns >= sent_ns + ZL_RUSH_SLOW_NS) {
        if (r->stage == ZL_RUSH_CALM)
            start_watching(r, now_ns);
        w->fastest_s = w->heads++ == 0 ? wait_s : fmin(w->fastest_s, wait_s);
    } else if (++w->fast > (w->heads + r->last.heads) / 8 + 2) { /* a few may overtake the queue */
        r->stage = ZL_RUSH_CALM;
    }
}

void zl_rush_note_left(struct zl_rush *r, uint64_t sent_ns, uint64_t now_ns) {
    if (now_ns < sent_ns + ZL_RUSH_LEFT_NS)
        return;
    if (r->stage == ZL_RUSH_CALM)
        start_watching(r, now_ns);
    r->window.left++;
    r->patience_s = seconds_between(sent_ns, now_ns);
}

void zl_rush_note_queued(struct zl_rush *r, uint64_t now_ns) {
    r->window.has_queued = true;
    r->queued_ns = now_ns;
}

/* --- watching --- */

static bool are_clients_leaving(const struct zl_rush *r) {
    uint32_t left = r->window.left + r->last.left;
    return left >= LEFT_MIN && left * 10 >= r->window.heads + r->last.heads;
}

static bool is_watch_over(const struct zl_rush *r, double elapsed_s) {
    return elapsed_s >= (r->window.heads >= WINDOW_HEADS ? WINDOW_S : WINDOW_MAX_S);
}

static void follow_rise(struct zl_rush *r, uint64_t open, double elapsed_s, uint64_t now_ns) {
    double fastest_s = r->window.fastest_s, rate = r->window.heads / elapsed_s;
    if (r->base_s == 0 || fastest_s < r->base_s || fastest_s < STEP_DOWN * r->peak_s ||
        seconds_between(r->peak_ns, now_ns) > RISE_PAUSE_S) {
        r->peak_ns = now_ns;
        r->base_s = r->peak_s = fastest_s;
        r->base_open = open;
        r->rises = 0;
        r->capacity = rate;
    } else if (fastest_s >= r->peak_s + fmax(RISE_S, RISE_PART * r->peak_s)) {
        r->peak_s = fastest_s;
        r->peak_ns = now_ns;
        r->rises++;
    }
    if (r->window.left == 0 || rate > r->capacity) /* an app that cancels work answers less than it could */
        r->capacity = (r->capacity + rate) / 2;
    r->is_behind = r->rises >= RISES_MIN && fastest_s >= r->base_s + BEHIND_S &&
                   open >= r->base_open + r->base_open / 4 + OPEN_GROWTH;
}

static double least_limit(struct zl_rush_backends backends) { return fmax(2, backends.count); }

static void decide_watching(struct zl_rush *r, struct zl_rush_backends backends, uint64_t now_ns) {
    double elapsed_s = seconds_between(r->window.start_ns, now_ns);
    bool is_over = is_watch_over(r, elapsed_s);
    if (is_over && r->window.heads > 0)
        follow_rise(r, backends.open, elapsed_s, now_ns);
    if (r->is_behind && are_clients_leaving(r) && !backends.are_cold) {
        double target_s = fmax(TARGET_S, fmin(HEADROOM * r->base_s, r->patience_s / 3));
        r->minute = backends.minute;
        start_limiting(r, fmax(least_limit(backends), r->capacity * target_s), target_s, now_ns);
    } else if (is_over && r->window.heads + r->window.left == 0 && backends.open == 0) {
        r->stage = ZL_RUSH_CALM;
    } else if (is_over) {
        start_window(r, now_ns);
    }
}

/* --- limiting --- */

static bool is_measured(const struct zl_rush *r, double elapsed_s) {
    const struct zl_rush_window *w = &r->window;
    return w->samples >= WINDOW_SAMPLES ? elapsed_s >= fmax(WINDOW_S, 2 * w->wait_sum_s / w->samples)
                                        : elapsed_s >= WINDOW_MAX_S + 2 * r->target_s;
}

static void set_target(struct zl_rush *r, double target_s) {
    r->target_s = fmax(TARGET_S, target_s);
    r->cuts = 0;
}

/* Return the next limit after a window whose wait was above the target. */
static double cut_limit(struct zl_rush *r, struct zl_rush_point now, double least) {
    if (r->cuts++ == 0)
        r->before_cuts = now;
    const struct zl_rush_point before = r->before_cuts;
    bool is_deep = now.limit * DEEP_CUT <= before.limit, is_stuck = now.limit <= least && r->cuts > CUTS_STUCK;
    if (is_stuck || (is_deep && now.wait_s > STEP_DOWN * before.wait_s && now.rate < STEP_DOWN * before.rate)) {
        set_target(r, HEADROOM * now.wait_s);
        return fmin(before.limit, before.rate * r->target_s);
    }
    if (is_deep)
        r->before_cuts = now;
    return now.limit * (r->cuts > 2 ? STEP_DOWN : fmax(STEP_DOWN, r->target_s / now.wait_s));
}

static double choose_limit(struct zl_rush *r, double elapsed_s, double least) {
    const struct zl_rush_window *w = &r->window;
    if (w->samples == 0) /* all slots are taken by requests that take long anyway */
        return r->limit * (w->has_queued ? STEP_UP : 1);
    const struct zl_rush_point now = {r->limit, fmax(w->wait_sum_s / w->samples, 1e-6), w->heads / elapsed_s};
    if (now.wait_s > r->target_s)
        return cut_limit(r, now, least);
    set_target(r, now.wait_s < r->target_s / 3 ? 2 * now.wait_s : r->target_s); /* the app has become fast again */
    /* One more lets the shares of several nodes approach each other. */
    return w->has_queued ? r->limit * fmin(STEP_UP, r->target_s / now.wait_s) + 1 : r->limit;
}

static bool has_calmed(const struct zl_rush *r, uint64_t now_ns) {
    return seconds_between(r->queued_ns, now_ns) >= CALM_AFTER_S;
}

static void decide_limiting(struct zl_rush *r, struct zl_rush_backends backends, uint64_t now_ns) {
    if (has_calmed(r, now_ns)) {
        r->stage = ZL_RUSH_CALM;
        return;
    }
    if (backends.minute != r->minute)
        set_target(r, STEP_DOWN * r->target_s);
    r->minute = backends.minute;
    double least = least_limit(backends);
    r->limit = fmin(LIMIT_MAX, fmax(least, choose_limit(r, seconds_between(r->window.start_ns, now_ns), least)));
    start_window(r, now_ns);
}

bool zl_rush_is_due(const struct zl_rush *r, uint64_t now_ns) {
    double elapsed_s = seconds_between(r->window.start_ns, now_ns);
    if (r->stage == ZL_RUSH_LIMITING)
        return has_calmed(r, now_ns) || (r->is_settled && is_measured(r, elapsed_s));
    return r->stage == ZL_RUSH_WATCHING && (is_watch_over(r, elapsed_s) || (r->is_behind && are_clients_leaving(r)));
}

void zl_rush_decide(struct zl_rush *r, struct zl_rush_backends backends, uint64_t now_ns) {
    if (r->stage == ZL_RUSH_LIMITING)
        decide_limiting(r, backends, now_ns);
    else
        decide_watching(r, backends, now_ns);
}

/* --- slots --- */

static uint32_t second_of(uint64_t ns) { return (uint32_t)(ns / ZL_NS_PER_S); }

bool zl_rush_has_slot(const struct zl_rush *r, uint64_t now_ns) {
    if (r->stage != ZL_RUSH_LIMITING)
        return true;
    uint32_t taken = 0;
    for (uint32_t i = 0; i < ZL_RUSH_SLOT_AGE_S; i++)
        if (r->slots[i].second + ZL_RUSH_SLOT_AGE_S > second_of(now_ns))
            taken += r->slots[i].count;
    return taken < r->limit;
}

void zl_rush_take_slot(struct zl_rush *r, uint64_t now_ns) {
    uint32_t second = second_of(now_ns), at = second % ZL_RUSH_SLOT_AGE_S;
    r->slots[at].count = r->slots[at].second == second ? r->slots[at].count + 1 : 1;
    r->slots[at].second = second;
}

void zl_rush_free_slot(struct zl_rush *r, uint64_t taken_ns) {
    uint32_t second = second_of(taken_ns), at = second % ZL_RUSH_SLOT_AGE_S;
    if (r->slots[at].second == second && r->slots[at].count > 0)
        r->slots[at].count--;
}
