/* SPDX-License-Identifier: Apache-2.0 */
/* The limit of a release, in virtual time. */
#include "proxy/routing/release.h"

#include "base/clock.h"
#include "base/random.h"
#include "base/test.h"

#define START_NS (1000 * ZL_NS_PER_S)

static uint32_t limit_at(struct zl_release *release, uint32_t held, uint32_t backends, uint64_t ms) {
    return zl_release_limit(release, (struct zl_release_queue){held, backends, 0, false}, START_NS + ms * ZL_NS_PER_MS);
}

ZL_TEST(the_limit_is_that_of_the_snapshot_or_ten) {
    struct zl_release release = {0};
    ZL_EQ(limit_at(&release, 100, 1, 0), 10);
    ZL_EQ(zl_release_limit(&release, (struct zl_release_queue){100, 1, 4, false}, START_NS), 4);
}

ZL_TEST(the_limit_stays_while_the_queue_shrinks) {
    struct zl_release release = {0};
    ZL_EQ(limit_at(&release, 210, 1, 0), 10);
    for (uint32_t ms = 0; ms < 20000; ms += 100)
        ZL_EQ(limit_at(&release, 200 - ms / 100, 1, ms), 10);
}

ZL_TEST(the_limit_doubles_while_the_queue_does_not_shrink) {
    struct zl_release release = {0};
    ZL_EQ(limit_at(&release, 100, 1, 0), 10);
    ZL_EQ(limit_at(&release, 100, 1, 2999), 10);
    ZL_EQ(limit_at(&release, 100, 1, 3000), 20);
    ZL_EQ(limit_at(&release, 120, 1, 4000), 40);
    zl_release_reset(&release);
    ZL_EQ(limit_at(&release, 120, 1, 9000), 10);
}

ZL_TEST(a_new_backend_postpones_the_doubling) {
    struct zl_release release = {0};
    ZL_EQ(limit_at(&release, 100, 1, 0), 10);
    ZL_EQ(limit_at(&release, 150, 2, 2500), 10);
    ZL_EQ(limit_at(&release, 150, 2, 5000), 10);
    ZL_EQ(limit_at(&release, 150, 2, 5500), 20);
}

ZL_TEST(the_queue_waits_longer_for_backends_that_are_starting) {
    struct zl_release release = {0};
    struct zl_release_queue queue = {.held = 100, .backends = 1, .limit = 3, .is_growing = true};
    for (uint64_t ms = 0; ms < 15000; ms += 100, queue.held++)
        ZL_EQ(zl_release_limit(&release, queue, START_NS + ms * ZL_NS_PER_MS), 3);
    ZL_EQ(zl_release_limit(&release, queue, START_NS + 15 * ZL_NS_PER_S), 6);
    ZL_EQ(zl_release_limit(&release, queue, START_NS + 16 * ZL_NS_PER_S), 12);
}

ZL_TEST(the_limit_does_not_overflow) {
    struct zl_release release = {0};
    for (uint64_t second = 0; second < 100; second++)
        ZL_REQUIRE(limit_at(&release, 1, 1, second * 1000) >= 10);
    ZL_EQ(limit_at(&release, 1, 1, 100000), UINT32_MAX);
}

/* The worst case: no released request is ever answered, and further requests keep coming. */
ZL_TEST(requests_that_never_end_hold_no_other_for_the_default_time_limit) {
    uint64_t random = zl_test_seed();
    for (int round = 0; round < 1000; round++) {
        struct zl_release release = {0};
        struct zl_release_queue queue = {.backends = 1 + (uint32_t)(zl_random_next(&random) % 8),
                                         .limit = 1 + (uint32_t)(zl_random_next(&random) % 20),
                                         .is_growing = round % 2 == 0};
        uint64_t first = 1 + zl_random_next(&random) % 1024, each_tick = zl_random_next(&random) % 4;
        uint64_t arrived = first, released = 0;
        for (uint64_t ms = 0; released < first; ms += 100, arrived += each_tick) {
            ZL_REQUIRE(ms < 30000);
            queue.held = (uint32_t)(arrived - released);
            uint64_t room = (uint64_t)zl_release_limit(&release, queue, START_NS + ms * ZL_NS_PER_MS) * queue.backends;
            released = room < arrived ? room : arrived;
        }
    }
}
