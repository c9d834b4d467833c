/* SPDX-License-Identifier: Apache-2.0 */
/* What load shedding gains in chosen workloads, and where it must not start. rush_search_test.c plays random ones. */
#include "base/clock.h"
#include "proxy/routing/rush_simulation.h"

#define SEEDS 2
#define EACH_SEED(name, ...)                                                                                           \
    for (uint64_t seed = 1; seed <= SEEDS; seed++)                                                                     \
        for (struct outcome name = simulate(&(struct workload){__VA_ARGS__}, seed, true), *once = &name; once;         \
             once = NULL)
/* An app that answers 40 pages a second, and visitors that leave after 5 s. */
#define SHOP       .workers[MAIN_POOL] = 4
#define PAGES(...) {.pool = MAIN_POOL, .work_s = 0.1, .timeout_s = 5, __VA_ARGS__}
#define AFTER(s)   PAGES(.rate = 10, .from_s = (s) + 5, .to_s = (s) + 25)

static bool are_all_served(struct tally tally) { return tally.all > 0 && tally.served == tally.all; }
static bool are_most_prompt(struct tally tally) { return tally.prompt * 2 > tally.served; }

ZL_TEST(at_twice_its_capacity_an_app_keeps_serving_and_recovers_at_once) {
    for (enum reaction reaction = ANSWERS; reaction <= CANCELS; reaction++)
        EACH_SEED(o, SHOP, .groups = {PAGES(.rate = 80, .to_s = 75), AFTER(75)}, .judged_from_s = 30,
                  .reaction = reaction) {
            ZL_REQUIRE(o.groups[0].served > 38 * 45 && are_most_prompt(o.groups[0]) && o.refused > 0);
            ZL_REQUIRE(are_all_served(o.groups[1]) && o.last_limit_s < 95);
        }
}

ZL_TEST(so_does_one_whose_requests_differ) {
    EACH_SEED(o, SHOP, .groups = {PAGES(.rate = 80, .to_s = 75, .work_max_s = 9), AFTER(75)}, .judged_from_s = 30)
    ZL_REQUIRE(o.groups[0].served > 36 * 45 && are_most_prompt(o.groups[0]) && are_all_served(o.groups[1]));
}

ZL_TEST(so_does_one_with_many_routes) {
    for (uint8_t more = 4; more < ZL_RUSH_KINDS; more += 40)
        EACH_SEED(o, SHOP, .groups = {PAGES(.rate = 80, .to_s = 120, .more_kinds = more), AFTER(120)},
                  .judged_from_s = 60)
    ZL_REQUIRE(o.groups[0].served > 36 * 60 && are_all_served(o.groups[1]));
}

ZL_TEST(the_limit_follows_a_crowd_to_its_next_page) {
    EACH_SEED(o, SHOP,
              .groups = {PAGES(.rate = 80, .to_s = 40), PAGES(.rate = 80, .from_s = 40, .to_s = 100, .kind = 1)})
    ZL_REQUIRE(o.groups[1].served > 38 * 60);
}

ZL_TEST(a_route_has_one_kind_whatever_its_ids_titles_and_query_are) {
#define KIND(target) zl_rush_kind_of(1, ZL_STR(target))
    ZL_EQ(KIND("/posts/17/edit?a=/b"), KIND("/posts/how-to-cook/edit"));
    ZL_EQ(KIND(""), KIND("/?q=a"));
    ZL_REQUIRE(KIND("/api/v1/shop/search") != KIND("/api/v1/shop/pay") && KIND("/") != KIND("/17"));
    ZL_REQUIRE(KIND("/cart") != zl_rush_kind_of(3, ZL_STR("/cart")));
}

ZL_TEST(three_nodes_share_the_app_without_knowing_of_each_other) {
    EACH_SEED(o, SHOP, .groups = {PAGES(.rate = 80, .to_s = 130), AFTER(130)}, .judged_from_s = 30, .nodes = 3)
    ZL_REQUIRE(o.groups[0].served > 38 * 100 && are_most_prompt(o.groups[0]) && are_all_served(o.groups[1]));
}

ZL_TEST(three_nodes_do_not_raise_each_others_targets) {
    const struct workload load = {SHOP, .groups = {PAGES(.rate = 80, .to_s = 130)}, .judged_from_s = 90, .nodes = 3};
    uint32_t slow = 0;
    for (uint64_t seed = 1; seed <= 20; seed++) {
        const struct tally pages = simulate(&load, seed, true).groups[0];
        ZL_REQUIRE(pages.served > 38 * 40);
        slow += !are_most_prompt(pages);
    }
    ZL_REQUIRE(slow <= 2); /* a node that notices the rush late starts with a higher target */
}

ZL_TEST(at_ten_times_its_capacity_an_app_serves_once_it_has_worked_off_its_queue) {
    EACH_SEED(o, SHOP, .groups = {PAGES(.rate = 400, .to_s = 75), AFTER(75)}, .judged_from_s = 60)
    ZL_REQUIRE(o.groups[0].served > 38 * 15 && are_most_prompt(o.groups[0]) && are_all_served(o.groups[1]));
}

ZL_TEST(a_replica_that_has_worked_off_its_queue_first_does_not_raise_the_limit) {
    EACH_SEED(o, .workers = {0, 2, 2}, .judged_from_s = 60,
              .groups = {{.pool = MAIN_POOL, .work_s = 0.102, .timeout_s = 5, .rate = 200, .to_s = 75},
                         {.pool = OTHER_POOL, .work_s = 0.102, .timeout_s = 5, .rate = 200, .to_s = 75}})
    ZL_REQUIRE(o.groups[0].served + o.groups[1].served > 38 * 15);
}

ZL_TEST(the_wait_does_not_drift_in_a_long_rush) {
    EACH_SEED(o, SHOP, .groups = {PAGES(.rate = 80, .to_s = 400, .work_max_s = 9)}, .judged_from_s = 300)
    ZL_REQUIRE(o.groups[0].served > 36 * 100 && are_most_prompt(o.groups[0]));
}

ZL_TEST(an_app_that_needs_a_second_for_each_request_keeps_its_throughput) {
    EACH_SEED(o, .workers[MAIN_POOL] = 40, .judged_from_s = 50,
              .groups = {{.pool = MAIN_POOL, .work_s = 1, .work_max_s = 99, .timeout_s = 8, .rate = 80, .to_s = 120}})
    ZL_REQUIRE(o.groups[0].served > 32 * 70);
}

ZL_TEST(an_app_with_two_slow_workers_is_protected_too) {
    EACH_SEED(o, .workers[MAIN_POOL] = 2, .judged_from_s = 50,
              .groups = {{.pool = MAIN_POOL, .work_s = 0.5, .timeout_s = 5, .rate = 8, .to_s = 120}})
    ZL_REQUIRE(o.groups[0].served > 3.6 * 70);
}

ZL_TEST(an_app_that_answers_no_cancelled_request_is_protected_after_a_stall) {
    EACH_SEED(o, .workers[MAIN_POOL] = 1, .groups = {PAGES(.rate = 20, .to_s = 95)}, .reaction = CLOSES,
              .stall_to_s = 6, .judged_from_s = 35)
    ZL_REQUIRE(o.groups[0].served > 7 * 60);
}

ZL_TEST(after_a_stall_the_first_answers_to_probes_start_the_limit) {
    const struct workload load = {
        .workers[MAIN_POOL] = 1, .groups = {PAGES(.rate = 20, .to_s = 40)}, .reaction = CLOSES, .stall_to_s = 6};
    uint32_t in_time = 0;
    for (uint64_t seed = 1; seed <= 20; seed++) {
        double limit_s = simulate(&load, seed, true).first_limit_s;
        in_time += limit_s > 0 && limit_s < 20;
    }
    ZL_REQUIRE(in_time >= 18);
}

ZL_TEST(a_limit_that_only_lowers_the_throughput_is_raised) {
    /* The database becomes slow in a rush: 80 workers still answer 40 requests a second. */
    EACH_SEED(
        o, .workers[MAIN_POOL] = 80, .slow_from_s = 30, .slow_to_s = 999, .slow_s = 1.8, .judged_from_s = 80,
        .groups = {{.pool = MAIN_POOL, .work_s = 0.2, .is_dependent = true, .timeout_s = 5, .rate = 600, .to_s = 120}})
    ZL_REQUIRE(o.groups[0].served > 32 * 40);
}

ZL_TEST(long_polls_do_not_keep_pages_from_their_slots) {
    EACH_SEED(o, SHOP, .judged_from_s = 60,
              .groups = {PAGES(.rate = 80, .to_s = 120), {.rate = 9, .to_s = 120, .work_s = 25, .timeout_s = 60}})
    ZL_REQUIRE(o.groups[0].served > 34 * 60 && are_all_served(o.groups[1]));
}

ZL_TEST(a_rush_ends_beside_long_polls) {
    for (uint32_t users = 15; users <= 60; users *= 2)
        EACH_SEED(o, .workers[MAIN_POOL] = 1, .judged_from_s = 95,
                  .groups = {PAGES(.rate = 2, .to_s = 200),
                             PAGES(.rate = 30, .from_s = 25, .to_s = 85),
                             {.users = users, .to_s = 200, .work_s = 60, .work_max_s = 25, .timeout_s = 60}})
    ZL_REQUIRE(o.first_limit_s > 0 && o.last_limit_s < 110 && are_all_served(o.groups[0]));
}

ZL_TEST(patient_clients_are_served_in_a_crowd_of_hasty_ones) {
    EACH_SEED(o, SHOP,
              .groups = {PAGES(.rate = 80, .to_s = 120),
                         {.pool = MAIN_POOL, .work_s = 0.1, .timeout_s = 30, .rate = 2, .to_s = 120}})
    ZL_REQUIRE(o.first_limit_s > 0 && are_all_served(o.groups[1]));
}

ZL_TEST(clients_that_wait_for_half_a_minute_are_served_at_the_capacity_and_not_refused) {
    EACH_SEED(o, SHOP, .groups = {{.pool = MAIN_POOL, .work_s = 0.1, .timeout_s = 30, .rate = 80, .to_s = 240}},
              .judged_from_s = 140)
    ZL_REQUIRE(o.groups[0].served > 38 * 100 && o.refused == 0);
}

ZL_TEST(a_crawler_does_not_delay_the_pages_of_others) {
    EACH_SEED(
        o, SHOP, .reaction = CANCELS,
        .groups = {{.rate = 0.5, .to_s = 120, .work_s = 0.03, .timeout_s = 30},
                   {.pool = MAIN_POOL, .work_s = 0.5, .timeout_s = 5, .rate = 12, .to_s = 120, .is_one_sender = true}})
    ZL_REQUIRE(are_all_served(o.groups[0]) && o.groups[0].prompt > 0.9 * o.groups[0].all);
}

ZL_TEST(long_polling_is_no_rush) {
    for (double rate = 1; rate < 10; rate *= 3) {
        /* Answers after 25 s, while visitors change pages; answers at random, and clients that ask again after 30 s. */
        EACH_SEED(o, .reaction = CANCELS,
                  .groups = {{.rate = rate, .to_s = 300, .work_s = 25, .hasty_share = 1, .hasty_max_s = 50}})
        ZL_REQUIRE(o.first_limit_s == 0);
        EACH_SEED(o, .reaction = CANCELS,
                  .groups = {{.rate = rate, .to_s = 300, .work_s = 70, .work_max_s = 90, .timeout_s = 30}})
        ZL_REQUIRE(o.last_shed_s == 0);
    }
}

ZL_TEST(noise_on_short_polls_and_a_second_with_only_longer_ones_are_no_rush) {
    struct zl_rush r = {0};
    const double waits_s[] = {2, 2.06, 2.12, 2.18, 6};
    for (uint32_t second = 0; second < 5; second++) {
        uint64_t answered_ns = ns_of(second - waits_s[second]), left_ns = ns_of(second - 7.0);
        for (int poll = 0; poll < 4; poll++)
            zl_rush_note_head(&r, (struct zl_rush_request){answered_ns, answered_ns, false, 0}, ns_of(second));
        for (int poll = 0; poll < 12; poll++)
            zl_rush_note_left(&r, (struct zl_rush_request){left_ns, left_ns, true, 0}, ns_of(second));
        zl_rush_decide(&r, (struct zl_rush_backends){.open = 20 * second, .count = 1}, ns_of(second + 1));
    }
    ZL_EQ(r.stage, ZL_RUSH_WATCHING);
}

ZL_TEST(a_few_shed_requests_among_many_do_not_prolong_a_limit) {
    for (uint32_t one_in = 5; one_in <= 50; one_in *= 10) {
        struct zl_rush r = {.stage = ZL_RUSH_LIMITING};
        for (uint32_t request = 0; request < 1000; request++)
            (request % one_in == 0 ? zl_rush_note_shed : zl_rush_take_slot)(&r, ns_of(1));
        ZL_EQ(r.needed_ns > 0, one_in == 5);
    }
}

ZL_TEST(a_slow_report_beside_fast_pages_is_no_rush) {
    EACH_SEED(o, SHOP,
              .groups = {PAGES(.rate = 10, .to_s = 120), {.rate = 10, .to_s = 120, .work_s = 20, .timeout_s = 5}})
    ZL_REQUIRE(o.first_limit_s == 0);
}

ZL_TEST(a_cold_start_is_no_rush) {
    EACH_SEED(o, SHOP, .groups = {PAGES(.rate = 25, .to_s = 60)}, .stall_to_s = 15)
    ZL_REQUIRE(o.first_limit_s == 0);
}

ZL_TEST(a_slow_dependency_is_no_rush) {
    EACH_SEED(o, .slow_from_s = 10, .slow_to_s = 90, .slow_ramp_s = 20, .slow_s = 4,
              .groups = {{.rate = 8,
                          .to_s = 110,
                          .work_s = 0.3,
                          .is_dependent = true,
                          .timeout_s = 30,
                          .hasty_share = 0.15,
                          .hasty_min_s = 1,
                          .hasty_max_s = 3}})
    ZL_REQUIRE(o.first_limit_s == 0);
}

ZL_TEST(a_limit_ends_if_the_app_needs_a_little_longer_than_the_target) {
    const struct workload load = {.workers[MAIN_POOL] = 26,
                                  .slow_from_s = 48,
                                  .slow_to_s = 118,
                                  .slow_ramp_s = 10,
                                  .slow_s = 6.7,
                                  .groups = {{.rate = 6.2,
                                              .to_s = 300,
                                              .pool = MAIN_POOL,
                                              .work_s = 1.9,
                                              .is_dependent = true,
                                              .timeout_s = 10,
                                              .hasty_share = 0.35,
                                              .hasty_min_s = 5.4,
                                              .hasty_max_s = 6.2}}};
    for (uint64_t seed = 0; seed < 100; seed++)
        ZL_REQUIRE(simulate(&load, seed, true).last_shed_s < load.slow_to_s + 60);
}

ZL_TEST(a_queue_of_mostly_patient_clients_is_no_rush) {
    EACH_SEED(o, SHOP,
              .groups = {PAGES(.rate = 10, .to_s = 40),
                         {.pool = MAIN_POOL, .work_s = 0.1, .timeout_s = 100, .rate = 80, .to_s = 40}})
    ZL_REQUIRE(o.first_limit_s == 0);
}

/* A limit for one replica that answers 10 requests a second, while 50 arrive. Returns the present time. */
static uint64_t overload_one_replica(struct zl_rush *r) {
    uint64_t now_ns = 100 * ZL_NS_PER_S;
    *r = (struct zl_rush){0};
    zl_rush_resume(r, (struct zl_rush_terms){.limit = 6.25, .target_s = 0.5, .patient_s = 6}, now_ns);
    zl_rush_note_replicas(r, 1, now_ns);
    for (int i = 0; i < 1000; i++)
        zl_rush_admit(r, 0, now_ns += ZL_NS_PER_S / 50);
    return now_ns;
}

ZL_TEST(new_replicas_raise_the_limit_and_end_it_once_they_can_answer_all) {
    struct zl_rush r;
    uint64_t now_ns = overload_one_replica(&r);
    zl_rush_note_replicas(&r, 4, now_ns);
    ZL_REQUIRE(r.stage == ZL_RUSH_LIMITING && r.terms.limit == 25);
    zl_rush_note_replicas(&r, 6, now_ns);
    ZL_EQ(r.stage, ZL_RUSH_CALM);
}

ZL_TEST(a_replica_that_leaves_and_returns_raises_no_limit) {
    struct zl_rush r;
    uint64_t now_ns = overload_one_replica(&r);
    for (uint32_t i = 0; i < 20; i++)
        zl_rush_note_replicas(&r, 1 + i % 2, now_ns);
    ZL_REQUIRE(r.stage == ZL_RUSH_LIMITING && r.terms.limit == 12.5);
}
