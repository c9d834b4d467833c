/* SPDX-License-Identifier: Apache-2.0 */
/* An exchange with a response is in no wait queue, so the list of streams uses its `wait_node`. */
#include "proxy/exchange/event_streams.h"

bool zl_event_streams_match(const struct zl_exchange *x, const struct zl_response *r) {
    const struct zl_str events = ZL_STR("text/event-stream");
    if (x->request.method != ZL_METHOD_GET || r->body == ZL_BODY_LENGTH)
        return false;
    const struct zl_header *type = zl_headers_find_name(&r->fields, ZL_STR("content-type"));
    return type != NULL && type->value.len >= events.len &&
           zl_str_eq_nocase(zl_str_of(type->value.ptr, events.len), events);
}

void zl_event_streams_add(struct zl_thread *t, struct zl_exchange *x) {
    x->response.is_event_stream = true;
    zl_list_push_back(&t->exchanges->event_streams, &x->backend.wait_node);
    zl_count(&x->backend.counters->event_streams, 1);
    atomic_store_explicit(&x->backend.counters->event_stream_at_ns, t->loop.now_ns, memory_order_relaxed);
}

static bool is_member(const struct zl_thread *t, const struct zl_exchange *x) {
    const struct zl_snapshot *s = &t->routing->snapshot;
    uint32_t set = zl_exchange_find_set(t, x);
    for (uint32_t i = 0; set != ZL_ROUTING_NONE && i < s->sets[set].member_count; i++)
        if (s->backends[s->members[s->sets[set].member_first + i].backend].slot == x->backend.slot)
            return true;
    return false;
}

void zl_event_streams_on_snapshot(struct zl_thread *t) {
    zl_list_each (node, &t->exchanges->event_streams) {
        struct zl_exchange *x = ZL_CONTAINER_OF(node, struct zl_exchange, backend.wait_node);
        struct zl_backend_conn *bc = x->backend.conn;
        if (bc == NULL)
            continue;
        if (zl_routing_has_backend(t->routing, bc->slot, bc->key)) {
            x->backend.is_draining = !is_member(t, x);
        } else if (x->backend.is_draining) {
            x->backend.is_stopping = true;
            zl_timer_set(&t->loop.wheel, &bc->conn.timer, t->loop.now_ns);
        }
    }
}
