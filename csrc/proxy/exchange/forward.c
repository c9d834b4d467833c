/* SPDX-License-Identifier: Apache-2.0 */
/* Chooses the backend of a request, and sends the request there: to the best backend with capacity, on a pooled or a
 * new connection (backend_conn.c). Without capacity the request waits (wait_queue.c) or gets a reply.
 *
 * A backend's limits apply to all threads together. The number of requests is exact, because each request counts itself
 * before the comparison. The number of connections is compared before one is made, so each thread that does that at the
 * same moment may exceed the limit by one. */
#include "proxy/exchange/forward.h"

#include <string.h>

#include "base/clock.h"
#include "http/proxy_protocol.h"
#include "proxy/conn/origin.h"
#include "proxy/exchange/failure.h"
#include "proxy/exchange/release_queue.h"
#include "proxy/exchange/reuse.h"
#include "proxy/exchange/thread_exchanges.h"
#include "proxy/exchange/timeouts.h"
#include "proxy/records/attributes.h"
#include "proxy/records/events.h"
#include "proxy/routing/ejection.h"
#include "proxy/routing/versions.h"
#include "zl/err.h"

#define TRIES_MAX 3 /* backends that are checked for capacity; more would rarely help */

/* --- prepare and send the request --- */

static void reverse_bytes(uint8_t *bytes, size_t count) {
    for (size_t i = 0; i < count / 2; i++) {
        uint8_t first = bytes[i];
        bytes[i] = bytes[count - 1 - i];
        bytes[count - 1 - i] = first;
    }
}

/* The buffer may hold the head's start in two versions, with the route's prefix in its path and without
 * (client/request.c): first the unused one, then the one that is sent, then the rest of the head. Swap the two. */
static void swap_head_starts(struct zl_exchange *x) {
    uint32_t other_bytes = x->request.buffer.at, own_bytes = x->request.start_bytes;
    reverse_bytes(x->request.buffer.base, other_bytes);
    reverse_bytes(x->request.buffer.base + other_bytes, own_bytes);
    reverse_bytes(x->request.buffer.base, other_bytes + own_bytes);
    x->request.buffer.at = own_bytes;
    x->request.buffer.len +=
        other_bytes - own_bytes; /* the difference may be negative: unsigned arithmetic wraps around twice */
    x->request.start_bytes = other_bytes;
    x->request.is_prefix_stripped = !x->request.is_prefix_stripped;
}

/* Must the route's prefix be removed from the path for this backend? A backend of an earlier revision may expect the
 * opposite of what the current route says. */
static bool must_strip_prefix(const struct zl_thread *t, const struct zl_exchange *x,
                              const struct zl_snapshot_protocol *protocol) {
    const struct zl_snapshot_route *route = zl_routing_find_route(t->routing, x->route.endpoint_slot);
    bool route_strips = route != NULL && (route->flags & ZL_ROUTE_STRIP_PREFIX) != 0;
    return route_strips != ((protocol->flags & ZL_PROTOCOL_OTHER_STRIP) != 0);
}

/* Prepare the request for a backend with this protocol. Returns false if the request cannot be expressed in it. */
static bool adapt_to_protocol(struct zl_thread *t, struct zl_exchange *x, const struct zl_snapshot_protocol *protocol) {
    struct zl_body *b = &x->request.body;
    if (x->request.start_bytes != 0 && x->request.is_prefix_stripped != must_strip_prefix(t, x, protocol))
        swap_head_starts(x);
    x->backend.proxy_version = protocol->proxy_out;
    x->backend.is_h2c = protocol->upstream == ZL_UPSTREAM_H2C;
    if (b->kind == ZL_BODY_CHUNKED && x->request.is_unchunked)
        b->adds_chunks = !x->backend.is_h2c;
    else if (b->kind == ZL_BODY_CHUNKED)
        b->removes_chunks = x->backend.is_h2c; /* HTTP/2 has no chunks, so the client's must be removed */
    else if (x->client.stream != NULL && b->kind == ZL_BODY_UNTIL_CLOSE)
        b->adds_chunks = !x->backend.is_h2c;
    /* HTTP/2 backends get no upgrades, and without one their response would mean something else. */
    return !x->backend.is_h2c || !x->request.needs_upgrade;
}

/* Send the PROXY header if the backend expects one. Such a connection serves this request only. */
static int send_proxy_header(struct zl_thread *t, struct zl_exchange *x) {
    uint8_t header[ZL_PROXY_PROTOCOL_OUT];
    if (x->backend.proxy_version == 0 || x->backend.conn->is_stream)
        return ZL_OK;
    if (x->is_background) /* the endpoint has changed meanwhile, and there is no client to describe */
        return ZL_EPROTO;
    struct zl_origin origin = {.client = *x->client.address};
    if (x->frontend->local_address != NULL)
        origin.local = *x->frontend->local_address(x);
    size_t bytes = zl_origin_write_header(&origin, x->client.conn->watch.fd, x->backend.proxy_version, header);
    return zl_conn_send(&x->backend.conn->conn, &t->blocks, header, bytes, NULL);
}

/* Send the request on its connection. Returns 0 or a zl_err; *taken is above 0 if a byte may have been sent. */
static int submit_request(struct zl_thread *t, struct zl_exchange *x, size_t *taken) {
    struct zl_backend_conn *bc = x->backend.conn;
    int error = send_proxy_header(t, x);
    *taken = 0;
    if (error != ZL_OK)
        return error;
    bool may_wait = x->backend.proxy_version == 0 && x->request.is_idempotent && x->request.is_fully_buffered &&
                    x->backend.retries_left > 0;
    if (!bc->is_stream && !may_wait)
        return zl_conn_send(&bc->conn, &t->blocks, zl_pending_first(&x->request.buffer), x->request.buffer.len, taken);
    if (bc->is_stream)
        error = zl_backend_h2_send_request(t, x);
    else /* a request that can be retried may be sent at the end of the turn */
        error = zl_conn_send_batched(&bc->conn, &t->send_batch, &t->blocks, zl_pending_first(&x->request.buffer),
                                     x->request.buffer.len);
    *taken = error == ZL_OK;
    return error;
}

struct zl_verdict zl_forward_send(struct zl_thread *t, struct zl_exchange *x) {
    struct zl_backend_conn *bc = x->backend.conn;
    size_t taken;
    x->backend.sent_ns = t->loop.now_ns;
    x->record.sent_us = zl_exchange_elapsed_us(t, x);
    int error = submit_request(t, x, &taken);
    if (taken > 0)
        zl_exchange_advance(x, ZL_STEP_REQUEST_SENT);
    if (error == ZL_EPROTO)
        return zl_verdict(ZL_NEXT_REPLY, ZL_REPLY_BAD_REQUEST); /* the request cannot be expressed in HTTP/2 */
    if (error == ZL_ENOMEM)
        return zl_verdict(ZL_NEXT_SHED, ZL_REASON_MEMORY);
    if (error != ZL_OK)
        return zl_verdict(ZL_NEXT_HANDLE_FAILURE, ZL_FAILURE_CLOSED);
    /* Keep the buffer while a retry is possible. A backend can refuse a stream unprocessed, so on HTTP/2 every method
     * may be retried. */
    if ((!x->request.is_idempotent && !bc->is_stream) || !x->request.is_fully_buffered ||
        (x->backend.retries_left == 0 && !x->request.may_ask_other))
        zl_exchange_drop_request(t, x);
    if (x->request.body.is_done && x->client.stream == NULL && !zl_conn_has_unsent(&bc->conn))
        zl_timeout_await_response(t, x);
    else
        zl_timeout_renew(t, x);
    if (!x->request.body.is_done)
        x->frontend->schedule(t, x); /* unread bytes of the body may wait already, without a new event */
    return zl_verdict(ZL_NEXT_CONTINUE, 0);
}

/* --- choose the connection --- */

/* Write the chosen backend to the record, the counters and the log line. */
static void record_backend(struct zl_thread *t, struct zl_exchange *x, const struct zl_snapshot_backend *backend) {
    struct zl_record *record = &x->record;
    x->backend.counters = zl_thread_backend_counters(t, backend->slot, backend->key);
    zl_count(&x->backend.counters->requests, 1);
    zl_count(&x->backend.counters->monitored, x->request.is_monitor);
    zl_count(&x->backend.counters->pages, x->request.is_page);
    record->backend_key = backend->key;
    record->chosen_us = zl_exchange_elapsed_us(t, x);
    record->connected_us = record->sent_us = ZL_RECORD_NEVER;
    record->flags &= (uint8_t)~ZL_RECORD_POOLED;
    if (record->attempts < UINT8_MAX)
        record->attempts++;
    if (x->attributes == NULL)
        return;
    memcpy(x->attributes->backend_ip, backend->address, sizeof x->attributes->backend_ip);
    x->attributes->backend_port = backend->port;
    x->attributes->backend_family = backend->family;
}

/* Record that the request uses an existing connection. */
static void record_reuse(struct zl_thread *t, struct zl_exchange *x) {
    x->record.connected_us = x->record.chosen_us;
    x->record.flags |= ZL_RECORD_POOLED;
    zl_count(&x->backend.counters->reuses, 1);
    zl_count(&t->counters->upstream_reuses, 1);
}

enum attempt {
    ATTEMPT_MADE,  /* *verdict has the result */
    NO_REQUEST,    /* the backend has its maximum of requests */
    NO_CONNECTION, /* the backend has its maximum of connections, and this thread has no idle one */
    NO_PENDING,    /* the backend has its maximum of requests that wait for a connection */
};

static enum attempt check_connection_limits(const struct zl_snapshot_set *set, struct zl_counters_backend *backend) {
    if (set->max_pending != 0 && atomic_load_explicit(&backend->pending, memory_order_relaxed) >= set->max_pending)
        return NO_PENDING;
    if (set->max_connections != 0 &&
        atomic_load_explicit(&backend->connections, memory_order_relaxed) >= set->max_connections)
        return NO_CONNECTION;
    return ATTEMPT_MADE;
}

static void count_at_backend(struct zl_thread *t, struct zl_exchange *x, uint64_t *before) {
    *before = zl_thread_count_backend_request(t, x->backend.slot);
    x->backend.is_counted = true;
}

/* Send the request to this backend, on a pooled or a new connection, if its limits allow that. */
static enum attempt try_backend(struct zl_thread *t, struct zl_exchange *x, const struct zl_snapshot_set *set,
                                const struct zl_snapshot_backend *backend, bool use_pool, struct zl_verdict *verdict) {
    struct zl_counters_backend *state = zl_counters_backend_at(t->shared->counters, backend->slot);
    uint64_t before;
    x->backend.slot = backend->slot;
    count_at_backend(t, x, &before);
    const struct zl_snapshot_protocol protocol =
        zl_snapshot_protocol_of(&t->routing->snapshot, zl_exchange_find_endpoint(t, x), backend);
    if (!adapt_to_protocol(t, x, &protocol)) {
        *verdict = zl_verdict(ZL_NEXT_REPLY, ZL_REPLY_NOT_IMPLEMENTED);
        return ATTEMPT_MADE;
    }
    enum attempt attempt = set->max_requests != 0 && before >= set->max_requests ? NO_REQUEST : ATTEMPT_MADE;
    struct zl_backend_conn *bc =
        attempt == ATTEMPT_MADE && use_pool ? zl_reuse_take_conn(t, x, backend->key, &protocol) : NULL;
    if (attempt == ATTEMPT_MADE && bc == NULL &&
        !(x->backend.is_h2c && !x->request.is_login && zl_backend_h2_has_room(t, backend)))
        attempt = check_connection_limits(set, state);
    if (attempt != ATTEMPT_MADE) {
        zl_exchange_leave_backend(t, x);
        atomic_fetch_add_explicit(&state->circuit_open, 1, memory_order_relaxed);
        zl_count(&zl_thread_backend_counters(t, backend->slot, backend->key)->circuit_open, 1);
        return attempt;
    }
    if (t->balance.balance_tables[set - t->routing->snapshot.sets].near_count > 0) {
        zl_near_note_sent(&t->shared->quota.near_loads[backend->slot], t->loop.now_ns);
        x->backend.is_awaited = true;
    }
    zl_ejection_claim_probe(state, t->loop.now_ns);
    record_backend(t, x, backend);
    atomic_fetch_add_explicit(&state->requests, 1, memory_order_relaxed);
    zl_thread_wake_backend(t, x->record.endpoint_key, backend, before);
    if (bc != NULL) {
        bc->was_pooled = true;
        bc->exchange = x;
        x->backend.conn = bc;
    } else {
        *verdict = zl_backend_conn_connect(t, x, backend, &protocol);
        if (verdict->next != ZL_NEXT_CONTINUE)
            return ATTEMPT_MADE;
    }
    record_reuse(t, x);
    *verdict = zl_forward_send(t, x);
    return ATTEMPT_MADE;
}

/* Return the index of a backend in this set at which the client is logged in on a connection, or was just asked to log
 * in; ZL_ROUTING_NONE: there is none. */
static uint32_t find_login_backend(const struct zl_thread *t, const struct zl_exchange *x,
                                   const struct zl_snapshot_set *set) {
    const struct zl_snapshot *s = &t->routing->snapshot;
    for (const struct zl_backend_conn *bc = x->client.logins->idle; bc != NULL; bc = bc->next)
        for (uint32_t i = 0; i < set->member_count; i++) {
            uint32_t index = s->members[set->member_first + i].backend;
            if (s->backends[index].slot == bc->slot && s->backends[index].key == bc->key)
                return index;
        }
    return ZL_ROUTING_NONE;
}

/* Return the backend that a released request tries first: `required` if there is one, else that with its place. */
static uint32_t choose_for_released(struct zl_thread *t, struct zl_exchange *x, const struct zl_snapshot_set *set,
                                    uint32_t required) {
    uint32_t own = zl_release_queue_find_backend(t, x, set);
    if (own != ZL_ROUTING_NONE && (required == ZL_ROUTING_NONE || required == own))
        return own;
    zl_exchange_free_place(t, x);
    return required;
}

/* Send the request to the best backend that has capacity. If only connections are short, and not too many requests wait
 * for one, let the request wait. */
static struct zl_verdict try_backends(struct zl_thread *t, struct zl_exchange *x, uint32_t set_index, bool use_pool) {
    const struct zl_snapshot_set *set = &t->routing->snapshot.sets[set_index];
    uint32_t avoided[ZL_SNAPSHOT_MAX_RETRIES + TRIES_MAX];
    memcpy(avoided, x->backend.tried, x->backend.tried_count * sizeof avoided[0]);
    struct zl_balance_request ask = {
        .set = set_index, .hash = x->route.hash, .tried = avoided, .tried_count = x->backend.tried_count};
    ask.prefers_near = true;
    ask.sticky_key = x->is_sticky ? x->route.hash : 0;
    t->balance.now_ns = t->loop.now_ns;
    enum attempt attempt = NO_REQUEST;
    struct zl_verdict verdict;
    uint32_t first = use_pool && x->client.logins->idle != NULL ? find_login_backend(t, x, set) : ZL_ROUTING_NONE;
    if (x->backend.lacks_file)
        first = zl_versions_find_other(&t->routing->snapshot, set, x->backend.slot,
                                       (uint32_t)zl_balance_random(&t->balance.random));
    x->backend.lacks_file = false;
    if (x->backend.has_place)
        first = choose_for_released(t, x, set, first);
    for (int i = 0; i < TRIES_MAX; i++) {
        uint32_t index = i == 0 && first != ZL_ROUTING_NONE ? first : zl_balance_pick(&t->balance, &ask);
        if (index == ZL_BALANCE_FULL)
            break;
        attempt = try_backend(t, x, set, &t->routing->snapshot.backends[index], use_pool, &verdict);
        if (attempt == ATTEMPT_MADE)
            return verdict;
        avoided[ask.tried_count++] = x->backend.slot;
    }
    if (attempt != NO_CONNECTION)
        return zl_verdict(ZL_NEXT_REPLY, ZL_REPLY_CIRCUIT);
    uint64_t before;
    count_at_backend(t, x, &before); /* included in the backend's open requests, so that other threads see the demand */
    zl_wait_queue_add_for_connection(t, x);
    return zl_verdict(ZL_NEXT_WAIT, 0);
}

/* --- choose between sending, waiting and replying --- */

static bool is_set_empty(const struct zl_thread *t, uint32_t set) {
    return set == ZL_ROUTING_NONE || t->routing->snapshot.sets[set].member_count == 0;
}

bool zl_exchange_is_held(const struct zl_thread *t, const struct zl_exchange *x) {
    const struct zl_snapshot_endpoint *endpoint = zl_exchange_find_endpoint(t, x);
    uint32_t flags = endpoint != NULL ? endpoint->flags : 0;
    return (flags & ZL_ENDPOINT_PAUSED) != 0 ||
           ((flags & ZL_ENDPOINT_HOLD) != 0 && is_set_empty(t, zl_exchange_find_set(t, x)));
}

/* Are all backends asleep, or were they stopped while the service slept? */
static bool is_service_asleep(const struct zl_thread *t, const struct zl_exchange *x, uint32_t index) {
    const struct zl_snapshot_endpoint *endpoint = zl_exchange_find_endpoint(t, x);
    if (endpoint == NULL || (endpoint->flags & ZL_ENDPOINT_PAUSED) != 0)
        return false;
    if (is_set_empty(t, index))
        return (endpoint->flags & ZL_ENDPOINT_HOLD) != 0;
    const struct zl_snapshot *s = &t->routing->snapshot;
    for (uint32_t i = 0; i < s->sets[index].member_count; i++)
        if ((s->backends[s->members[s->sets[index].member_first + i].backend].flags & ZL_BACKEND_ASLEEP) == 0)
            return false;
    return true;
}

struct zl_verdict zl_forward_request(struct zl_thread *t, struct zl_exchange *x, bool use_pool) {
    uint32_t set = zl_exchange_find_set(t, x);
    if (x->request.is_monitor && is_service_asleep(t, x, set))
        return zl_verdict(ZL_NEXT_REPLY, ZL_REPLY_ASLEEP);
    if (zl_exchange_is_held(t, x))
        return zl_wait_queue_add_for_backend(t, x, zl_exchange_find_endpoint(t, x));
    if (is_set_empty(t, set))
        return zl_verdict(ZL_NEXT_REPLY, ZL_REPLY_NO_BACKEND);
    if (zl_release_queue_has_held(t, x) && zl_release_queue_must_wait(t, x))
        return zl_wait_queue_add_for_backend(t, x, zl_exchange_find_endpoint(t, x));
    if (zl_rush_queue_is_watching(t, x) && !zl_rush_queue_admit(t, x)) {
        zl_wait_queue_add_for_slot(t, x);
        return zl_verdict(ZL_NEXT_WAIT, 0);
    }
    return try_backends(t, x, set, use_pool);
}
