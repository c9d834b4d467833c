/* SPDX-License-Identifier: Apache-2.0 */
#include "proxy/quic/deadlines.h"

#include "base/test.h"

#define COUNT 200

ZL_TEST(the_first_deadline_is_the_earliest_after_any_changes) {
    struct zl_deadline items[COUNT];
    bool is_added[COUNT] = {false};
    struct zl_deadlines all = {0};
    uint64_t random = zl_test_seed();
    for (int step = 0; step < 20000; step++) {
        size_t i = zl_random_next(&random) % COUNT;
        if (!is_added[i]) {
            is_added[i] = zl_deadlines_add(&all, &items[i]);
        } else if (zl_random_next(&random) % 4 == 0) {
            zl_deadlines_remove(&all, &items[i]);
            is_added[i] = false;
        } else {
            zl_deadlines_set(&all, &items[i], zl_random_next(&random) % 1000);
        }
        uint64_t earliest_ns = UINT64_MAX;
        for (i = 0; i < COUNT; i++)
            if (is_added[i] && items[i].at_ns < earliest_ns)
                earliest_ns = items[i].at_ns;
        ZL_EQ(zl_deadlines_first_ns(&all), earliest_ns);
    }
    zl_deadlines_fini(&all);
}

ZL_TEST(without_memory_nothing_is_added) {
    struct zl_deadline item;
    struct zl_deadlines all = {0};
    zl_test_fail_alloc(1);
    ZL_REQUIRE(!zl_deadlines_add(&all, &item));
    ZL_EQ(all.count, 0);
}
