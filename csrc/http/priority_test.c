/* SPDX-License-Identifier: Apache-2.0 */
#include "base/test.h"
#include "http/priority.h"

ZL_TEST(members_are_read_in_any_order_and_invalid_ones_are_ignored) {
    static const struct {
        const char *value;
        uint8_t urgency;
        bool is_incremental;
    } CASES[] = {{"", 3, false},         {"u=0", 0, false},          {"u=1, i", 1, true}, {"i=?1,u=7;a=b", 7, true},
                 {"i, i=?0", 3, false},  {"u=8, x=1", 3, false},     {"u=-1", 3, false},  {"u=10", 3, false},
                 {"u=2, u=5", 5, false}, {"U=1, I, u=, ;", 3, false}};
    for (size_t i = 0; i < sizeof CASES / sizeof *CASES; i++) {
        struct zl_priority found = zl_priority_parse(zl_str_of(CASES[i].value, strlen(CASES[i].value)));
        ZL_EQ(found.urgency, CASES[i].urgency);
        ZL_EQ(found.is_incremental, CASES[i].is_incremental);
    }
}
