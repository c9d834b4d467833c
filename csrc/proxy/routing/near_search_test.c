/* SPDX-License-Identifier: Apache-2.0 */
/* Three sites in virtual time, each with a proxy that runs the real balancer. Every workload runs twice with the same
 * requests: with the distances, and without them. The search looks for workloads that the distances make worse. */
#include <math.h>

#include "base/random.h"
#include "proxy/routing/balance_fixture.h"

#define SITES        3u
#define REPLICAS_MAX (2 * SITES)
#define WORKERS_MAX  64u
#define REQUESTS     12000u
#define WARM_UP      2000u /* first requests, which are not judged */
#define TIMEOUT_MS   30000.0
#define WORKLOADS    40

struct workload {
    uint32_t per_site, workers; /* replicas, and the workers of each */
    uint8_t distance;           /* between any two sites, as in a backend's flags */
    bool has_own;               /* each proxy's node runs a replica; else only its neighbours do */
    bool is_uneven;             /* the work of a request is exponential; else within a half of its mean */
    bool hangs;                 /* the first replica stops answering in the middle */
    double work_ms;
    double timeout_ms;        /* after which a client leaves; 0: TIMEOUT_MS */
    double slowness;          /* factor of the work at the first site, whose database may be far away */
    double load, others_load; /* of the first site and of each other, as a share of one site's capacity */
};

struct outcome {
    double far_share, mean_ms, p95_ms; /* of the answered requests */
    double lost_share;
};

struct pending {
    double at_ms, took_ms;
    uint32_t site, replica;
    bool is_lost;
};

struct world {
    struct fixture proxies[SITES];
    struct zl_near_load loads[SITES][REPLICAS_MAX];
    double free_ms[REPLICAS_MAX][WORKERS_MAX];
    struct pending heap[REQUESTS]; /* the earliest response first */
    uint32_t pending;
    double took_ms[REQUESTS];
    uint64_t zero_ns;
};

static double draw(uint64_t *random) { return ((double)(zl_random_next(random) >> 12) + 0.5) / 0x1p52; }

static void push(struct world *w, struct pending entry) {
    uint32_t at = w->pending++;
    for (; at > 0 && w->heap[(at - 1) / 2].at_ms > entry.at_ms; at = (at - 1) / 2)
        w->heap[at] = w->heap[(at - 1) / 2];
    w->heap[at] = entry;
}

static struct pending pop(struct world *w) {
    struct pending first = w->heap[0], last = w->heap[--w->pending];
    uint32_t at = 0;
    for (uint32_t child; (child = 2 * at + 1) < w->pending; at = child) {
        child += child + 1 < w->pending && w->heap[child + 1].at_ms < w->heap[child].at_ms;
        if (last.at_ms <= w->heap[child].at_ms)
            break;
        w->heap[at] = w->heap[child];
    }
    w->heap[at] = last;
    return first;
}

static void set_up_sites(struct world *w, const struct workload *load, bool has_distances) {
    memset(w, 0, sizeof *w);
    for (uint32_t site = 0; site < SITES; site++) {
        uint8_t flags[REPLICAS_MAX] = {0};
        for (uint32_t i = 0; i < SITES * load->per_site; i++)
            if (i / load->per_site != site && has_distances)
                flags[i] = (uint8_t)(load->distance << ZL_BACKEND_DISTANCE_SHIFT);
        flags[site * load->per_site] = load->has_own ? ZL_BACKEND_OWN : 0;
        set_up(&w->proxies[site], ZL_LB_P2C_EWMA, NULL, flags, SITES * load->per_site);
        w->proxies[site].balance.near_loads = w->loads[site];
        w->proxies[site].request.prefers_near = true;
    }
    w->zero_ns = w->proxies[0].balance.now_ns;
}

static void answer_until(struct world *w, double now_ms) {
    while (w->pending > 0 && w->heap[0].at_ms <= now_ms) {
        struct pending done = pop(w);
        struct zl_counters_backend *state = backend_state(&w->proxies[done.site], done.replica);
        uint64_t at_ns = w->zero_ns + (uint64_t)(done.at_ms * 1e6);
        atomic_fetch_sub(&state->open, 1);
        if (done.is_lost) {
            zl_near_note_ended(&w->loads[done.site][done.replica]);
            continue;
        }
        zl_latency_record(state, (uint64_t)(done.took_ms * 1000), at_ns);
        zl_near_note_answered(&w->loads[done.site][done.replica], at_ns);
    }
}

/* Return how long the replica takes, including the wait for a worker. */
static double work(struct world *w, const struct workload *load, uint32_t replica, double now_ms, double work_ms) {
    double *worker = w->free_ms[replica];
    for (uint32_t i = 1; i < load->workers; i++)
        worker = w->free_ms[replica][i] < *worker ? &w->free_ms[replica][i] : worker;
    *worker = fmax(*worker, now_ms) + work_ms * (replica < load->per_site ? load->slowness : 1);
    return *worker - now_ms;
}

static int compare_times(const void *left, const void *right) {
    double l = *(const double *)left, r = *(const double *)right;
    return (l > r) - (l < r);
}

static double round_trip_ms(const struct workload *load) {
    const struct zl_snapshot_backend far = {.flags = (uint8_t)(load->distance << ZL_BACKEND_DISTANCE_SHIFT)};
    return zl_near_round_trip_us(&far) / 1000;
}

static struct outcome run(const struct workload *load, uint64_t random, bool has_distances) {
    static struct world w;
    set_up_sites(&w, load, has_distances);
    double all = load->load + (SITES - 1) * load->others_load, now_ms = 0, sum_ms = 0;
    double gap_ms = load->work_ms / (load->per_site * load->workers) / all;
    double timeout_ms = load->timeout_ms > 0 ? load->timeout_ms : TIMEOUT_MS;
    uint32_t answered = 0, far = 0;
    for (uint32_t i = 0; i < REQUESTS; i++) {
        now_ms -= gap_ms * log(draw(&random));
        answer_until(&w, now_ms);
        uint32_t site = draw(&random) * all < load->load ? 0 : 1 + i % (SITES - 1);
        double work_ms = load->work_ms * (load->is_uneven ? -log(draw(&random)) : 0.5 + draw(&random));
        struct fixture *proxy = &w.proxies[site];
        proxy->balance.now_ns = w.zero_ns + (uint64_t)(now_ms * 1e6);
        uint32_t replica = pick_backend(proxy);
        bool is_far = replica / load->per_site != site, is_lost = load->hangs && replica == 0 && i > REQUESTS / 2;
        double took_ms = work(&w, load, replica, now_ms, work_ms) + (is_far ? round_trip_ms(load) : 0);
        is_lost = is_lost || took_ms >= timeout_ms;
        took_ms = is_lost ? timeout_ms : took_ms;
        atomic_fetch_add(&backend_state(proxy, replica)->open, 1);
        atomic_fetch_add(&backend_state(proxy, replica)->requests, 1);
        zl_near_note_sent(&w.loads[site][replica], proxy->balance.now_ns);
        push(&w, (struct pending){now_ms + took_ms, took_ms, site, replica, is_lost});
        if (i >= WARM_UP && !is_lost) {
            sum_ms += w.took_ms[answered++] = took_ms;
            far += is_far;
        }
    }
    for (uint32_t site = 0; site < SITES; site++)
        tear_down(&w.proxies[site]);
    qsort(w.took_ms, answered, sizeof *w.took_ms, compare_times);
    return (struct outcome){(double)far / answered, sum_ms / answered, w.took_ms[answered * 95 / 100],
                            1 - (double)answered / (REQUESTS - WARM_UP)};
}

#define ONE_OF(random, ...)                                                                                            \
    (((const double[]){__VA_ARGS__})[zl_random_next(random) % (sizeof (double[]){__VA_ARGS__} / sizeof(double))])

/* Return a workload that the replicas together can answer. */
static struct workload draw_workload(uint64_t *random) {
    for (;;) {
        struct workload load = {.per_site = (uint32_t)ONE_OF(random, 1, 2)};
        load.workers = (uint32_t)ONE_OF(random, 1, 4, 16, WORKERS_MAX);
        load.distance = (uint8_t)ONE_OF(random, 3, 8, 11);
        load.has_own = draw(random) < 0.6;
        load.is_uneven = draw(random) < 0.5;
        load.hangs = draw(random) < 0.2;
        load.work_ms = ONE_OF(random, 2, 20, 100, 400);
        load.slowness = ONE_OF(random, 1, 1, 1, 5);
        load.load = ONE_OF(random, 0.1, 0.5, 0.8, 1, 1.5, 2.5);
        load.others_load = ONE_OF(random, 0, 0.1, 0.5, 0.8);
        double first_site = (load.per_site - load.hangs) / (load.per_site * load.slowness);
        bool is_long_enough = load.workers / load.work_ms < 4; /* else the run ends within a few round trips */
        if (is_long_enough && load.load + (SITES - 1) * load.others_load < 0.9 * (SITES - 1 + first_site))
            return load;
    }
}

static void describe(const struct workload *load, struct outcome with, struct outcome without) {
    printf(
        "%u x %2u workers, own %d, uneven %d, hangs %d, %3.0f ms x %.0f, %3.0f ms away, load %.1f and %.1f: far %.3f "
        "(%.3f), mean %.0f (%.0f), p95 %.0f (%.0f), lost %.4f (%.4f)\n",
        load->per_site, load->workers, load->has_own, load->is_uneven, load->hangs, load->work_ms, load->slowness,
        round_trip_ms(load), load->load, load->others_load, with.far_share, without.far_share, with.mean_ms,
        without.mean_ms, with.p95_ms, without.p95_ms, with.lost_share, without.lost_share);
}

ZL_TEST(at_half_load_requests_stay_at_their_site) {
    for (uint32_t variant = 0; variant < 4; variant++) {
        const struct workload load = {.per_site = 1 + variant % 2,
                                      .workers = 4,
                                      .distance = 8,
                                      .has_own = variant < 2,
                                      .work_ms = 20,
                                      .slowness = 1,
                                      .load = 0.5,
                                      .others_load = 0.5};
        struct outcome with = run(&load, zl_test_seed(), true), without = run(&load, zl_test_seed(), false);
        bool stays = with.far_share <= 0.02 && with.p95_ms < without.p95_ms / 2;
        if (!stays)
            describe(&load, with, without);
        ZL_REQUIRE(stays);
    }
}

ZL_TEST(a_hung_near_replica_gets_few_requests_although_their_clients_leave) {
    for (uint32_t variant = 0; variant < 8; variant++) {
        const struct workload load = {.per_site = 1 + variant % 2,
                                      .workers = 4,
                                      .distance = 8,
                                      .has_own = variant % 4 < 2,
                                      .hangs = true,
                                      .work_ms = 5,
                                      .timeout_ms = variant < 4 ? 500 : 2000,
                                      .slowness = 1,
                                      .load = 0.05};
        struct outcome with = run(&load, zl_test_seed(), true), without = run(&load, zl_test_seed(), false);
        bool is_avoided = with.lost_share <= 0.01 && with.lost_share <= without.lost_share;
        if (!is_avoided)
            describe(&load, with, without);
        ZL_REQUIRE(is_avoided);
    }
}

/* An overloaded site may keep a queue of a quarter of the detour. Two runs near a replica's capacity also differ by
 * chance. */
static bool is_clearly_worse(const struct workload *load, struct outcome with, struct outcome without) {
    double queue_ms = round_trip_ms(load) / 4;
    return with.mean_ms > 1.4 * without.mean_ms + queue_ms || with.p95_ms > 1.4 * without.p95_ms + queue_ms ||
           with.lost_share > 1.4 * without.lost_share + 0.005;
}

ZL_TEST(no_workload_gets_clearly_worse_and_most_get_better) {
    uint64_t random = zl_test_seed();
    double log_ratios = 0;
    for (int i = 0; i < WORKLOADS; i++) {
        const struct workload load = draw_workload(&random);
        uint64_t requests = zl_random_next(&random);
        struct outcome with = run(&load, requests, true), without = run(&load, requests, false);
        if (is_clearly_worse(&load, with, without))
            describe(&load, with, without);
        ZL_REQUIRE(!is_clearly_worse(&load, with, without));
        log_ratios += log(with.mean_ms / without.mean_ms);
    }
    ZL_REQUIRE(exp(log_ratios / WORKLOADS) < 0.95);
}

/* One near and one far member, with distance 8. */
static void set_up_pair(struct fixture *f, uint32_t lb, const uint32_t *weights, struct zl_near_load *loads) {
    set_up(f, lb, weights, (const uint8_t[]){0, 8 << ZL_BACKEND_DISTANCE_SHIFT}, 2);
    f->balance.near_loads = loads;
    f->request.prefers_near = true;
    set_known_latency(f, 0, 5000);
    set_known_latency(f, 1, 87000);
}

ZL_TEST(open_streams_leave_a_near_backend_its_room_and_unanswered_requests_do_not) {
    static struct fixture f;
    struct zl_near_load loads[2] = {0};
    set_up_pair(&f, ZL_LB_P2C_EWMA, NULL, loads);
    atomic_store(&backend_state(&f, 0)->open, 500);
    pick_many(&f, 1000);
    ZL_EQ(f.picks[1], 0);
    zl_near_note_sent(&loads[0], f.balance.now_ns);
    f.balance.now_ns += 100 * ZL_NS_PER_MS;
    pick_many(&f, 1000);
    ZL_REQUIRE(f.picks[1] > 990);
    tear_down(&f);
}

ZL_TEST(a_silent_backend_gets_its_requests_back_when_it_answers_a_probe) {
    static struct fixture f;
    struct zl_near_load loads[2] = {0};
    set_up_pair(&f, ZL_LB_P2C_EWMA, NULL, loads);
    for (int i = 0; i < 2; i++) {
        f.balance.now_ns += 60 * ZL_NS_PER_S;
        zl_near_note_sent(&loads[0], f.balance.now_ns);
        zl_near_note_ended(&loads[0]);
    }
    ZL_EQ(pick_backend(&f), 1);
    f.request.sticky_key = f.snapshot.backends[0].key;
    ZL_EQ(pick_backend(&f), 0);
    f.request.sticky_key = 0;
    f.balance.now_ns += 5 * ZL_NS_PER_S;
    ZL_EQ(pick_backend(&f), 0);
    zl_near_note_sent(&loads[0], f.balance.now_ns);
    ZL_EQ(pick_backend(&f), 1);
    zl_near_note_answered(&loads[0], f.balance.now_ns);
    ZL_EQ(pick_backend(&f), 0);
    tear_down(&f);
}

ZL_TEST(weights_sticky_sessions_and_other_rules_ignore_distances) {
    static struct fixture f;
    struct zl_near_load loads[2] = {0};
    for (uint32_t lb = 0; lb <= ZL_LB_RANDOM; lb++) {
        set_up_pair(&f, lb, lb == ZL_LB_P2C_EWMA ? (const uint32_t[]){1, 9} : NULL, loads);
        ZL_EQ(f.balance_tables.sets[0].near_count, 0);
        tear_down(&f);
    }
    set_up_pair(&f, ZL_LB_P2C_EWMA, NULL, loads);
    f.request.sticky_key = f.snapshot.backends[1].key;
    ZL_EQ(pick_backend(&f), 1);
    tear_down(&f);
}

ZL_TEST(a_node_without_a_replica_at_its_site_prefers_the_nearest_site) {
    static struct fixture f;
    struct zl_near_load loads[3] = {0};
    const uint8_t flags[] = {11 << ZL_BACKEND_DISTANCE_SHIFT, 3 << ZL_BACKEND_DISTANCE_SHIFT,
                             4 << ZL_BACKEND_DISTANCE_SHIFT};
    set_up(&f, ZL_LB_P2C_EWMA, NULL, flags, 3);
    f.balance.near_loads = loads;
    f.request.prefers_near = true;
    pick_many(&f, 1000);
    ZL_REQUIRE(f.picks[0] == 0 && f.picks[1] > 300 && f.picks[2] > 300);
    tear_down(&f);
}
