/* SPDX-License-Identifier: Apache-2.0 */
/* The controller against a simulated app, in steps of 20 ms. The app has workers and one queue, and works on requests
 * whose clients have left. Each node has its own controller and queue, as in exchange/rush_queue.c. */
#include <math.h>
#include <stdlib.h>
#include <string.h>

#include "base/random.h"
#include "base/test.h"
#include "proxy/routing/rush.h"

#define STEP_S     0.02
#define QUEUE_S    3.0
#define NODES_MAX  3
#define VISITS_MAX 100000
#define OPEN_MAX   8192

struct scene {
    double seconds, rate; /* visitors come at random for this time, then at `rate_after` for 20 s */
    double rate_after;
    double patience_s;
    uint32_t workers, nodes;
    double work_s;
    bool is_work_random; /* exponential */
    double later_work_s; /* from `later_s` on; 0: unchanged */
    double later_s;
    double poll_share, poll_s; /* such requests need no worker; random times up to poll_s, if is_work_random */
    double poll_patience_s;
    double cold_s; /* the app starts at this time */
    double from_s; /* the results count visitors that came from this time on */
};

struct result {
    double served_per_s, median_s;
    uint32_t refused, unserved_after;
    bool has_limited, is_limiting;
};

struct visit {
    double came, sent, done; /* done 0: not at a worker yet */
    double patience_s;
    uint8_t node;
    bool is_poll, has_left, has_slot, is_served;
};

struct world {
    const struct scene *scene;
    struct result result;
    double now;
    uint64_t random;
    struct zl_rush rushes[NODES_MAX];
    struct visit visits[VISITS_MAX];
    struct visit *open[OPEN_MAX], *queues[NODES_MAX][OPEN_MAX];
    uint32_t visit_count, open_count, queue_counts[NODES_MAX], open_counts[NODES_MAX], busy;
    double waits[VISITS_MAX];
    uint32_t served;
};

static uint64_t ns_of(double s) { return (uint64_t)((s + 1000) * 1e9); }
static double draw(struct world *w) { return ((double)(zl_random_next(&w->random) >> 11) + 1) / 0x1p53; }

static void send_visit(struct world *w, struct visit *v) {
    struct zl_rush *r = &w->rushes[v->node];
    v->sent = w->now;
    v->has_slot = r->stage != ZL_RUSH_CALM;
    if (v->has_slot)
        zl_rush_take_slot(r, ns_of(w->now));
    if (v->is_poll)
        v->done = w->now + w->scene->poll_s * (w->scene->is_work_random ? draw(w) : 1);
    ZL_REQUIRE(w->open_count < OPEN_MAX);
    w->open[w->open_count++] = v;
    w->open_counts[v->node]++;
}

static void arrive(struct world *w) {
    const struct scene *s = w->scene;
    ZL_REQUIRE(w->visit_count < VISITS_MAX);
    struct visit *v = &w->visits[w->visit_count++];
    *v = (struct visit){.came = w->now, .node = (uint8_t)(draw(w) * s->nodes * 0.999)};
    v->is_poll = draw(w) < s->poll_share;
    v->patience_s = v->is_poll ? s->poll_patience_s * (s->is_work_random ? 1 : 2 * draw(w)) : s->patience_s;
    if (zl_rush_has_slot(&w->rushes[v->node], ns_of(w->now))) {
        send_visit(w, v);
        return;
    }
    zl_rush_note_queued(&w->rushes[v->node], ns_of(w->now));
    w->queues[v->node][w->queue_counts[v->node]++] = v;
}

/* Returns whether the request stays open. */
static bool advance_visit(struct world *w, struct visit *v) {
    const struct scene *s = w->scene;
    struct zl_rush *r = &w->rushes[v->node];
    if (v->done == 0 && w->busy < s->workers && w->now >= s->cold_s) {
        double work_s = s->later_work_s > 0 && w->now >= s->later_s ? s->later_work_s : s->work_s;
        v->done = w->now + work_s * (s->is_work_random ? -log(draw(w)) : 1) - STEP_S / 2;
        w->busy++;
    }
    if (!v->has_left && w->now - v->came >= v->patience_s) {
        v->has_left = true;
        zl_rush_note_left(r, ns_of(v->sent), ns_of(w->now));
    }
    bool is_cancelled = v->is_poll && v->has_left && r->stage != ZL_RUSH_LIMITING;
    if (!is_cancelled && (v->done == 0 || w->now < v->done))
        return true;
    if (!is_cancelled && (v->has_slot || v->has_left || w->now - v->sent >= 0.25))
        zl_rush_note_head(r, ns_of(v->sent), ns_of(w->now));
    if (v->has_slot)
        zl_rush_free_slot(r, ns_of(v->sent));
    w->busy -= !v->is_poll;
    w->open_counts[v->node]--;
    v->is_served = !v->has_left;
    if (v->is_served && !v->is_poll && v->came >= s->from_s && v->came < s->seconds)
        w->waits[w->served++] = w->now - v->came;
    return false;
}

static void advance_node(struct world *w, uint32_t node) {
    struct zl_rush *r = &w->rushes[node];
    struct visit **queue = w->queues[node];
    uint32_t *count = &w->queue_counts[node], expired = 0;
    const struct zl_rush_backends backends = {w->open_counts[node], 2, w->now < w->scene->cold_s + 10,
                                              (uint32_t)(w->now / 60)};
    if (zl_rush_is_due(r, ns_of(w->now)))
        zl_rush_decide(r, backends, ns_of(w->now));
    w->result.has_limited |= r->stage == ZL_RUSH_LIMITING;
    while (*count > 0 && zl_rush_has_slot(r, ns_of(w->now)))
        send_visit(w, queue[--*count]);
    while (expired < *count && w->now - queue[expired]->came >= QUEUE_S)
        expired++;
    w->result.refused += expired;
    memmove(queue, queue + expired, (*count -= expired) * sizeof *queue);
}

static int compare_waits(const void *a, const void *b) {
    return (*(const double *)a > *(const double *)b) - (*(const double *)a < *(const double *)b);
}

static struct result play(struct scene s, uint64_t seed) {
    struct world *w = calloc(1, sizeof *w);
    s.nodes = s.nodes > 0 ? s.nodes : 1;
    w->scene = &s;
    w->random = seed;
    for (double next = 0; w->now < s.seconds + 20; w->now += STEP_S) {
        for (; next <= w->now; next -= log(draw(w)) / (w->now < s.seconds || s.rate_after == 0 ? s.rate : s.rate_after))
            arrive(w);
        uint32_t kept = 0;
        for (uint32_t i = 0; i < w->open_count; i++)
            if (advance_visit(w, w->open[i]))
                w->open[kept++] = w->open[i];
        w->open_count = kept;
        for (uint32_t node = 0; node < s.nodes; node++)
            advance_node(w, node);
    }
    struct result result = w->result;
    for (const struct visit *v = w->visits; v < w->visits + w->visit_count; v++)
        result.unserved_after += v->came >= s.seconds + 5 && v->came < s.seconds + 15 && !v->is_served;
    qsort(w->waits, w->served, sizeof *w->waits, compare_waits);
    result.median_s = w->waits[w->served / 2];
    result.served_per_s = w->served / (s.seconds - s.from_s);
    result.is_limiting = w->rushes[0].stage == ZL_RUSH_LIMITING;
    free(w);
    return result;
}

#define SEEDS 2
#define EACH_SEED(name, ...)                                                                                           \
    for (uint64_t seed = 1; seed <= SEEDS; seed++)                                                                     \
        for (struct result name = play((struct scene){__VA_ARGS__}, seed), *once = &name; once; once = NULL)
/* An app that answers 40 requests a second, and visitors that leave after 5 s. */
#define SHOP .workers = 4, .work_s = 0.1, .patience_s = 5, .rate_after = 10

ZL_TEST(at_twice_its_capacity_an_app_keeps_serving_and_recovers_at_once) {
    EACH_SEED(r, SHOP, .rate = 80, .seconds = 75, .from_s = 30)
    ZL_REQUIRE(r.served_per_s > 38 && r.median_s < 0.6 && r.unserved_after == 0 && !r.is_limiting);
}

ZL_TEST(so_does_one_whose_requests_differ) {
    EACH_SEED(r, SHOP, .rate = 80, .seconds = 75, .from_s = 30, .is_work_random = true)
    ZL_REQUIRE(r.served_per_s > 36 && r.median_s < 0.7 && r.unserved_after == 0);
}

ZL_TEST(three_nodes_share_the_app_without_knowing_of_each_other) {
    EACH_SEED(r, SHOP, .rate = 80, .seconds = 130, .from_s = 30, .nodes = 3)
    ZL_REQUIRE(r.served_per_s > 38 && r.median_s < 0.8 && r.unserved_after == 0);
}

ZL_TEST(at_ten_times_its_capacity_an_app_serves_once_it_has_worked_off_its_queue) {
    const struct scene warm = {SHOP, .rate = 400, .seconds = 75, .from_s = 60, .cold_s = -10};
    const struct scene starting = {SHOP, .rate = 400, .seconds = 130, .from_s = 100}; /* the limit begins 5 s later */
    for (int i = 0; i < 2; i++) {
        struct result r = play(i == 0 ? warm : starting, 1);
        ZL_REQUIRE(r.served_per_s > 38 && r.median_s < 0.6 && r.unserved_after == 0);
    }
}

ZL_TEST(the_wait_does_not_drift_in_a_long_rush) {
    struct result r = play((struct scene){SHOP, .rate = 80, .seconds = 400, .from_s = 300, .is_work_random = true}, 1);
    ZL_REQUIRE(r.served_per_s > 36 && r.median_s < 0.7);
}

ZL_TEST(an_app_that_needs_a_second_for_each_request_keeps_its_throughput) {
    EACH_SEED(r, .workers = 40, .work_s = 1, .patience_s = 8, .rate = 80, .seconds = 120, .from_s = 50,
              .is_work_random = true)
    ZL_REQUIRE(r.has_limited && r.served_per_s > 32);
}

ZL_TEST(an_app_with_two_slow_workers_is_protected_too) {
    EACH_SEED(r, .workers = 2, .work_s = 0.5, .patience_s = 5, .rate = 8, .seconds = 120, .from_s = 50)
    ZL_REQUIRE(r.served_per_s > 3.6);
}

ZL_TEST(a_limit_that_only_lowers_the_throughput_is_raised) {
    /* The database becomes slow in a rush: 80 workers still answer 40 requests a second. */
    EACH_SEED(r, .workers = 80, .work_s = 0.2, .later_work_s = 2, .later_s = 30, .patience_s = 5, .rate = 600,
              .seconds = 120, .from_s = 80)
    ZL_REQUIRE(r.has_limited && r.served_per_s > 32);
}

ZL_TEST(long_polls_do_not_keep_pages_from_their_slots) {
    EACH_SEED(r, SHOP, .rate = 90, .poll_share = 0.1, .poll_s = 25, .poll_patience_s = 1000, .seconds = 120,
              .from_s = 60)
    ZL_REQUIRE(r.served_per_s > 34);
}

ZL_TEST(long_polling_is_no_rush) {
    for (double rate = 1; rate < 10; rate *= 3) {
        /* Answers after 25 s, while visitors change pages; answers at random, and clients that ask again after 30 s. */
        EACH_SEED(r, .rate = rate, .poll_share = 1.1, .poll_s = 25, .poll_patience_s = 25, .seconds = 300)
        ZL_REQUIRE(!r.has_limited);
        EACH_SEED(r, .rate = rate, .poll_share = 1.1, .poll_s = 90, .poll_patience_s = 30, .seconds = 300,
                  .is_work_random = true)
        ZL_EQ(r.refused, 0);
    }
}

ZL_TEST(noise_on_short_polls_and_a_second_with_only_longer_ones_are_no_rush) {
    struct zl_rush r = {0};
    const double waits_s[] = {2, 2.06, 2.12, 2.18, 6};
    for (uint32_t second = 0; second < 5; second++) {
        for (int poll = 0; poll < 4; poll++) {
            zl_rush_note_head(&r, ns_of(second - waits_s[second]), ns_of(second));
            zl_rush_note_left(&r, ns_of(second - 7.0), ns_of(second));
        }
        zl_rush_decide(&r, (struct zl_rush_backends){.open = 20 * second, .count = 1}, ns_of(second + 1));
    }
    ZL_EQ(r.stage, ZL_RUSH_WATCHING);
}

ZL_TEST(a_slow_report_beside_fast_pages_is_no_rush) {
    EACH_SEED(r, SHOP, .rate = 20, .poll_share = 0.5, .poll_s = 20, .poll_patience_s = 5, .seconds = 120)
    ZL_REQUIRE(!r.has_limited);
}

ZL_TEST(a_cold_start_is_no_rush) {
    EACH_SEED(r, SHOP, .rate = 25, .cold_s = 15, .seconds = 60)
    ZL_REQUIRE(!r.has_limited);
}

ZL_TEST(a_slow_database_is_no_rush) {
    EACH_SEED(r, .workers = 5000, .work_s = 0.1, .later_work_s = 4, .later_s = 20, .patience_s = 5, .rate = 40,
              .seconds = 120, .is_work_random = true)
    ZL_EQ(r.refused, 0);
}

ZL_TEST(patient_clients_are_never_refused) {
    EACH_SEED(r, .workers = 4, .work_s = 0.1, .patience_s = 100, .rate = 80, .rate_after = 1, .seconds = 40)
    ZL_REQUIRE(!r.has_limited);
}
