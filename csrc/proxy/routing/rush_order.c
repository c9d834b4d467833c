/* SPDX-License-Identifier: Apache-2.0 */
#include "proxy/routing/rush_order.h"

#define FEW_PART      4u /* a sender with at most a quarter of the waiting requests is preferred */
#define OVERTAKE_COST 4u /* so a crowd beside the crawler stays limited */
#define CREDIT_MAX    64u

void zl_rush_order_init(struct zl_rush_order *order) {
    *order = (struct zl_rush_order){0};
    zl_list_init(&order->all);
    zl_list_init(&order->preferred);
}

void zl_rush_order_add(struct zl_rush_order *order, struct zl_rush_place *place) {
    order->count++;
    order->credit += order->credit < CREDIT_MAX;
    zl_list_push_back(&order->all, &place->in_all);
    zl_list_init(&place->in_preferred);
    if (++order->by_sender[place->sender] * FEW_PART <= order->count)
        zl_list_push_back(&order->preferred, &place->in_preferred);
}

void zl_rush_order_remove(struct zl_rush_order *order, struct zl_rush_place *place) {
    order->count--;
    order->by_sender[place->sender]--;
    zl_list_remove(&place->in_all);
    zl_list_remove(&place->in_preferred);
}

static struct zl_rush_place *choose_for_slot(const struct zl_rush_order *order) {
    struct zl_list *preferred = zl_list_last(&order->preferred);
    return preferred != NULL ? ZL_CONTAINER_OF(preferred, struct zl_rush_place, in_preferred)
                             : ZL_CONTAINER_OF(order->all.prev, struct zl_rush_place, in_all);
}

static bool try_overtaking(struct zl_rush_order *order, const struct zl_rush_place *oldest) {
    if (zl_list_is_empty(&order->preferred) || choose_for_slot(order)->sender == oldest->sender ||
        order->by_sender[oldest->sender] * 4 < order->count * 3 || order->credit < OVERTAKE_COST)
        return false;
    order->credit -= OVERTAKE_COST;
    return true;
}

struct zl_rush_place *zl_rush_order_take(struct zl_rush_order *order, struct zl_rush *r, uint64_t now_ns,
                                         bool *has_slot) {
    if (order->count == 0)
        return NULL;
    struct zl_rush_place *place = ZL_CONTAINER_OF(order->all.next, struct zl_rush_place, in_all);
    *has_slot = true;
    if (zl_rush_is_patient(r, place->came_ns, now_ns))
        zl_rush_note_patient(r, now_ns);
    else if (zl_rush_has_slot(r, now_ns) || try_overtaking(order, place))
        place = choose_for_slot(order);
    else if (zl_rush_is_hopeless(r, place->came_ns, now_ns))
        *has_slot = false;
    else
        return NULL;
    if (*has_slot)
        zl_rush_take_slot(r, now_ns);
    else
        zl_rush_note_shed(r, now_ns);
    zl_rush_order_remove(order, place);
    return place;
}
