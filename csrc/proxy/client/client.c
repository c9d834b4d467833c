/* SPDX-License-Identifier: Apache-2.0 */
/* Closes and schedules clients. Everything that a client has counted or owns is released in zl_client_close. */
#include "proxy/client/client.h"

#include "base/assert.h"
#include "base/clock.h"
#include "proxy/client/h2_session.h"
#include "proxy/exchange/state.h"
#include "proxy/records/events.h"
#include "proxy/routing/affinity.h"
#include "proxy/thread/listener.h"

#define FLOODED_NS (20 * ZL_NS_PER_MS) /* so long, the listener accepts few clients in each turn */

static void release_client(struct zl_loop *loop, struct zl_retired *retired) {
    struct zl_thread *t = zl_thread_of(loop);
    zl_slab_free(&t->clients->slab, ZL_CONTAINER_OF(retired, struct zl_client, conn.retired));
}

void zl_client_close(struct zl_thread *t, struct zl_client *c) {
    if (c->state == ZL_CLIENT_CLOSED)
        return;
    ZL_ASSERT(c->exchange, ==, NULL);
    if (c->state == ZL_CLIENT_HANDSHAKE)
        zl_client_leave_handshakes(t, c);
    if (c->state == ZL_CLIENT_H2 || (c->state == ZL_CLIENT_HEAD && !c->has_partial))
        zl_conn_send_close_notify(&c->conn); /* between two requests: no response is cut off */
    c->state = ZL_CLIENT_CLOSED;
    while (c->logins.idle != NULL)
        zl_backend_conn_close(t, c->logins.idle);
    zl_count(&t->counters->tls_open, zl_conn_is_plain(&c->conn) ? 0 : UINT64_MAX);
    if (c->h2 != NULL)
        zl_h2_free(t, c->h2);
    zl_conn_fini(&c->conn, &t->blocks);
    zl_list_remove(&c->conn.retired.node);
    zl_list_remove(&c->ready);
    t->client_count--;
    t->clients->lingering -= c->is_surplus;
    zl_listener_unref(t, c->listener);
    zl_count(&t->counters->open_connections, UINT64_MAX); /* minus one */
    atomic_fetch_sub_explicit(&t->shared->open_connections, 1, memory_order_relaxed);
    zl_loop_retire(&t->loop, &c->conn.retired, release_client);
}

void zl_client_schedule(struct zl_thread *t, struct zl_client *c) {
    if (c->state != ZL_CLIENT_CLOSED && zl_list_is_empty(&c->ready))
        zl_list_push_back(&t->clients->ready, &c->ready);
}

void zl_client_leave_handshakes(struct zl_thread *t, struct zl_client *c) {
    struct zl_handshakes *h = &t->clients->handshakes;
    zl_list_remove(&c->ready);
    h->waiting_count -= c->handshake == ZL_HANDSHAKE_WAITING;
    h->begun_count -= c->handshake == ZL_HANDSHAKE_BEGUN;
    c->handshake = ZL_HANDSHAKE_NONE;
}

void zl_client_linger(struct zl_thread *t, struct zl_client *c) {
    c->state = ZL_CLIENT_LINGER;
    c->linger_until_ms = zl_client_now_ms(t) + (c->is_surplus ? ZL_LINGER_IDLE_MS : ZL_LINGER_MOST_MS);
    zl_client_schedule_unless_running(t, c);
}

size_t zl_client_local_host(const struct zl_client *c, char out[ZL_ADDRESS_TEXT_BYTES + 2]) {
    if (c->state == ZL_CLIENT_QUIC)
        return zl_address_host(&((const struct zl_quic_client *)c)->local, out);
    return zl_socket_local_host(c->conn.watch.fd, out);
}

/* Return the key under which floods from the client's address are remembered across connections. */
static uint64_t flood_key_of(const struct zl_client *c) { return ~zl_affinity_of_address(&c->address); }

void zl_client_report_flood(struct zl_thread *t, const struct zl_client *c) {
    struct zl_event event = {.code = ZL_EVENT_FLOOD, .reason = ZL_REASON_FLOOD};
    char text[ZL_ADDRESS_TEXT_BYTES];
    c->listener->flooded_until_ns = t->loop.now_ns + FLOODED_NS;
    zl_rate_limiter_take(&t->shared->quota.rates, flood_key_of(c), ZL_H2_FLOOD_MILLI, 1, t->loop.now_ns);
    zl_thread_emit_event_limited(t, event, zl_str_of(text, zl_address_text(&c->address, text)));
}

bool zl_client_has_flooded(struct zl_thread *t, const struct zl_client *c) {
    return zl_rate_limiter_has_debt(&t->shared->quota.rates, flood_key_of(c), t->loop.now_ns);
}
