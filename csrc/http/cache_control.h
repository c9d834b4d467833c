/* SPDX-License-Identifier: Apache-2.0 */
/* Parses the directives of Cache-Control (RFC 9111 §5.2) and of targeted fields such as CDN-Cache-Control (RFC 9213).
 * Pure. */
#ifndef ZL_HTTP_CACHE_CONTROL_H
#define ZL_HTTP_CACHE_CONTROL_H

#include "base/str.h"

#define ZL_SECONDS_ABSENT (-1)
#define ZL_SECONDS_MAX    INT64_C(2147483648) /* larger numbers count as this one (RFC 9111 §1.2.2) */

struct zl_cache_control {
    int64_t max_age_s, s_maxage_s; /* these four are 0 if the value is invalid */
    int64_t stale_while_revalidate_s, stale_if_error_s;
    bool is_public;
    bool forbids_storing; /* private, no-store, or a quote without its end, which may hide one of them */
    bool is_no_cache;
    bool must_revalidate; /* also proxy-revalidate */
    bool is_immutable;
};

#define ZL_CACHE_CONTROL_NONE                                                                                          \
    ((struct zl_cache_control){.max_age_s = ZL_SECONDS_ABSENT,                                                         \
                               .s_maxage_s = ZL_SECONDS_ABSENT,                                                        \
                               .stale_while_revalidate_s = ZL_SECONDS_ABSENT,                                          \
                               .stale_if_error_s = ZL_SECONDS_ABSENT})

/* Add the directives of one field to *control. The first number of a name counts. Restrictions also count with wrong
 * separators, and with a list of fields (`private="Set-Cookie"`) they apply to the whole response. */
void zl_cache_control_add(struct zl_cache_control *control, struct zl_str value);

/* Return whether the value of a targeted field is valid: a dictionary (RFC 9651 §3.2) without parameters and inner
 * lists, whose max-age is an integer. */
bool zl_cache_control_is_dictionary(struct zl_str value);

/* Return the number that the text consists of, at most ZL_SECONDS_MAX; ZL_SECONDS_ABSENT: it is no number. */
int64_t zl_seconds_parse(struct zl_str text);

#endif
