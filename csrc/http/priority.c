/* SPDX-License-Identifier: Apache-2.0 */
/* The value is a dictionary (RFC 8941 §3.2), in which the last member of a name counts. Commas in strings are not
 * recognised: a client that hides a member there only changes the order of its own responses. */
#include "http/priority.h"

struct zl_priority zl_priority_parse(struct zl_str value) {
    struct zl_priority priority = {.urgency = ZL_URGENCY_DEFAULT};
    struct zl_str member;
    while (zl_str_next_token(&value, &member)) {
        const uint8_t *parameters = memchr(member.ptr, ';', member.len);
        if (parameters != NULL)
            member.len = (size_t)(parameters - member.ptr);
        if (member.len == 3 && zl_str_starts_with(member, ZL_STR("u=")) && member.ptr[2] >= '0' && member.ptr[2] <= '7')
            priority.urgency = (uint8_t)(member.ptr[2] - '0');
        else if (zl_str_eq(member, ZL_STR("i")) || zl_str_eq(member, ZL_STR("i=?1")))
            priority.is_incremental = true;
        else if (zl_str_eq(member, ZL_STR("i=?0")))
            priority.is_incremental = false;
    }
    return priority;
}
