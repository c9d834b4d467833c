/* SPDX-License-Identifier: Apache-2.0 */
/* Layer-4 connections wait for a backend as requests do (exchange/wait_queue.c), for example while a sleeping service
 * starts or a replica is replaced. What their clients send stays in the kernel. */
#include "proxy/layer4/tcp_wait_queue.h"

#include "base/clock.h"
#include "proxy/exchange/wait_queue.h"
#include "proxy/layer4/tcp.h"
#include "proxy/thread/thread.h"

static struct zl_tcp *tcp_of(struct zl_list *node) { return ZL_CONTAINER_OF(node, struct zl_tcp, ready); }

bool zl_tcp_is_held(const struct zl_thread *t, const struct zl_tcp *l) {
    const struct zl_snapshot_endpoint *endpoint = zl_routing_find_endpoint(t->routing, l->endpoint_slot);
    uint32_t flags = endpoint != NULL ? endpoint->flags : 0, set = zl_tcp_find_set(t, l);
    bool has_backend = set != ZL_ROUTING_NONE && t->routing->snapshot.sets[set].member_count > 0;
    return (flags & ZL_ENDPOINT_PAUSED) != 0 || ((flags & ZL_ENDPOINT_HOLD) != 0 && !has_backend);
}

enum zl_reason zl_tcp_enqueue(struct zl_thread *t, struct zl_tcp *l) {
    const struct zl_snapshot_endpoint *endpoint = zl_routing_find_endpoint(t->routing, l->endpoint_slot);
    if (!zl_tcp_is_held(t, l))
        return ZL_REASON_NO_BACKEND;
    if (!zl_wait_quota_enter(t, endpoint, l->counters, true))
        return ZL_REASON_HOLD_FULL;
    l->state = ZL_TCP_HELD;
    zl_list_push_back(&t->tcp->held, &l->ready);
    if (endpoint->hold_ms != 0)
        zl_timer_set(&t->loop.wheel, &l->client.timer, t->loop.now_ns + endpoint->hold_ms * ZL_NS_PER_MS);
    return ZL_REASON_NONE;
}

void zl_tcp_dequeue(struct zl_thread *t, struct zl_tcp *l) {
    zl_list_remove(&l->ready);
    zl_timer_clear(&l->client.timer);
    zl_wait_quota_leave(t, l->endpoint_slot, l->counters);
    l->state = ZL_TCP_CONNECTING;
}

/* Connections that are still held keep their old deadline. */
void zl_tcp_on_snapshot(struct zl_thread *t) {
    struct zl_list now;
    zl_list_take_all(&t->tcp->held, &now);
    for (struct zl_list *node; (node = zl_list_first(&now)) != NULL;) {
        struct zl_tcp *l = tcp_of(node);
        if (zl_tcp_is_held(t, l)) {
            zl_list_remove(node);
            zl_list_push_back(&t->tcp->held, node);
        } else {
            zl_tcp_dequeue(t, l);
            zl_tcp_launch(t, l);
        }
    }
}
