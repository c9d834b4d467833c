/* SPDX-License-Identifier: Apache-2.0 */
/* Each thread closes its own clients, so "largest" means the largest of this thread. The kernel distributes clients
 * evenly over the threads. */
#include "proxy/worker/load_shedding.h"

#include "base/clock.h"
#include "proxy/cache/table.h"
#include "proxy/client/client.h"
#include "proxy/client/h2_stream.h"
#include "proxy/exchange/exchange.h"
#include "proxy/exchange/read_ahead.h"
#include "proxy/exchange/thread_exchanges.h"
#include "proxy/layer4/tcp.h"
#include "proxy/quic/quic.h"
#include "proxy/records/events.h"

#define LOOK_NS       (10 * ZL_NS_PER_MS)
#define TRIM_NS       ZL_NS_PER_S
#define REFUSE_MAX_NS (500 * ZL_NS_PER_MS)
#define FRESH_NS      (500 * ZL_NS_PER_MS) /* a client that has waited for less time will probably continue soon */
#define IDLE_AT_ONCE  64                   /* idle clients that a thread closes per check */
#define CUT_AT_ONCE   16 /* exchanges and connections aborted per check; each holds up to 320 KiB, more with HTTP/2 */
#define MAX_AT_ONCE   64

/* What can be closed: an exchange, an HTTP client, or a TCP connection of layer 4. Exactly one pointer is set. */
struct candidate {
    struct zl_exchange *exchange;
    struct zl_client *client;
    struct zl_tcp *tcp;
    uint64_t weight;
};

/* The candidates with the largest weights, unsorted. */
struct largest {
    struct candidate candidates[MAX_AT_ONCE];
    uint32_t count, most;
};

static void add_candidate(struct largest *largest, struct candidate c) {
    uint32_t place = largest->count;
    if (c.weight == 0)
        return;
    if (largest->count == largest->most) {
        place = 0;
        for (uint32_t i = 1; i < largest->count; i++)
            if (largest->candidates[i].weight < largest->candidates[place].weight)
                place = i;
        if (largest->candidates[place].weight >= c.weight)
            return;
    } else {
        largest->count++;
    }
    largest->candidates[place] = c;
}

/* Return how long the client has been waiting. Its timer was set when the wait started. */
static uint64_t waited_ns(const struct zl_thread *t, const struct zl_client *c) {
    uint64_t until = c->conn.timer.deadline_ns;
    uint64_t wait = c->is_fresh && c->h2 == NULL ? ZL_CLIENT_HEAD_NS : c->idle_ms * ZL_NS_PER_MS;
    return until > t->loop.now_ns && until - t->loop.now_ns < wait ? wait - (until - t->loop.now_ns) : wait;
}

static void close_idle(struct zl_thread *t) {
    struct largest largest = {.most = IDLE_AT_ONCE};
    zl_list_each (node, &t->clients->all) {
        struct zl_client *c = ZL_CONTAINER_OF(node, struct zl_client, conn.retired.node);
        bool is_idle = c->state == ZL_CLIENT_HEAD ? !c->has_partial : c->h2 != NULL && c->h2->stream_count == 0;
        if (is_idle && waited_ns(t, c) >= FRESH_NS)
            add_candidate(&largest, (struct candidate){.client = c, .weight = waited_ns(t, c)});
    }
    for (uint32_t i = 0; i < largest.count; i++)
        zl_client_close(t, largest.candidates[i].client);
    zl_count(&t->counters->memory_idle_closed, largest.count);
}

static uint64_t pending_bytes(const struct zl_pending *pending) { return pending->len > 0 ? pending->capacity : 0; }

static uint64_t conn_bytes(const struct zl_conn *conn) {
    return pending_bytes(&conn->in) + pending_bytes(&conn->out) +
           (conn->tls != NULL ? pending_bytes(&conn->tls->held) : 0);
}

/* Return the memory that an exchange holds besides its client's connection: usually a request body that the backend
 * does not read. An exchange that waits for a response counts itself, too. */
static uint64_t exchange_bytes(const struct zl_thread *t, const struct zl_exchange *x) {
    bool is_waiting = !zl_phase_is_answered(x->phase) && t->loop.now_ns - x->start_ns >= FRESH_NS;
    return (is_waiting ? sizeof *x + pending_bytes(&x->request.buffer) : 0) +
           (x->backend.conn != NULL ? conn_bytes(&x->backend.conn->conn) : 0) +
           (x->backend.conn != NULL ? zl_backend_h2_queued_bytes(x->backend.conn) : 0) +
           (x->client.stream != NULL ? x->client.stream->in.len : 0) + zl_spool_memory_bytes(x->upload) +
           (x->ahead != NULL ? zl_spool_memory_bytes(x->ahead->spool) : 0);
}

static void consider_client(const struct zl_thread *t, struct largest *largest, struct zl_client *c) {
    uint64_t bytes = conn_bytes(&c->conn);
    if (c->exchange != NULL) {
        add_candidate(largest,
                      (struct candidate){.exchange = c->exchange, .weight = bytes + exchange_bytes(t, c->exchange)});
        return;
    }
    if (c->h2 != NULL) {
        bytes += c->h2->out_bytes + c->h2->wire.stage.len;
        zl_list_each (node, &c->h2->streams) {
            struct zl_exchange *x = ZL_CONTAINER_OF(node, struct zl_h2_stream, node)->exchange;
            if (x != NULL)
                add_candidate(largest, (struct candidate){.exchange = x, .weight = exchange_bytes(t, x)});
        }
    }
    add_candidate(largest, (struct candidate){.client = c, .weight = bytes});
}

static void abort_exchange(struct zl_thread *t, struct zl_exchange *x) {
    if (x->is_over) /* the exchange was closed together with its client */
        return;
    zl_exchange_set_reason(x, ZL_REASON_MEMORY);
    if (zl_phase_is_answered(x->phase)) {
        zl_exchange_abort(t, x);
        return;
    }
    if (x->client.stream != NULL)
        zl_h2_stream_drop_buffers(x->client.stream);
    zl_exchange_reply(t, x, ZL_REPLY_OVER_CAPACITY);
}

/* Abort the exchanges and connections that hold the most memory because a client or backend does not read. */
static void abort_stuck(struct zl_thread *t) {
    struct largest largest = {.most = CUT_AT_ONCE};
    zl_list_each (node, &t->clients->all)
        consider_client(t, &largest, ZL_CONTAINER_OF(node, struct zl_client, conn.retired.node));
    zl_list_each (node, &t->tcp->all) {
        struct zl_tcp *l = ZL_CONTAINER_OF(node, struct zl_tcp, node);
        add_candidate(&largest,
                      (struct candidate){.tcp = l, .weight = conn_bytes(&l->client) + conn_bytes(&l->backend)});
    }
    for (uint32_t i = 0; i < largest.count; i++) {
        struct candidate c = largest.candidates[i];
        if (c.exchange != NULL)
            abort_exchange(t, c.exchange);
        else if (c.client != NULL)
            zl_client_close(t, c.client);
        else
            zl_tcp_time_out(t, c.tcp);
    }
    zl_count(&t->counters->memory_cut, largest.count);
}

static void release_memory(struct zl_thread *t) {
    uint64_t before = t->blocks.bytes;
    if (t->cache != NULL)
        zl_cache_shrink(t->cache);
    zl_blocks_trim(&t->blocks);
    zl_thread_exchanges_close_idle(t);
    zl_count(&t->counters->memory_trims, t->blocks.bytes < before);
    zl_memory_limit_trim_heaps(&t->shared->memory_limit, t->loop.now_ns);
    if (t->loop.now_ns - t->trimmed_ns >= TRIM_NS) {
        t->trimmed_ns = t->loop.now_ns;
        zl_heap_trim_end();
    }
}

static void report_pressure(struct zl_thread *t, enum zl_pressure before, uint64_t used) {
    if (before >= ZL_PRESSURE_REFUSE || t->pressure < ZL_PRESSURE_REFUSE)
        return;
    struct zl_event event = {.code = ZL_EVENT_MEMORY_SHED, .a = used, .b = t->shared->memory_limit.max_bytes};
    zl_thread_emit_event_limited(t, event, (struct zl_str){0});
}

void zl_load_shedding_run(struct zl_thread *t) {
    struct zl_memory_limit *limit = &t->shared->memory_limit;
    if (limit->max_bytes == 0 || t->loop.now_ns - t->shed_ns < LOOK_NS)
        return;
    t->shed_ns = t->loop.now_ns;
    uint64_t used = zl_memory_limit_read_usage(limit, t->loop.now_ns);
    enum zl_pressure before = t->pressure;
    t->pressure = zl_pressure_of(used, limit->max_bytes, before);
    if (t->pressure < ZL_PRESSURE_REFUSE)
        t->refusing_since_ns = 0;
    else if (t->refusing_since_ns == 0)
        t->refusing_since_ns = t->loop.now_ns;
    else if (t->loop.now_ns - t->refusing_since_ns >= REFUSE_MAX_NS)
        t->pressure = ZL_PRESSURE_CUT; /* connections that hang must not keep new clients out for ever */
    atomic_store_explicit(&t->counters->memory_bytes, t->blocks.bytes, memory_order_relaxed);
    report_pressure(t, before, used);
    if (t->pressure >= ZL_PRESSURE_SHRINK)
        release_memory(t);
    if (t->pressure >= ZL_PRESSURE_IDLE)
        close_idle(t);
    if (t->pressure >= ZL_PRESSURE_CUT)
        abort_stuck(t);
    if (t->pressure >= ZL_PRESSURE_IDLE && t->quic != NULL)
        zl_quic_shed(t);
}

uint64_t zl_load_shedding_due_ns(const struct zl_thread *t) {
    return t->pressure >= ZL_PRESSURE_REFUSE ? t->shed_ns + LOOK_NS : ZL_TIMER_NEVER;
}
