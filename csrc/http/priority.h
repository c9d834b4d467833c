/* SPDX-License-Identifier: Apache-2.0 */
/* Reads the Priority field of a request (RFC 9218 §4). */
#ifndef ZL_HTTP_PRIORITY_H
#define ZL_HTTP_PRIORITY_H

#include "base/str.h"

#define ZL_URGENCY_DEFAULT 3u
#define ZL_URGENCIES       8u /* 0 is the most urgent */

struct zl_priority {
    uint8_t urgency;
    bool is_incremental; /* a part of the response is useful, so it may take turns with others */
};

/* Return the priority that the value names. Unknown and invalid members are ignored. */
struct zl_priority zl_priority_parse(struct zl_str value);

#endif
