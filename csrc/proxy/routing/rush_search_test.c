/* SPDX-License-Identifier: Apache-2.0 */
/* Searches for workloads that load shedding harms. Each one is random, and is played with and without shedding: an app
 * below its capacity gets a crowd, a crawler, an import, a slow dependency or a stall, or several of them.
 *
 * ZL_SEED is the first workload, ZL_WORKLOADS their number. The constants of rush.c were tuned below 100,000. */
#include <stdio.h>
#include <unistd.h>

#include "proxy/routing/rush_simulation.h"

#ifdef ZL_SANITIZED
#define WORKLOADS 100
#else
#define WORKLOADS 400
#endif
#define AFTER_S    150.0 /* of ordinary traffic, after the trouble */
#define BYSTANDERS (GROUPS_MAX - 1)

static bool chance(uint64_t *random, double share) { return draw(random) < share; }
static double spread(uint64_t *random, double low, double high) { return low * pow(high / low, draw(random)); }

/* Return `g` with random habits of its clients. */
static struct group with_habits(uint64_t *random, struct group g, double hasty_share_max) {
    g.timeout_s = spread(random, 10, 60);
    g.hasty_share = fmin(1, between(random, 0, hasty_share_max));
    g.hasty_min_s = spread(random, 0.6, 6);
    g.hasty_max_s = chance(random, 0.5) ? g.hasty_min_s : between(random, g.hasty_min_s, 9);
    g.retries = chance(random, 0.25) ? (uint32_t)between(random, 1, 3.9) : 0;
    return g;
}

static void draw_trouble_time(uint64_t *random, struct workload *load, double most_s, double *from_s, double *to_s) {
    *from_s = between(random, 20, 50);
    *to_s = *from_s + spread(random, most_s / 20, most_s);
    load->trouble_to_s = fmax(load->trouble_to_s, *to_s);
}

static void add_troubles(uint64_t *random, struct workload *load, struct group page, double capacity, struct group *g) {
    if (chance(random, 0.65)) { /* a crowd */
        *g = with_habits(random, page, 1.4);
        g->rate = capacity * spread(random, 0.5, 10);
        draw_trouble_time(random, load, 100, &g->from_s, &g->to_s);
        g++;
    }
    if (chance(random, 0.2)) { /* a crawler at a search with its own pool */
        *g = with_habits(random, (struct group){.pool = OTHER_POOL, .is_one_sender = true}, 3);
        load->workers[OTHER_POOL] = (uint32_t)spread(random, 1, 9);
        g->work_s = spread(random, 0.2, 2);
        g->rate = load->workers[OTHER_POOL] / g->work_s * spread(random, 1, 4);
        draw_trouble_time(random, load, 120, &g->from_s, &g->to_s);
        g++;
    }
    if (chance(random, 0.15) && page.pool != NO_POOL) { /* an import */
        *g = page;
        g->users = (uint32_t)spread(random, 5, 200);
        g->timeout_s = 60;
        g->is_one_sender = true;
        draw_trouble_time(random, load, 120, &g->from_s, &g->to_s);
    }
    if (chance(random, 0.15))
        draw_trouble_time(random, load, 30, &load->stall_from_s, &load->stall_to_s);
    if (chance(random, 0.3) || load->trouble_to_s == 0) {
        load->slow_s = spread(random, 0.5, 8);
        load->slow_ramp_s = spread(random, 1, 30);
        draw_trouble_time(random, load, 150, &load->slow_from_s, &load->slow_to_s);
    }
}

/* Add a route that needs no worker, and that clients start to use during the trouble. In most apps, pages have other
 * paths than the rest; in some, all requests look the same. */
static void add_routes(uint64_t *random, struct workload *load) {
    bool has_routes = chance(random, 0.7);
    uint8_t more_pages = (uint8_t)spread(random, 0.2, 100);
    for (uint8_t i = 0; has_routes && i < BYSTANDERS; i++) {
        struct group *g = &load->groups[i];
        g->kind = g->is_dependent ? GROUPS_MAX : i;
        g->more_kinds = g->is_dependent ? more_pages : 0;
    }
    struct group *g = &load->groups[BYSTANDERS];
    *g = (struct group){.kind = BYSTANDERS, .work_s = spread(random, 0.02, 20), .to_s = load->trouble_to_s};
    g->from_s = between(random, g->to_s / 2, g->to_s);
    g->rate = chance(random, 0.5) ? spread(random, 0.5, 15) : 0;
    g->timeout_s = g->work_s + 3;
}

static struct workload draw_workload(uint64_t *random) {
    struct workload load = {.nodes = chance(random, 0.2) ? 3 : 1};
    load.reaction = (enum reaction)(zl_random_next(random) % 3);
    double capacity = spread(random, 2, 100);
    load.workers[MAIN_POOL] = (uint32_t)ceil(capacity * spread(random, 0.02, 2));
    struct group page = {.pool = chance(random, 0.8) ? MAIN_POOL : NO_POOL, .is_dependent = true};
    page.work_s = load.workers[MAIN_POOL] / capacity;
    page.work_max_s = chance(random, 0.6) ? 5 * page.work_s : 0;
    add_troubles(random, &load, page, capacity, &load.groups[4]);

    struct group *g = load.groups;
    g[0] = with_habits(random, page, chance(random, 0.7) ? 0.3 : 1);
    g[0].rate = capacity * between(random, 0.05, 0.7) / (1 + g[0].retries * g[0].hasty_share);
    if (chance(random, 0.35)) { /* long polls */
        g[1] = (struct group){.work_max_s = 25, .timeout_s = 60, .hasty_min_s = 1, .hasty_max_s = 20};
        g[1].users = (uint32_t)spread(random, 5, 300);
        g[1].work_s = spread(random, 5, 100);
        g[1].hasty_share = between(random, 0, 0.3);
    }
    if (chance(random, 0.25)) { /* static files */
        g[2] = with_habits(random, (struct group){.work_s = 0.005}, 0.3);
        g[2].rate = capacity * spread(random, 0.01, 1);
    }
    if (chance(random, 0.2)) { /* slow calls */
        g[3] = with_habits(random, (struct group){.work_max_s = 40}, 0.5);
        g[3].work_s = spread(random, 2, 20);
        g[3].rate = spread(random, 0.2, 5);
        g[3].timeout_s = 60;
    }
    for (int i = 0; i < 4; i++)
        g[i].to_s = load.trouble_to_s + AFTER_S;
    add_routes(random, &load);
    return load;
}

/* Return the share of the clients that were served: of the patient ones, or of all. */
static double share_served(const struct outcome *outcome, bool is_patient) {
    double all = 0, served = 0;
    for (const struct tally *tally = outcome->groups; tally < outcome->groups + GROUPS_MAX; tally++) {
        all += is_patient ? tally->patient : tally->all;
        served += is_patient ? tally->patient_served : tally->served;
    }
    return all > 0 ? served / all : 1;
}

/* One measure of harm, over many workloads. */
struct harm {
    const char *name;
    double aim, worst;
    uint64_t worst_seed;
    uint32_t count, above_aim;
};

static void add_harm(struct harm *harm, double value, uint64_t seed) {
    harm->count++;
    harm->above_aim += value > harm->aim;
    if (value > harm->worst) {
        harm->worst = value;
        harm->worst_seed = seed;
    }
}

/* Is the harm above its aim in at most this share of workloads? A sample may exceed it by three standard deviations. */
static bool is_rare(const struct harm *harm, double share) {
    return harm->above_aim <= ceil(share * harm->count + 3 * sqrt(share * harm->count));
}

static void print_harm(const struct harm *harm) {
    printf("%s: above %g in %u of %u workloads, at worst %.1f (seed %llu)\n", harm->name, harm->aim, harm->above_aim,
           harm->count, harm->worst, (unsigned long long)harm->worst_seed);
}

ZL_TEST(shedding_rarely_harms_and_always_ends) {
    const char *chosen = getenv("ZL_WORKLOADS");
    uint64_t count = chosen != NULL ? strtoull(chosen, NULL, 10) : WORKLOADS;
    if (chosen != NULL)
        alarm(0); /* the time limit of a test */
    struct harm patient = {.name = "% fewer patient clients served by a healthy app", .aim = 1};
    struct harm all = {.name = "% fewer of all clients served by any app", .aim = 1};
    struct harm refusals = {.name = "seconds of refusals after the recovery", .aim = 10};
    struct harm shed = {.name = "seconds of clients that leave the proxy's queue after the recovery", .aim = 10};
    uint32_t limited = 0;
    double gain = 0;
    for (uint64_t seed = zl_test_seed(); seed < zl_test_seed() + count; seed++) {
        uint64_t random = seed;
        const struct workload load = draw_workload(&random);
        const struct outcome with = simulate(&load, random, true);
        const struct outcome without = simulate(&load, random, false);
        if (without.groups[BYSTANDERS].served == without.groups[BYSTANDERS].all) /* a stall hits them, too */
            ZL_EQ(with.groups[BYSTANDERS].served, without.groups[BYSTANDERS].served);
        if (share_served(&without, true) >= 0.95)
            add_harm(&patient, 100 * (1 - share_served(&with, true) / share_served(&without, true)), seed);
        add_harm(&all, 100 * (1 - share_served(&with, false) / share_served(&without, false)), seed);
        add_harm(&refusals, with.last_refusal_s - with.recovered_s, seed);
        add_harm(&shed, with.last_shed_s - with.recovered_s - with.backlog_s, seed);
        limited += with.first_limit_s > 0;
        gain += share_served(&with, false) - share_served(&without, false);
    }
    /* At most 0.5 % of the healthy apps; a small sample may contain two by chance. */
    bool is_harmless = patient.above_aim <= fmax(2, patient.count / 200) && refusals.worst <= 60 && shed.worst <= 60 &&
                       is_rare(&all, 0.018) && is_rare(&shed, 0.004) && is_rare(&refusals, 0.004);
    if (chosen != NULL || !is_harmless) {
        print_harm(&patient);
        print_harm(&all);
        print_harm(&refusals);
        print_harm(&shed);
        printf("%u workloads had a limit, which served %.1f %% of their clients in addition\n", limited,
               100 * gain / fmax(1, limited));
    }
    ZL_REQUIRE(is_harmless);
    ZL_REQUIRE(count < WORKLOADS || gain > 0.03 * limited);
}
