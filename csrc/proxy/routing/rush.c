/* SPDX-License-Identifier: Apache-2.0 */
/* The limit follows the wait: a saturated app does as much with fewer requests at once, and answers each of them sooner
 * (Little's law). If a lower limit lowers the throughput instead of the wait, the app is slow and not saturated, and
 * the target rises. No baseline is learned while limiting, so it cannot drift; a raised target expires.
 *
 * Nodes that share the backends aim at the same wait, and need not know of each other. They lower raised targets at the
 * same moment: a node that did so alone would take the others' queue for a slow app. */
#include "proxy/routing/rush.h"

#include <math.h>
#include <string.h>

#include "base/clock.h"

#define WINDOW_S       1.0
#define WINDOW_MAX_S   4.0 /* for an app with few answers */
#define WINDOW_HEADS   4u
#define WINDOW_SAMPLES 8u
#define AVERAGE_S      4.0  /* of moving averages */
#define RISES_MIN      3u   /* windows whose fastest answer is the slowest so far */
#define RISE_S         0.05 /* by this much, */
#define RISE_PART      0.1  /* and by this part: less may be the noise of a busy machine */
#define RISE_PAUSE_S   30.0 /* after so long without a rise, the present wait is the usual one */
#define BEHIND_S       0.5  /* above the start of the rise */
#define OPEN_GROWTH    8u   /* beside a quarter more */
#define LOST_MIN       15.0 /* clients that have left, beyond the answers since */
#define KIND_LOST_MIN  6u   /* the same for one kind of request */
#define KIND_ROW_MIN   12u  /* answers with rising waits */
#define UNSERVED_MIN   20u  /* clients in a row */
#define UNSERVED_S     1.5  /* before the first probe */
#define PROBES_MAX     5u   /* without an answer */
#define LONG_WAIT_S    7.0  /* of a client */
#define MISSED_MIN     6.0  /* answers that the app could have given meanwhile */
#define TARGET_S       0.5  /* long enough to keep an app busy, and short enough for a visitor */
#define TARGET_MAX_S   3.0  /* for clients that wait long */
#define HEADROOM       1.5  /* of a target, above the time that the app needs without a queue */
#define SWING          20.0 /* targets: the wait returns within this time to one that can be met */
#define OUTLIER        6.0  /* a wait counts as at most so many targets */
#define STEP_DOWN      0.7
#define STEP_UP        1.25
#define LEAP           2.0 /* the largest step */
#define DEEP_CUT       2.5 /* a limit that is lower by this factor shows whether cuts help */
#define BUSY_PART      0.8 /* of its capacity: below that, an app has idle workers */
#define LIMIT_MIN      2.0
#define SHED_PART      0.05               /* a limit is needed while it sheds this part of what it sends, */
#define SHED_MIN       3.0                /* and so many more */
#define CALM_AFTER_S   5.0                /* without that need, beside the time in which clients leave */
#define HASTY_MIN      200u               /* clients in a row that were not patient, */
#define HASTY_S        10.0               /* within at least this time, */
#define REFUSING_NS    (45 * ZL_NS_PER_S) /* justify refusals for so long */
#define HASTY_MAX_S    10.0               /* if clients wait longer, a refusal would use up their retries far sooner */
#define PATIENT_MAX_S  60.0               /* the timeout of nginx: no request waits longer for a slot */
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
    r->base_s = r->peak_s = r->capacity = r->lost = r->left_after_s = r->wasted_s = 0;
    r->rises = r->unserved = r->probes = r->late = r->replicas = 0;
    r->is_behind = r->is_wasting = false;
    memset(r->kinds, 0, sizeof r->kinds);
}

static void start_limiting(struct zl_rush *r, struct zl_rush_terms terms, uint64_t now_ns) {
    r->stage = ZL_RUSH_LIMITING;
    r->terms = terms;
    r->rate = r->capacity;
    r->cuts = r->hasty = 0;
    r->lost = r->shed = 0;
    r->settled_ns = r->needed_ns = r->hasty_ns = now_ns;
    r->is_settled = false;
    start_window(r, now_ns);
}

void zl_rush_resume(struct zl_rush *r, struct zl_rush_terms terms, uint64_t now_ns) {
    r->capacity = BUSY_PART * terms.limit / terms.target_s;
    start_limiting(r, terms, now_ns);
    r->left_after_s = terms.patient_s / 1.15;
    r->is_settled = true;
    r->met_ns = now_ns;
    for (uint32_t kind = 0; kind < ZL_RUSH_KINDS; kind++)
        r->kinds[kind].lost = KIND_LOST_MIN;
}

/* --- kinds of requests --- */

uint8_t zl_rush_kind_of(uint8_t method, struct zl_str target) {
    uint32_t hash = method, name = 0, hyphens = 0;
    bool is_id = false;
    for (size_t at = 1;; at++) {
        uint8_t c = at < target.len ? (uint8_t)target.ptr[at] : '?';
        if (c != '/' && c != '?') {
            is_id |= (c >= '0' && c <= '9') || (c == '-' && ++hyphens > 1);
            name = name * 33 + c;
            continue;
        }
        hash = hash * 16777619u + (is_id ? 1 : name);
        if (c == '?')
            return (uint8_t)(hash % ZL_RUSH_KINDS);
        name = hyphens = is_id = false;
    }
}

static bool is_exempt(const struct zl_rush *r, uint8_t kind) {
    return r->stage == ZL_RUSH_LIMITING && r->kinds[kind].lost < KIND_LOST_MIN;
}

static void count_client(struct zl_rush *r, uint8_t kind, bool has_left) {
    uint8_t *lost = &r->kinds[kind].lost;
    if (has_left && *lost < 2 * KIND_LOST_MIN)
        ++*lost;
    if (!has_left && *lost > 0 && (r->stage != ZL_RUSH_LIMITING || is_exempt(r, kind)))
        --*lost;
}

/* A crowd that moves on to the next page shows in the waits long before its clients leave. */
static void note_exempt_head(struct zl_rush_kind *kind, double wait_s) {
    if (kind->row == 0 || wait_s < (1 - 2 * RISE_PART) * kind->last_s) {
        kind->first_s = (float)wait_s;
        kind->row = 0;
    }
    kind->last_s = (float)wait_s;
    if (kind->row == 0 || (kind->row < KIND_ROW_MIN && wait_s > kind->first_s + RISE_S))
        kind->row++;
    if (kind->row >= KIND_ROW_MIN && wait_s >= HEADROOM * kind->first_s + BEHIND_S)
        kind->lost = KIND_LOST_MIN;
}

/* --- clients --- */

static void count_lost(struct zl_rush *r, double waited_s, uint64_t now_ns) {
    if (r->lost < LOST_MIN)
        r->losing_ns = now_ns;
    r->lost = fmin(2 * LOST_MIN, r->lost + 1);
    r->left_after_s += (waited_s - r->left_after_s) / fmin(r->lost, 8);
}

static double demand_at(const struct zl_rush *r, uint64_t now_ns) {
    return r->demand * exp(-seconds_between(r->demand_ns, now_ns) / AVERAGE_S);
}

static bool are_clients_leaving(const struct zl_rush *r) { return r->lost >= LOST_MIN; }

/* Clients that wait long outlast most troubles, and an app may drop the work of the others. So their leaving counts
 * only if the app answers well after they have left, or if it lasts. */
static bool is_loss_certain(const struct zl_rush *r, uint64_t now_ns) {
    return are_clients_leaving(r) && (r->left_after_s < LONG_WAIT_S || r->wasted_s > 1.25 * r->left_after_s ||
                                      seconds_between(r->losing_ns, now_ns) > 2 * r->left_after_s);
}

static bool is_nobody_served(const struct zl_rush *r) { return r->unserved >= UNSERVED_MIN; }

/* Clients that wait long allow a longer queue in the app, which keeps its workers busy more surely. */
static double least_target_s(const struct zl_rush *r) {
    return fmax(TARGET_S, fmin(TARGET_MAX_S, (r->left_after_s - 3) / 4));
}

/* The margin keeps clients with equal timeouts from counting as patient just before they leave. */
static double choose_patient_s(const struct zl_rush *r) { return fmin(PATIENT_MAX_S, 1.1 * r->left_after_s + 0.25); }

bool zl_rush_is_patient(const struct zl_rush *r, uint64_t came_ns, uint64_t now_ns) {
    return seconds_between(came_ns, now_ns) >= r->terms.patient_s && r->terms.patient_s < PATIENT_MAX_S;
}

bool zl_rush_is_hopeless(const struct zl_rush *r, uint64_t came_ns, uint64_t now_ns) {
    if (r->terms.patient_s > HASTY_MAX_S)
        return seconds_between(came_ns, now_ns) >= PATIENT_MAX_S;
    return now_ns < r->terms.refusing_ns && now_ns >= came_ns + ZL_RUSH_WAIT_MS * ZL_NS_PER_MS &&
           demand_at(r, now_ns) > r->capacity;
}

enum zl_rush_admission zl_rush_admit(struct zl_rush *r, uint8_t kind, uint64_t now_ns) {
    r->demand = demand_at(r, now_ns) + 1 / AVERAGE_S;
    r->demand_ns = now_ns;
    if (is_exempt(r, kind))
        return ZL_RUSH_NEEDS_NO_SLOT;
    bool has_slot = zl_rush_has_slot(r, now_ns);
    if (has_slot)
        zl_rush_take_slot(r, now_ns);
    r->window.has_queued |= !has_slot;
    return has_slot ? ZL_RUSH_HAS_SLOT : ZL_RUSH_MUST_WAIT;
}

void zl_rush_note_shed(struct zl_rush *r, uint64_t now_ns) {
    r->shed = fmin(SHED_MIN, r->shed + 1);
    if (r->shed >= SHED_MIN && (!r->is_settled || demand_at(r, now_ns) > BUSY_PART * r->capacity))
        r->needed_ns = now_ns;
    if (now_ns < r->terms.refusing_ns) { /* a refused client cannot show how long it would have waited */
        r->hasty = 0;
        r->hasty_ns = now_ns;
    } else if (++r->hasty >= HASTY_MIN && seconds_between(r->hasty_ns, now_ns) >= HASTY_S + r->terms.patient_s) {
        r->terms.refusing_ns = now_ns + REFUSING_NS;
    }
}

void zl_rush_note_patient(struct zl_rush *r, uint64_t now_ns) {
    r->terms.refusing_ns = r->hasty = 0;
    r->hasty_ns = now_ns;
}

/* --- the app --- */

static void add_sample(struct zl_rush *r, double wait_s) {
    struct zl_rush_window *w = &r->window;
    w->fastest_s = w->samples++ == 0 ? wait_s : fmin(w->fastest_s, wait_s);
    w->prompt += wait_s <= r->terms.target_s;
    w->wait_sum_s += fmin(wait_s, OUTLIER * r->terms.target_s);
}

static void note_limited_head(struct zl_rush *r, struct zl_rush_request request, uint64_t now_ns) {
    if (!r->is_settled && request.sent_ns >= r->settled_ns) {
        r->is_settled = true;
        r->settled_ns = r->met_ns = now_ns;
        start_window(r, now_ns);
    }
    if (zl_rush_is_patient(r, request.came_ns, request.sent_ns))
        r->lost = fmax(0, r->lost - 0.25); /* so `lost` rises if more than a fifth leave */
    r->window.heads++;
    r->window.old += request.has_left && request.sent_ns < r->settled_ns;
    double wait_s = seconds_between(request.sent_ns, now_ns);
    if (request.sent_ns >= r->settled_ns && wait_s <= fmax(ZL_RUSH_SLOT_AGE_S, OUTLIER * r->terms.target_s))
        add_sample(r, wait_s);
}

void zl_rush_note_head(struct zl_rush *r, struct zl_rush_request request, uint64_t now_ns) {
    struct zl_rush_window *w = &r->window;
    double wait_s = seconds_between(request.sent_ns, now_ns);
    if (!request.has_left) {
        r->unserved = r->probes = r->late = 0;
        r->served_ns = now_ns;
        w->served++;
        count_client(r, request.kind, false);
    } else {
        r->wasted_s = wait_s;
        r->late++;
    }
    if (r->stage == ZL_RUSH_LIMITING) {
        if (!is_exempt(r, request.kind))
            note_limited_head(r, request, now_ns);
        else if (r->is_settled)
            note_exempt_head(&r->kinds[request.kind], wait_s);
        return;
    }
    r->lost = fmax(0, r->lost - 1);
    if (now_ns >= request.sent_ns + ZL_RUSH_SLOW_NS) {
        if (r->stage == ZL_RUSH_CALM)
            start_watching(r, now_ns);
        w->fastest_s = w->heads++ == 0 ? wait_s : fmin(w->fastest_s, wait_s);
    } else if (++w->fast > (w->heads + r->last.heads) / 8 + 2) { /* a few may overtake the queue */
        r->stage = ZL_RUSH_CALM;
    }
}

static void note_limited_left(struct zl_rush *r, struct zl_rush_request request, uint64_t now_ns) {
    r->window.left += request.sent_ns >= r->settled_ns;
    if (!zl_rush_is_patient(r, request.came_ns, request.sent_ns))
        return;
    count_lost(r, seconds_between(request.came_ns, now_ns), now_ns);
    if (is_loss_certain(r, now_ns) && demand_at(r, now_ns) > r->capacity) { /* the patient clients alone are too many */
        start_limiting(r, (struct zl_rush_terms){r->terms.limit, least_target_s(r), choose_patient_s(r), 0}, now_ns);
    }
}

void zl_rush_note_left(struct zl_rush *r, struct zl_rush_request request, uint64_t now_ns) {
    if (now_ns < request.came_ns + ZL_RUSH_LEFT_NS)
        return;
    if (r->stage == ZL_RUSH_CALM)
        start_watching(r, now_ns);
    bool was_exempt = is_exempt(r, request.kind);
    count_client(r, request.kind, true);
    if (r->stage == ZL_RUSH_LIMITING) {
        if (!was_exempt)
            note_limited_left(r, request, now_ns);
        else if (!r->is_settled) /* with many kinds, it takes a while until any request is shed */
            r->needed_ns = now_ns;
        return;
    }
    r->window.left++;
    r->unserved++;
    count_lost(r, seconds_between(request.came_ns, now_ns), now_ns);
}

/* --- watching --- */

bool zl_rush_take_probe(struct zl_rush *r, uint64_t now_ns) {
    if (r->stage != ZL_RUSH_WATCHING || !is_nobody_served(r) ||
        seconds_between(r->served_ns, now_ns) < (r->left_after_s < LONG_WAIT_S ? UNSERVED_S : r->left_after_s))
        return false;
    /* Each probe may occupy a worker in vain, so they are few, and the pauses between them grow. */
    if (r->probes >= r->late + PROBES_MAX || seconds_between(r->probe_ns, now_ns) < (r->probes + 1) / 2.0)
        return false;
    r->probes++;
    r->probe_ns = now_ns;
    return true;
}

static bool is_watch_over(const struct zl_rush *r, double elapsed_s) {
    return elapsed_s >= (r->window.heads >= (is_nobody_served(r) ? 1 : WINDOW_HEADS) ? WINDOW_S : WINDOW_MAX_S);
}

/* While nobody is served, only the few probes are answered. Each one that does not count delays the limit by seconds.
 */
static double least_rise_s(const struct zl_rush *r) {
    return fmax(RISE_S, (is_nobody_served(r) && r->left_after_s < LONG_WAIT_S ? RISE_PART / 4 : RISE_PART) * r->peak_s);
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
    } else if (fastest_s >= r->peak_s + least_rise_s(r)) {
        r->peak_s = fastest_s;
        r->peak_ns = now_ns;
        r->rises++;
    }
    bool has_late_heads = r->window.heads >= r->window.served + WINDOW_HEADS;
    if (r->window.left == 0 || has_late_heads ||
        rate > r->capacity) /* an app that cancels work answers less than it could */
        r->capacity = (r->capacity + rate) / 2;
    /* Requests whose connections the app has closed are not open, but may still be in its queue. */
    bool has_grown = open >= r->base_open + r->base_open / 4 + OPEN_GROWTH || is_nobody_served(r);
    r->is_behind = r->rises >= RISES_MIN && fastest_s >= r->base_s + BEHIND_S && has_grown;
}

/* An app that drops cancelled work may serve at its capacity however many clients leave. A limit gains nothing there.
 */
static bool needs_limit(const struct zl_rush *r, uint64_t now_ns) {
    bool has_collapsed = is_nobody_served(r) && seconds_between(r->served_ns, now_ns) * r->capacity >= MISSED_MIN;
    return r->is_behind && is_loss_certain(r, now_ns) && (has_collapsed || r->is_wasting) &&
           demand_at(r, now_ns) > r->capacity;
}

static double least_limit(struct zl_rush_backends backends) { return fmax(LIMIT_MIN, backends.count); }

static void decide_watching(struct zl_rush *r, struct zl_rush_backends backends, uint64_t now_ns) {
    double elapsed_s = seconds_between(r->window.start_ns, now_ns);
    bool is_over = is_watch_over(r, elapsed_s);
    if (is_over && r->window.heads > 0)
        follow_rise(r, backends.open, elapsed_s, now_ns);
    if (is_over)
        r->is_wasting =
            r->window.served + r->last.served < 0.5 * r->capacity * seconds_between(r->last.start_ns, now_ns);
    if (needs_limit(r, now_ns)) {
        double target_s = fmax(least_target_s(r), fmin(HEADROOM * r->base_s, r->left_after_s / 3));
        r->minute = backends.minute;
        double limit = fmax(least_limit(backends), r->capacity * target_s);
        start_limiting(r, (struct zl_rush_terms){limit, target_s, choose_patient_s(r), 0}, now_ns);
    } else if (is_over && r->window.heads + r->window.left == 0 && backends.open == 0) {
        r->stage = ZL_RUSH_CALM;
    } else if (is_over) {
        start_window(r, now_ns);
    }
}

/* --- limiting --- */

/* Do many clients leave although their requests were sent? */
static bool is_losing(const struct zl_rush *r) {
    return (r->window.left + r->last.left) * 3 > r->window.heads + r->last.heads;
}

static uint32_t second_of(uint64_t ns) { return (uint32_t)(ns / ZL_NS_PER_S); }

/* Return how long a request holds its slot. While clients stay, a longer wait is that of a long poll. */
static double slot_age_s(const struct zl_rush *r) {
    if (!r->is_settled)
        return r->left_after_s + 1;
    return is_losing(r) ? ZL_RUSH_SLOT_AGE_S : OUTLIER * r->terms.target_s;
}

static uint32_t count_slots(const struct zl_rush *r, uint64_t now_ns) {
    double age_s = fmin(slot_age_s(r), ZL_RUSH_SLOT_AGE_S);
    uint32_t taken = 0;
    for (uint32_t i = 0; i < ZL_RUSH_SLOT_AGE_S; i++)
        if (r->slots[i].second + age_s > second_of(now_ns))
            taken += r->slots[i].count;
    return taken;
}

/* The mean includes long polls, and the fastest answer may have passed the app's queue. The clients show which holds.
 */
static double estimate_wait_s(const struct zl_rush *r) {
    double mean_s = r->window.wait_sum_s / r->window.samples;
    return fmax(1e-6, is_losing(r) || r->window.prompt * 4 < r->window.samples ? mean_s
                                                                               : fmin(mean_s, 2 * r->window.fastest_s));
}

static bool is_measured(const struct zl_rush *r, double elapsed_s) {
    const struct zl_rush_window *w = &r->window;
    /* The waits show what a limit does only after as many answers. */
    return w->samples >= WINDOW_SAMPLES && w->heads >= r->terms.limit
               ? elapsed_s >= fmax(WINDOW_S, estimate_wait_s(r) + fmin(estimate_wait_s(r), WINDOW_S))
               : elapsed_s >= WINDOW_MAX_S + 2 * r->terms.target_s;
}

static void set_target(struct zl_rush *r, double target_s) {
    r->terms.target_s = fmax(least_target_s(r), target_s);
    r->cuts = 0;
}

/* A cut also seems useless while another node raises its limit. If that raised the target, the other nodes would
 * follow, again and again. */
static bool may_raise_target(const struct zl_rush *r) {
    return seconds_between(r->met_ns, r->window.start_ns) > SWING * r->terms.target_s;
}

/* Return the next limit after a window whose wait was above the target. */
static double cut_limit(struct zl_rush *r, struct zl_rush_point now, double least) {
    if (r->cuts++ == 0 || now.wait_s > HEADROOM * r->before_cuts.wait_s)
        r->before_cuts = now;
    const struct zl_rush_point before = r->before_cuts;
    bool is_deep = now.limit * DEEP_CUT <= before.limit;
    bool is_useless = is_deep && now.wait_s > STEP_DOWN * before.wait_s && now.rate < STEP_DOWN * before.rate;
    if ((now.limit <= least || is_useless) && may_raise_target(r)) {
        set_target(r, HEADROOM * now.wait_s);
        return fmax(before.limit, now.rate * r->terms.target_s);
    }
    if (is_deep)
        r->before_cuts = now;
    return now.limit * fmax(0.99 / DEEP_CUT, fmin(STEP_DOWN, r->terms.target_s / now.wait_s));
}

/* The limit never rests while requests wait: only a change shows whether the app has a queue. */
static double choose_limit(struct zl_rush *r, double least, uint64_t now_ns) {
    double elapsed_s = seconds_between(r->window.start_ns, now_ns);
    const struct zl_rush_window *w = &r->window;
    if (w->old * 4 > w->heads) /* some backends still work off their queues, so the waits say nothing of the limit */
        return r->terms.limit;
    if (w->samples == 0) /* all slots are taken by requests that take long anyway */
        return r->terms.limit * (w->has_queued && w->left == 0 ? LEAP : 1);
    const struct zl_rush_point now = {r->terms.limit, estimate_wait_s(r), w->heads / elapsed_s};
    r->rate += (now.rate - r->rate) * fmin(1, elapsed_s / AVERAGE_S);
    if (now.wait_s <= r->terms.target_s)
        r->met_ns = now_ns;
    /* Whatever the waits suggest, the app must do as much as it did without a limit. */
    bool is_app_idle = fmax(now.rate, r->rate) < BUSY_PART * r->capacity &&
                       (is_losing(r) ? now.wait_s : w->fastest_s) < r->left_after_s / 3;
    if (is_app_idle && w->has_queued && STEP_UP * now.wait_s > r->terms.target_s) {
        if (r->cuts > 0 && w->fastest_s > r->terms.target_s && now.wait_s > BUSY_PART * r->before_cuts.wait_s &&
            may_raise_target(r))
            set_target(r, HEADROOM * now.wait_s); /* the cuts have lowered only the throughput */
        r->cuts = 0;
        return fmax(now.limit, count_slots(r, now_ns)) * fmin(LEAP, r->capacity / fmax(now.rate, r->rate));
    }
    if (now.wait_s > r->terms.target_s)
        return cut_limit(r, now, least);
    /* The target was too high if a cut has cost no throughput, or if the app has become fast again. */
    bool was_cut_free = r->cuts > 0 && now.rate > 0.9 * r->before_cuts.rate;
    set_target(r, fmin(r->terms.target_s * (was_cut_free ? 0.85 : 1), 3 * w->wait_sum_s / w->samples));
    /* One more lets the shares of several nodes approach each other. */
    return w->has_queued ? now.limit * fmin(LEAP, fmax(STEP_UP, r->terms.target_s / now.wait_s)) + 1 : now.limit;
}

static bool has_calmed(const struct zl_rush *r, uint64_t now_ns) {
    return seconds_between(r->needed_ns, now_ns) >= CALM_AFTER_S + r->terms.patient_s;
}

static void decide_limiting(struct zl_rush *r, struct zl_rush_backends backends, uint64_t now_ns) {
    if (has_calmed(r, now_ns)) {
        r->stage = ZL_RUSH_CALM;
        return;
    }
    if (backends.minute != r->minute)
        set_target(r, STEP_DOWN * r->terms.target_s);
    r->minute = backends.minute;
    double least = least_limit(backends);
    double limit = choose_limit(r, least, now_ns);
    r->terms.limit = fmin(LIMIT_MAX, fmax(least, limit));
    start_window(r, now_ns);
}

void zl_rush_note_replicas(struct zl_rush *r, uint32_t count, uint64_t now_ns) {
    /* While limiting, a rollout must not raise the limit again with each replica that it replaces. */
    if (count == r->replicas || (count < r->replicas && r->stage == ZL_RUSH_LIMITING))
        return;
    double growth = r->replicas > 0 ? (double)count / r->replicas : 1;
    r->replicas = count;
    r->capacity *= growth;
    if (r->stage != ZL_RUSH_LIMITING || growth == 1)
        return;
    r->terms.limit = fmin(LIMIT_MAX, r->terms.limit * growth);
    if (demand_at(r, now_ns) <= r->capacity)
        r->stage = ZL_RUSH_CALM;
}

bool zl_rush_is_due(const struct zl_rush *r, uint64_t now_ns) {
    double elapsed_s = seconds_between(r->window.start_ns, now_ns);
    if (r->stage == ZL_RUSH_LIMITING)
        return has_calmed(r, now_ns) || (r->is_settled && is_measured(r, elapsed_s));
    return r->stage == ZL_RUSH_WATCHING && (is_watch_over(r, elapsed_s) || needs_limit(r, now_ns));
}

void zl_rush_decide(struct zl_rush *r, struct zl_rush_backends backends, uint64_t now_ns) {
    if (r->stage == ZL_RUSH_LIMITING)
        decide_limiting(r, backends, now_ns);
    else
        decide_watching(r, backends, now_ns);
}

/* --- slots --- */

bool zl_rush_has_slot(const struct zl_rush *r, uint64_t now_ns) {
    return r->stage != ZL_RUSH_LIMITING || count_slots(r, now_ns) < (r->is_settled ? r->terms.limit : LIMIT_MIN);
}

void zl_rush_take_slot(struct zl_rush *r, uint64_t now_ns) {
    uint32_t second = second_of(now_ns), at = second % ZL_RUSH_SLOT_AGE_S;
    r->slots[at].count = r->slots[at].second == second ? r->slots[at].count + 1 : 1;
    r->slots[at].second = second;
    r->shed = fmax(0, r->shed - SHED_PART);
}

void zl_rush_free_slot(struct zl_rush *r, uint64_t taken_ns) {
    uint32_t second = second_of(taken_ns), at = second % ZL_RUSH_SLOT_AGE_S;
    if (r->slots[at].second == second && r->slots[at].count > 0)
        r->slots[at].count--;
}
