/* SPDX-License-Identifier: Apache-2.0 */
/* For tests: clients, proxies and an app in virtual time. Each proxy calls rush.c and rush_order.c as
 * exchange/rush_queue.c does. Each client has its own random numbers, so it acts the same with and without shedding.
 * All times are seconds. */
#ifndef ZL_PROXY_RUSH_SIMULATION_H
#define ZL_PROXY_RUSH_SIMULATION_H

#include <math.h>
#include <stdlib.h>

#include "base/test.h"
#include "proxy/routing/rush_order.h"

#define NODES_MAX  3
#define GROUPS_MAX 8
#define VISITS_MAX 400000
#define EVENTS_MAX 400000
#define TICK_S     0.1

enum pool_name { NO_POOL, MAIN_POOL, OTHER_POOL, POOLS };

/* What the app does when it learns that a client has left. */
enum reaction {
    ANSWERS, /* gunicorn: works on, and answers */
    CLOSES,  /* Node.js: closes the connection, and works on */
    CANCELS, /* Go: closes the connection, and drops the work */
};

/* Clients of one kind. They come at random with `rate`, or `users` of them ask again and again. */
struct group {
    double from_s, to_s, rate;
    uint32_t users;
    enum pool_name pool;
    double work_s;
    double work_max_s; /* above 0: the work is exponentially distributed, up to this time */
    double timeout_s;  /* of the patient clients */
    double hasty_share, hasty_min_s, hasty_max_s;
    uint32_t retries;
    uint8_t kind, more_kinds; /* the requests have one of these consecutive kinds */
    bool is_dependent;        /* on the slow dependency */
    bool is_one_sender;
};

struct workload {
    struct group groups[GROUPS_MAX];
    uint32_t workers[POOLS], nodes;
    enum reaction reaction;
    double slow_from_s, slow_to_s, slow_ramp_s, slow_s; /* a dependency adds up to slow_s to the work */
    double stall_from_s, stall_to_s;                    /* no worker starts a request */
    double judged_from_s;                               /* tallies count the clients that come from then on */
    double trouble_to_s;                                /* from then on, the load is below the capacity */
};

struct tally {
    uint32_t all, served, patient, patient_served;
    uint32_t prompt; /* served within 0.8 s */
};

struct outcome {
    struct tally groups[GROUPS_MAX];
    uint32_t refused;
    double first_limit_s, last_limit_s; /* 0: never */
    double last_refusal_s;              /* a 503 */
    double last_shed_s;                 /* when the last client came that was refused or left the proxy's queue */
    double recovered_s;                 /* after the trouble, the app's queues were empty for the first time */
    double backlog_s; /* how long all its workers needed for the requests that waited in the proxies then */
};

struct visit {
    struct zl_rush_place place;
    struct zl_list in_pool;
    const struct group *group;
    uint64_t random;
    double came_s, sent_s, work_s, timeout_s;
    uint32_t attempt, node;
    uint8_t kind;
    bool is_patient, is_queued, is_open, is_working, is_watched, has_slot, is_over;
};

enum event_kind { COMES, LEAVES, IS_DONE };

struct event {
    double at_s;
    uint32_t visit, kind;
};

struct world {
    const struct workload *load;
    struct outcome outcome;
    bool may_shed;
    double now_s;
    struct proxy {
        struct zl_rush rush;
        struct zl_rush_order order;
        uint32_t open;
    } proxies[NODES_MAX];
    struct zl_list pools[POOLS];
    uint32_t busy[POOLS], visit_count, event_count;
    struct visit *visits;
    struct event *events; /* a binary heap */
};

static inline uint64_t ns_of(double s) { return (uint64_t)((s + 1000) * 1e9); }
static inline double draw(uint64_t *random) { return ((double)(zl_random_next(random) >> 11) + 1) / 0x1p53; }
static inline double between(uint64_t *random, double low, double high) { return low + (high - low) * draw(random); }

static inline void schedule(struct world *w, const struct visit *v, enum event_kind kind, double at_s) {
    ZL_REQUIRE(w->event_count < EVENTS_MAX);
    uint32_t at = w->event_count++;
    for (; at > 0 && w->events[(at - 1) / 2].at_s > at_s; at = (at - 1) / 2)
        w->events[at] = w->events[(at - 1) / 2];
    w->events[at] = (struct event){at_s, (uint32_t)(v - w->visits), kind};
}

static inline struct event take_event(struct world *w) {
    const struct event first = w->events[0], last = w->events[--w->event_count];
    uint32_t at = 0;
    for (uint32_t child; (child = 2 * at + 1) < w->event_count; at = child) {
        child += child + 1 < w->event_count && w->events[child + 1].at_s < w->events[child].at_s;
        if (w->events[child].at_s >= last.at_s)
            break;
        w->events[at] = w->events[child];
    }
    w->events[at] = last;
    return first;
}

/* --- clients --- */

static inline void add_visit(struct world *w, const struct group *g, uint64_t seed, uint32_t attempt, double at_s) {
    ZL_REQUIRE(w->visit_count < VISITS_MAX);
    struct visit *v = &w->visits[w->visit_count++];
    *v = (struct visit){.group = g, .random = seed, .came_s = at_s, .attempt = attempt};
    v->is_patient = draw(&seed) > g->hasty_share;
    v->timeout_s = v->is_patient ? g->timeout_s : between(&seed, g->hasty_min_s, g->hasty_max_s);
    v->work_s = g->work_max_s > 0 ? fmin(g->work_max_s, -g->work_s * log(draw(&seed))) : g->work_s;
    v->node = w->load->nodes > 1 ? (uint32_t)(zl_random_next(&seed) % w->load->nodes) : 0;
    v->place.sender = g->is_one_sender ? 0 : (uint8_t)zl_random_next(&seed);
    v->kind = (uint8_t)(g->kind + zl_random_next(&seed) % (g->more_kinds + 1u));
    v->place.came_ns = ns_of(at_s);
    zl_list_init(&v->in_pool);
    schedule(w, v, COMES, at_s);
}

/* The client has its answer, a refusal, or has left. */
static inline void end_visit(struct world *w, struct visit *v, bool is_served) {
    const struct group *g = v->group;
    uint64_t random = ~v->random;
    double next_s = w->now_s + (is_served ? 0.01 : between(&random, 1, 5));
    v->is_over = true;
    if (!is_served && v->attempt < g->retries) {
        add_visit(w, g, v->random, v->attempt + 1, next_s);
        return;
    }
    if (g->users > 0 && next_s < g->to_s)
        add_visit(w, g, zl_random_next(&v->random), 0, next_s);
    if (v->came_s < w->load->judged_from_s)
        return;
    struct tally *tally = &w->outcome.groups[g - w->load->groups];
    tally->all++;
    tally->served += is_served;
    tally->prompt += is_served && w->now_s - v->came_s < 0.8;
    tally->patient += v->is_patient;
    tally->patient_served += v->is_patient && is_served;
}

/* --- the app --- */

static inline void start_work(struct world *w, struct visit *v) {
    const struct workload *load = w->load;
    double work_s = v->work_s;
    if (v->group->is_dependent && w->now_s > load->slow_from_s && w->now_s < load->slow_to_s)
        work_s += load->slow_s * fmin(1, (w->now_s - load->slow_from_s) / fmax(load->slow_ramp_s, 1e-9));
    v->is_working = true;
    w->busy[v->group->pool]++;
    schedule(w, v, IS_DONE, w->now_s + work_s);
}

static inline void stop_work(struct world *w, struct visit *v) {
    w->busy[v->group->pool] -= v->is_working;
    v->is_working = false;
    zl_list_remove(&v->in_pool);
}

static inline double measure_backlog_s(const struct world *w) {
    double work_s[POOLS] = {0};
    for (const struct proxy *p = w->proxies; p < w->proxies + NODES_MAX; p++)
        for (struct zl_list *at = p->order.all.next; at != &p->order.all; at = at->next) {
            const struct visit *v = ZL_CONTAINER_OF(at, struct visit, place.in_all);
            work_s[v->group->pool] += v->work_s / fmax(1, w->load->workers[v->group->pool]);
        }
    return fmax(work_s[MAIN_POOL], work_s[OTHER_POOL]);
}

static inline void run_app(struct world *w) {
    if (w->now_s >= w->load->stall_from_s && w->now_s < w->load->stall_to_s)
        return;
    bool has_queue = false;
    for (int pool = 0; pool < POOLS; pool++) {
        while (!zl_list_is_empty(&w->pools[pool]) && (pool == NO_POOL || w->busy[pool] < w->load->workers[pool]))
            start_work(w, ZL_CONTAINER_OF(zl_list_pop_front(&w->pools[pool]), struct visit, in_pool));
        has_queue |= !zl_list_is_empty(&w->pools[pool]);
    }
    if (!has_queue && w->outcome.recovered_s == 0 && w->now_s >= w->load->trouble_to_s) {
        w->outcome.recovered_s = w->now_s;
        w->outcome.backlog_s = measure_backlog_s(w);
    }
}

/* --- proxies --- */

static inline struct zl_rush_request request_of(const struct visit *v) {
    return (struct zl_rush_request){v->place.came_ns, ns_of(v->sent_s), v->is_over, v->kind};
}

static inline void send_visit(struct world *w, struct visit *v) {
    v->sent_s = w->now_s;
    v->is_open = true;
    w->proxies[v->node].open++;
    zl_list_push_back(&w->pools[v->group->pool], &v->in_pool);
}

static inline void close_visit(struct proxy *p, struct visit *v) {
    if (v->has_slot)
        zl_rush_free_slot(&p->rush, ns_of(v->sent_s));
    v->is_open = false;
    p->open--;
}

static inline void run_proxy(struct world *w, struct proxy *p) {
    struct outcome *outcome = &w->outcome;
    if (!w->may_shed)
        p->rush.stage = ZL_RUSH_CALM;
    if (zl_rush_is_due(&p->rush, ns_of(w->now_s)))
        zl_rush_decide(&p->rush, (struct zl_rush_backends){p->open, 1, (uint32_t)(w->now_s / 60)}, ns_of(w->now_s));
    if (p->rush.stage == ZL_RUSH_LIMITING) {
        outcome->first_limit_s = outcome->first_limit_s > 0 ? outcome->first_limit_s : w->now_s;
        outcome->last_limit_s = w->now_s;
    }
    bool has_slot;
    for (struct zl_rush_place *place; (place = zl_rush_order_take(&p->order, &p->rush, ns_of(w->now_s), &has_slot));) {
        struct visit *v = ZL_CONTAINER_OF(place, struct visit, place);
        v->is_queued = false;
        v->has_slot = has_slot;
        if (has_slot) {
            send_visit(w, v);
            continue;
        }
        outcome->refused++;
        outcome->last_refusal_s = w->now_s;
        outcome->last_shed_s = fmax(outcome->last_shed_s, v->came_s);
        end_visit(w, v, false);
    }
}

static inline void on_coming(struct world *w, struct proxy *p, struct visit *v) {
    schedule(w, v, LEAVES, w->now_s + v->timeout_s);
    if (v->attempt > 0 && v->group->to_s <= w->load->trouble_to_s)
        w->outcome.recovered_s = 0; /* a crowd's retries belong to the trouble */
    v->is_watched = p->rush.stage != ZL_RUSH_CALM;
    enum zl_rush_admission admission =
        v->is_watched ? zl_rush_admit(&p->rush, v->kind, ns_of(w->now_s)) : ZL_RUSH_NEEDS_NO_SLOT;
    v->has_slot = admission == ZL_RUSH_HAS_SLOT;
    v->is_queued = admission == ZL_RUSH_MUST_WAIT;
    if (v->is_queued)
        zl_rush_order_add(&p->order, &v->place);
    else
        send_visit(w, v);
}

static inline void on_leaving(struct world *w, struct proxy *p, struct visit *v) {
    end_visit(w, v, false);
    if (v->is_queued) {
        zl_rush_order_remove(&p->order, &v->place);
        zl_rush_note_shed(&p->rush, ns_of(w->now_s));
        w->outcome.last_shed_s = fmax(w->outcome.last_shed_s, v->came_s);
        return;
    }
    zl_rush_note_left(&p->rush, request_of(v), ns_of(w->now_s));
    if (zl_rush_take_probe(&p->rush, ns_of(w->now_s)) || w->load->reaction == ANSWERS)
        return;
    close_visit(p, v);
    if (w->load->reaction == CANCELS)
        stop_work(w, v);
}

static inline void on_done(struct world *w, struct proxy *p, struct visit *v) {
    stop_work(w, v);
    if (!v->is_open)
        return;
    if (v->is_watched || ns_of(w->now_s) - ns_of(v->sent_s) >= ZL_RUSH_SLOW_NS)
        zl_rush_note_head(&p->rush, request_of(v), ns_of(w->now_s));
    close_visit(p, v);
    if (!v->is_over)
        end_visit(w, v, true);
}

static inline void handle_event(struct world *w, struct event event) {
    struct visit *v = &w->visits[event.visit];
    struct proxy *p = &w->proxies[v->node];
    w->now_s = event.at_s;
    if (event.kind == COMES)
        on_coming(w, p, v);
    else if (event.kind == LEAVES && !v->is_over)
        on_leaving(w, p, v);
    else if (event.kind == IS_DONE && v->is_working)
        on_done(w, p, v);
    else
        return;
    run_proxy(w, p);
    run_app(w);
}

static inline void add_group(struct world *w, const struct group *g, uint64_t random) {
    for (uint32_t user = 0; user < g->users; user++) {
        double at_s = g->from_s + between(&random, 0, fmin(20, 5 * g->work_s));
        add_visit(w, g, zl_random_next(&random), 0, at_s);
    }
    for (double at_s = g->from_s; g->rate > 0 && (at_s -= log(draw(&random)) / g->rate) < g->to_s;)
        add_visit(w, g, zl_random_next(&random), 0, at_s);
}

static inline struct outcome simulate(const struct workload *load, uint64_t seed, bool may_shed) {
    static struct visit visits[VISITS_MAX];
    static struct event events[EVENTS_MAX];
    struct world w = {.load = load, .may_shed = may_shed, .visits = visits, .events = events};
    for (int pool = 0; pool < POOLS; pool++)
        zl_list_init(&w.pools[pool]);
    for (struct proxy *p = w.proxies; p < w.proxies + NODES_MAX; p++)
        zl_rush_order_init(&p->order);
    for (int i = 0; i < GROUPS_MAX; i++)
        add_group(&w, &load->groups[i], zl_random_next(&seed));
    for (double tick_s = TICK_S; w.event_count > 0; tick_s += TICK_S) {
        while (w.event_count > 0 && events[0].at_s < tick_s)
            handle_event(&w, take_event(&w));
        w.now_s = tick_s;
        for (struct proxy *p = w.proxies; p < w.proxies + NODES_MAX; p++)
            if (p->order.count > 0)
                run_proxy(&w, p);
        run_app(&w);
    }
    return w.outcome;
}

#endif
