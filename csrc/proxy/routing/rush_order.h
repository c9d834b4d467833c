/* SPDX-License-Identifier: Apache-2.0 */
/* The requests that wait for a slot in a rush (rush.h), and the order in which they stop waiting. Pure.
 *
 * A free slot goes to the newest request, because its client is most likely to stay for the answer. Senders with few
 * of the waiting requests come first. If most waiting requests are from one sender, such as a crawler, a few of the
 * others need no free slot. */
#ifndef ZL_PROXY_RUSH_ORDER_H
#define ZL_PROXY_RUSH_ORDER_H

#include "base/list.h"
#include "proxy/routing/rush.h"

/* One request's place. Embedded in a record of the caller, who sets `came_ns` and `sender`. */
struct zl_rush_place {
    struct zl_list in_all, in_preferred;
    uint64_t came_ns;
    uint8_t sender; /* a hash of the client's address */
};

struct zl_rush_order {
    struct zl_list all, preferred; /* oldest first */
    uint32_t count;
    uint32_t credit; /* for requests that overtake a crawler; each waiting request adds one */
    uint32_t by_sender[UINT8_MAX + 1];
};

void zl_rush_order_init(struct zl_rush_order *order);
void zl_rush_order_add(struct zl_rush_order *order, struct zl_rush_place *place);
void zl_rush_order_remove(struct zl_rush_order *order, struct zl_rush_place *place);

/* Remove and return a request that waits no longer, or NULL. It has taken a slot, or must be refused. */
struct zl_rush_place *zl_rush_order_take(struct zl_rush_order *order, struct zl_rush *r, uint64_t now_ns,
                                         bool *has_slot);

#endif
