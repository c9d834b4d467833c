/* SPDX-License-Identifier: Apache-2.0 */
/* The ports and connections of one thread: the steps of a turn, the drain, and the limit of their memory. */
#include "proxy/quic/quic.h"

#include <netinet/in.h>
#include <openssl/crypto.h>
#include <stdlib.h>
#include <string.h>

#include "base/clock.h"
#include "proxy/exchange/state.h"
#include "proxy/quic/connection.h"
#include "proxy/quic/frontend_h3.h"
#include "proxy/quic/handshake.h"
#include "proxy/quic/ids.h"
#include "proxy/quic/intake.h"
#include "proxy/thread/listener.h"
#include "zl/err.h"

#define UNPROVEN_MIN 4u
#define UNPROVEN_MAX 512u
#define LATE_CLIENT_NS                                                                                                 \
    (10 * ZL_NS_PER_S) /* a draining worker accepts clients that were on their way, or got its Retry */
#define FRESH_NS     (500 * ZL_NS_PER_MS) /* a connection that is idle for less time will probably continue soon */
#define SHED_AT_ONCE 16u
#define LARGE_BYTES  (256u << 10) /* a connection with less is not worth aborting for the worker's memory */

static struct zl_quic *connection_at(struct zl_list *node) {
    return ZL_CONTAINER_OF(node, struct zl_quic, client.conn.retired.node);
}

/* --- the thread and its ports --- */

/* Unproven handshakes get an eighth of the share. */
static uint32_t count_unproven(uint64_t share_bytes, uint32_t threads) {
    uint64_t count = share_bytes / 8 / ZL_QUIC_HANDSHAKE_BYTES /
                     (threads < ZL_SOCKETS_QUIC_THREADS_MAX ? threads : ZL_SOCKETS_QUIC_THREADS_MAX);
    return count < UNPROVEN_MIN ? UNPROVEN_MIN : count > UNPROVEN_MAX ? UNPROVEN_MAX : (uint32_t)count;
}

static bool start_thread(struct zl_thread *t) {
    const struct zl_counters_header *counters = t->shared->counters;
    struct zl_memory_limit *limit = &t->shared->memory_limit;
    struct zl_quic_thread *all = t->quic = calloc(1, sizeof *all);
    if (all == NULL)
        return false;
    zl_list_init(&all->all);
    zl_list_init(&all->dirty);
    zl_list_init(&all->handshakes);
    zl_list_init(&all->waiting);
    zl_slab_init(&all->stream_slab, sizeof(struct zl_h3_stream));
    all->stream_slab.memory = &limit->memory;
    all->share_bytes = limit->max_bytes != 0 ? limit->max_bytes / 4 : ZL_QUIC_DEFAULT_SHARE_BYTES;
    all->unproven_max = count_unproven(all->share_bytes, t->shared->threads);
    all->accept_until_ns = ZL_TIMER_NEVER;
    static_assert(sizeof all->key == sizeof counters->quic_key, "the supervisor makes the key");
    memcpy(all->key, counters->quic_key, sizeof all->key);
    t->tls.quic = &zl_quic_tls;
    if (zl_quic_ids_init(&all->ids, &limit->memory) && zl_quic_crypto_init(&all->crypto, &t->tls.crypto) &&
        zl_datagrams_init(&all->in) == ZL_OK && zl_datagrams_init(&all->out) == ZL_OK)
        return true;
    zl_quic_fini(t);
    return false;
}

void zl_quic_fini(struct zl_thread *t) {
    struct zl_quic_thread *all = t->quic;
    if (all == NULL)
        return;
    zl_datagrams_fini(&all->in);
    zl_datagrams_fini(&all->out);
    zl_quic_crypto_fini(&all->crypto);
    zl_quic_ids_fini(&all->ids);
    zl_deadlines_fini(&all->deadlines);
    zl_slab_fini(&all->stream_slab);
    OPENSSL_cleanse(all->key, sizeof all->key);
    free(all);
    t->quic = NULL;
}

/* Packets must not be fragmented (RFC 9000 §14). ngtcp2 finds the path's MTU by probes, so ICMP messages, which anyone
 * can forge, are ignored. */
static void forbid_fragments(int fd, uint8_t family) {
    int mode = family == 4 ? IP_PMTUDISC_PROBE : IPV6_PMTUDISC_PROBE;
    setsockopt(fd, family == 4 ? IPPROTO_IP : IPPROTO_IPV6, family == 4 ? IP_MTU_DISCOVER : IPV6_MTU_DISCOVER, &mode,
               sizeof mode);
}

int zl_quic_open_port(struct zl_thread *t, struct zl_listener *listener, int fd) {
    if (listener->quic != NULL)
        return ZL_OK;
    if ((t->quic == NULL && !start_thread(t)) || (listener->quic = malloc(sizeof *listener->quic)) == NULL)
        return ZL_ENOMEM;
    *listener->quic = (struct zl_quic_port){
        .listener = listener,
        .address = zl_snapshot_listener_address(&t->routing->snapshot.listeners[listener->index]),
        .fd = fd,
        .socket_index = (uint8_t)(listener->id % ZL_SOCKETS_PER_GROUP_MAX),
    };
    zl_datagrams_enable_gro(fd);
    forbid_fragments(fd, listener->quic->address.family);
    return ZL_OK;
}

void zl_quic_close_port(struct zl_thread *t, struct zl_listener *listener) {
    if (listener->quic == NULL)
        return;
    zl_quic_drop_waiting(t, listener->quic);
    zl_list_each (node, &t->quic->all)
        if (connection_at(node)->port == listener->quic)
            zl_quic_close(connection_at(node), NGHTTP3_H3_NO_ERROR);
    free(listener->quic);
    listener->quic = NULL;
}

void zl_quic_close_all(struct zl_thread *t) {
    if (t->quic != NULL)
        zl_list_each (node, &t->quic->all)
            zl_quic_close(connection_at(node), NGHTTP3_H3_NO_ERROR);
}

void zl_quic_drain(struct zl_thread *t) {
    if (t->quic == NULL)
        return;
    t->quic->accept_until_ns = t->drain_idle_ms > 0 ? t->loop.now_ns + LATE_CLIENT_NS : 0;
    zl_list_each (node, &t->quic->all)
        zl_quic_begin_drain(connection_at(node));
}

/* --- memory --- */

static struct zl_quic *find_largest(struct zl_thread *t) {
    struct zl_quic *largest = NULL;
    zl_list_each (node, &t->quic->all)
        if (largest == NULL || connection_at(node)->bytes > largest->bytes)
            largest = connection_at(node);
    return largest;
}

static void cut_connection(struct zl_quic *q) {
    zl_list_each (node, &q->streams) {
        struct zl_exchange *x = ZL_CONTAINER_OF(node, struct zl_h3_stream, node)->exchange;
        if (x != NULL)
            zl_exchange_set_reason(x, ZL_REASON_MEMORY);
    }
    zl_count(&q->thread->counters->memory_cut, 1);
    zl_quic_close(q, NGHTTP3_H3_EXCESSIVE_LOAD);
}

/* Above the share, some thread has more than an equal part of it. Only such threads close connections. */
static void keep_share(struct zl_thread *t) {
    struct zl_quic_thread *all = t->quic;
    struct zl_quic *q;
    while (zl_quic_uses_quarters(t, 4) && all->bytes > all->share_bytes / t->shared->threads &&
           (q = find_largest(t)) != NULL)
        cut_connection(q);
    if (all->bytes == all->published_bytes)
        return;
    atomic_fetch_add_explicit(&t->shared->quic_bytes, all->bytes - all->published_bytes, memory_order_relaxed);
    atomic_store_explicit(&t->counters->h3_memory_bytes, all->bytes, memory_order_relaxed);
    all->published_bytes = all->bytes;
}

void zl_quic_shed(struct zl_thread *t) {
    uint32_t closed = 0;
    zl_list_each (node, &t->quic->all) {
        struct zl_quic *q = connection_at(node);
        if (closed < SHED_AT_ONCE && q->stream_count == 0 && t->loop.now_ns - q->idle_since_ns >= FRESH_NS) {
            zl_quic_close(q, NGHTTP3_H3_NO_ERROR);
            closed++;
        }
    }
    zl_count(&t->counters->memory_idle_closed, closed);
    struct zl_quic *largest = t->pressure >= ZL_PRESSURE_CUT ? find_largest(t) : NULL;
    if (largest != NULL && largest->bytes >= LARGE_BYTES)
        cut_connection(largest);
}

/* --- the steps of a turn --- */

void zl_quic_on_readable(struct zl_thread *t, struct zl_listener *listener) {
    struct zl_quic_port *port = listener->quic;
    int count = zl_datagrams_recv(&t->quic->in, port->fd);
    uint64_t now_ns = zl_clock_now_ns();
    for (int i = 0; i < count; i++) {
        const struct zl_datagram *d = &t->quic->in.items[i];
        struct zl_address local = d->local.family != 0 ? d->local : port->address;
        struct zl_quic_route route;
        local.port = port->address.port;
        local.is_udp = false;
        zl_quic_route_init(&route, &local, &d->peer);
        uint32_t step = d->segment != 0 ? d->segment : d->count;
        for (uint32_t at = 0; at < d->count; at += step)
            zl_quic_take_datagram(t, port, &route,
                                  zl_str_of(d->bytes + at, d->count - at < step ? d->count - at : step), now_ns);
    }
}

void zl_quic_run_ready(struct zl_thread *t) {
    struct zl_quic_thread *all = t->quic;
    while (zl_deadlines_first_ns(&all->deadlines) <= t->loop.now_ns) {
        struct zl_quic *q = ZL_CONTAINER_OF(all->deadlines.heap[0], struct zl_quic, deadline);
        zl_deadlines_set(&all->deadlines, &q->deadline, ZL_TIMER_NEVER); /* the flush sets the next one */
        q->is_expired = true;
        zl_quic_schedule(q);
    }
    zl_list_each (node, &all->dirty) {
        struct zl_quic *q = ZL_CONTAINER_OF(node, struct zl_quic, dirty);
        zl_frontend_h3_run_streams(q);
        if (q->stream_deadline_ns <= t->loop.now_ns)
            zl_frontend_h3_check_deadlines(q);
    }
}

void zl_quic_run_handshakes(struct zl_thread *t) {
    if (t->quic->waiting_count == 0)
        return;
    uint64_t until_ns = zl_handshakes_share_end_ns(t);
    do
        zl_quic_take_waiting(t);
    while (t->quic->waiting_count > 0 && zl_clock_now_ns() < until_ns);
}

void zl_quic_flush_all(struct zl_thread *t) {
    struct zl_list now;
    zl_list_take_all(&t->quic->dirty, &now);
    for (struct zl_list *node; (node = zl_list_first(&now)) != NULL;)
        zl_quic_flush(ZL_CONTAINER_OF(node, struct zl_quic, dirty)); /* takes the connection out of `now` */
    keep_share(t);
}

uint64_t zl_quic_due_ns(const struct zl_thread *t) {
    const struct zl_quic_thread *all = t->quic;
    uint64_t first_ns = zl_deadlines_first_ns(&all->deadlines);
    bool has_work = !zl_list_is_empty(&all->dirty) || all->waiting_count > 0 || all->bytes != all->published_bytes;
    return has_work || (first_ns != ZL_TIMER_NEVER && first_ns <= zl_clock_now_ns()) ? 0 : first_ns;
}
