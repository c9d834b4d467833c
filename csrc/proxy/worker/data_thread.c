/* SPDX-License-Identifier: Apache-2.0 */
/* Initialises a data thread, runs its event loop, and does the work between two turns: switching to a new snapshot,
 * starting to drain, shedding load. */
#include "proxy/worker/data_thread.h"

#include <errno.h>
#include <fcntl.h>
#include <stdlib.h>
#include <sys/eventfd.h>
#include <sys/random.h>
#include <unistd.h>

#include "base/assert.h"
#include "base/clock.h"
#include "proxy/client/driver.h"
#include "proxy/client/h2_session.h"
#include "proxy/conn/spool.h"
#include "proxy/dns/dns.h"
#include "proxy/dns/dns_pending.h"
#include "proxy/dns/dns_probe.h"
#include "proxy/dns/dns_tcp.h"
#include "proxy/exchange/cache_steps.h"
#include "proxy/exchange/exchange.h"
#include "proxy/exchange/resume.h"
#include "proxy/exchange/thread_exchanges.h"
#include "proxy/layer4/tcp_wait_queue.h"
#include "proxy/layer4/udp.h"
#include "proxy/quic/quic.h"
#include "proxy/records/access_log.h"
#include "proxy/worker/listeners.h"
#include "proxy/worker/load_shedding.h"
#include "proxy/worker/preread.h"
#include "zl/err.h"

static void on_timer(struct zl_loop *loop, struct zl_timer *timer) {
    if (timer == &zl_thread_of(loop)->exchanges->wait_queue.timer) {
        zl_resume_on_timeout(zl_thread_of(loop));
        return;
    }
    struct zl_conn *conn = ZL_CONTAINER_OF(timer, struct zl_conn, timer);
    struct zl_thread *t = zl_thread_of(loop);
    switch ((enum zl_role)conn->role) {
    case ZL_ROLE_CLIENT: zl_client_on_timeout(t, ZL_CONTAINER_OF(conn, struct zl_client, conn)); return;
    case ZL_ROLE_BACKEND:
        zl_exchange_on_backend_timeout(t, ZL_CONTAINER_OF(conn, struct zl_backend_conn, conn));
        return;
    case ZL_ROLE_BACKEND_H2:  zl_backend_h2_on_timeout(t, ZL_CONTAINER_OF(conn, struct zl_backend_h2, conn)); return;
    case ZL_ROLE_PREREAD:     zl_preread_timer(t, ZL_CONTAINER_OF(conn, struct zl_preread, conn)); return;
    case ZL_ROLE_TCP_CLIENT:  zl_tcp_on_client_timeout(t, ZL_CONTAINER_OF(conn, struct zl_tcp, client)); return;
    case ZL_ROLE_TCP_BACKEND: zl_tcp_on_backend_timeout(t, ZL_CONTAINER_OF(conn, struct zl_tcp, backend)); return;
    case ZL_ROLE_DNS_TCP:     zl_dns_tcp_on_timer(t, conn); return;
    case ZL_ROLE_DNS_PENDING: zl_dns_pending_on_timer(t, conn); return;
    case ZL_ROLE_DNS_PROBE:   zl_dns_probe_on_timer(t, conn); return;
    }
}

static void on_wake(struct zl_loop *loop, struct zl_watch *watch, uint32_t events) {
    (void)loop, (void)events;
    uint64_t count;
    /* only resets the eventfd; the main loop checks why it was woken */
    ssize_t got = read(watch->fd, &count, sizeof count);
    ZL_ASSERT(got == -1 && errno != EAGAIN, ==, 0);
}

void zl_thread_wake(struct zl_thread *t) {
    uint64_t one = 1;
    ssize_t done = write(t->wake.fd, &one, sizeof one); /* EAGAIN: the eventfd is readable anyway */
    ZL_ASSERT(done == -1 && errno != EAGAIN, ==, 0);
}

static void notify_main_thread(struct zl_thread *t) {
    uint64_t one = 1;
    ssize_t done = write(t->shared->progress_fd, &one, sizeof one);
    ZL_ASSERT(done == -1 && errno != EAGAIN, ==, 0);
}

static void on_sent(struct zl_send_batch *send_batch, void *owner, const uint8_t *bytes, size_t count, ssize_t sent) {
    struct zl_thread *t = ZL_CONTAINER_OF(send_batch, struct zl_thread, send_batch);
    zl_conn_on_batch_sent(owner, &t->blocks, bytes, count, sent);
}

/* The modules' state for this thread, in one allocation. */
struct modules {
    struct zl_listeners listeners;
    struct zl_prereads prereads;
    struct zl_thread_tcp tcp;
    struct zl_thread_clients clients;
    struct zl_thread_exchanges exchanges;
    struct zl_pipes pipes;
    struct zl_spools spools;
};

static int init_modules(struct zl_thread *t, uint64_t seed) {
    struct modules *modules = calloc(1, sizeof *modules);
    if (modules == NULL)
        return ZL_ENOMEM;
    t->listeners = &modules->listeners;
    t->prereads = &modules->prereads;
    t->tcp = &modules->tcp;
    t->clients = &modules->clients;
    t->exchanges = &modules->exchanges;
    t->pipes = &modules->pipes;
    t->spools = &modules->spools;
    zl_spools_init(t);
    zl_listeners_init(t->listeners);
    zl_prereads_init(t);
    zl_thread_tcp_init(t);
    int wires = zl_h2_wires_init(t), exchanges = zl_thread_exchanges_init(t), clients = zl_thread_clients_init(t, seed);
    return wires != ZL_OK ? wires : exchanges != ZL_OK ? exchanges : clients;
}

int zl_thread_init(struct zl_thread *t, struct zl_shared *shared, uint32_t index) {
    *t = (struct zl_thread){.shared = shared, .index = index, .wake.fd = -1, .loop.epoll_fd = -1};
    zl_slab_init(&t->listener_slab, sizeof(struct zl_listener));
    t->listener_slab.memory = t->blocks.memory = &shared->memory_limit.memory;
    t->block = shared->first_block + index;
    t->counters = zl_counters_thread_at(shared->counters, t->block);
    t->balance.counters = shared->counters;
    uint64_t seeds[2]; /* two seeds, because clients see the trace ids and must not learn anything else from them */
    if (getrandom(seeds, sizeof seeds, 0) != (ssize_t)sizeof seeds)
        return ZL_EIO;
    t->random = seeds[0];
    t->balance.random = zl_clock_now_ns() * (2 * (uint64_t)index + 3) | 1;
    int error = init_modules(t, seeds[1]);
    if (error != ZL_OK)
        return error;
    if (zl_loop_init(&t->loop, t, on_timer) != ZL_OK)
        return ZL_EIO;
    uint8_t *receive = malloc(ZL_RECEIVE_HEADROOM + ZL_RECEIVE_BYTES + ZL_RECEIVE_TAILROOM);
    if (receive == NULL)
        return ZL_ENOMEM;
    t->receive = receive + ZL_RECEIVE_HEADROOM;
    t->scratch = malloc(ZL_SCRATCH_BYTES);
    if (t->scratch == NULL || zl_tls_thread_init(&t->tls, shared->tls) != ZL_OK)
        return ZL_ENOMEM;
    t->tls.choose = zl_handshake_choose_certificate;
    if (zl_send_batch_init(&t->send_batch, on_sent) != ZL_OK)
        return ZL_ENOMEM;
    t->send_batch.event_count = &t->loop.event_count;
    int wake = eventfd(0, EFD_NONBLOCK | EFD_CLOEXEC);
    if (wake == -1 || zl_loop_add(&t->loop, &t->wake, wake, ZL_LOOP_LEVEL, on_wake) != ZL_OK)
        return ZL_EIO;
    t->spools->inbox.wake_fd = wake;
    return ZL_OK;
}

static void fini_modules(struct zl_thread *t) {
    zl_thread_exchanges_fini(t);
    zl_thread_clients_fini(t);
    zl_h2_wires_fini(t);
    zl_slab_fini(&t->prereads->slab);
    zl_slab_fini(&t->tcp->slab);
    zl_pipes_fini(t->pipes);
    free(ZL_CONTAINER_OF(t->listeners, struct modules, listeners));
}

void zl_thread_fini(struct zl_thread *t) {
    if (t->listeners == NULL)
        return; /* zl_thread_init has failed early */
    zl_thread_clients_close_all(t);
    zl_quic_close_all(t);
    zl_cache_turn_abort_all(t);
    zl_preread_close_all(t);
    zl_tcp_close_all(t);
    zl_dns_close_clients(t);
    zl_thread_exchanges_close_idle(t);
    zl_backend_h2s_close_all(t);
    zl_listeners_fini(t);
    zl_spools_fini(t);
    zl_loop_close(&t->wake);
    if (t->loop.epoll_fd != -1)
        zl_loop_fini(&t->loop);
    zl_send_batch_fini(&t->send_batch);
    zl_udp_fini(t);
    zl_quic_fini(t);
    zl_dns_fini(t);
    fini_modules(t);
    zl_slab_fini(&t->listener_slab);
    zl_tls_thread_fini(&t->tls);
    zl_blocks_fini(&t->blocks);
    free(t->scratch);
    if (t->receive != NULL)
        free(t->receive - ZL_RECEIVE_HEADROOM);
}

/* Return the snapshot's keys, which let clients resume TLS sessions on other nodes and after a restart, or the process'
 * own key. */
static struct zl_tls_ticket_keys ticket_keys_of(const struct zl_shared *shared, const struct zl_snapshot *s) {
    static_assert(sizeof(struct zl_tls_ticket_key) == sizeof(struct zl_snapshot_ticket_key), "read in place");
    uint32_t count = zl_snapshot_count(s, ZL_SECTION_TICKET_KEYS);
    if (count == 0)
        return (struct zl_tls_ticket_keys){.keys = &shared->ticket_key, .count = 1};
    return (struct zl_tls_ticket_keys){.keys = (const void *)s->ticket_keys, .count = count};
}

static void apply_routing(struct zl_thread *t, uint64_t epoch) {
    /* after the acquire load of `epoch` */
    const struct zl_routing *routing = atomic_load_explicit(&t->shared->routing, memory_order_relaxed);
    t->routing = routing;
    t->epoch = epoch;
    t->cache = t->shared->cache;
    t->balance.snapshot = &routing->snapshot;
    t->balance.near_loads = t->shared->quota.near_loads;
    t->balance.balance_tables = routing->balance_tables.sets;
    t->tls.tickets = ticket_keys_of(t->shared, &routing->snapshot);
    t->balance.cursors = routing->cursors + (size_t)t->index * zl_snapshot_count(&routing->snapshot, ZL_SECTION_SETS);
    if (!t->is_draining) {
        zl_listeners_apply(t, routing);
        zl_udp_on_snapshot(t);
    } else {
        zl_listeners_reindex(t, routing);
    }
    zl_dns_apply_routing(t);
    zl_thread_exchanges_close_unrouted(t);
    t->recorder = zl_recorder_lane_at(t->shared->telemetry.recorder, t->block);
    t->log = t->shared->log != NULL ? &t->shared->log->queues[t->index] : NULL;
    zl_resume_held(t);
    zl_tcp_on_snapshot(t);
    atomic_store_explicit(&t->counters->epoch_seen, epoch, memory_order_relaxed);
    atomic_store_explicit(&t->epoch_seen, epoch, memory_order_release);
    notify_main_thread(t);
}

/* Stop accepting clients. Idle clients are closed, unless their next request has already arrived. If drain_idle_ms is
 * set, they may send one more request, so that a request on its way is not lost. */
static void begin_drain(struct zl_thread *t) {
    t->is_draining = true;
    t->drain_idle_ms = atomic_load_explicit(&t->shared->drain_idle_ms, memory_order_relaxed);
    zl_listeners_stop_accepting(t);
    atomic_store_explicit(&t->has_stopped_accepting, true, memory_order_release);
    notify_main_thread(t);
    zl_thread_exchanges_close_idle(t);
    zl_backend_h2s_drain_unrouted(t);
    zl_dns_drain(t);
    zl_quic_drain(t);
    zl_list_each (node, &t->clients->all) {
        struct zl_client *c = ZL_CONTAINER_OF(node, struct zl_client, conn.retired.node);
        if (c->state == ZL_CLIENT_H2)
            zl_h2_drain(t, c->h2);
        if (c->state != ZL_CLIENT_HEAD)
            continue;
        if (t->drain_idle_ms > 0) {
            if (!c->has_partial)
                zl_timer_set(&t->loop.wheel, &c->conn.timer, t->loop.now_ns + t->drain_idle_ms * ZL_NS_PER_MS);
            continue;
        }
        c->conn.is_readable = true;
        zl_client_run(t, c);
        if (c->state == ZL_CLIENT_HEAD && zl_conn_has_unsent(&c->conn))
            c->is_closing = true;
        else if (c->state == ZL_CLIENT_HEAD && !c->has_partial)
            zl_client_close(t, c);
    }
}

/* HTTP/2 connections to backends run first: when a response ends there, its client may have sent the next request and
 * is then ready in the same turn. */
static void run_ready_connections(struct zl_thread *t) {
    zl_backend_h2s_run_ready(t);
    zl_thread_clients_run_ready(t);
    zl_thread_tcp_run_ready(t);
    if (t->quic != NULL)
        zl_quic_run_ready(t);
}

/* Return whether connections have work to do for which no further event will arrive. */
static bool has_ready_connections(const struct zl_thread *t) {
    return !zl_list_is_empty(&t->clients->ready) || !zl_list_is_empty(&t->tcp->ready) ||
           !zl_list_is_empty(&t->exchanges->h2s.ready) || !zl_list_is_empty(&t->exchanges->lost_logins) ||
           zl_handshakes_are_waiting(&t->clients->handshakes) || zl_spools_are_ready(t->spools);
}

static void count_tls(struct zl_thread *t) {
    zl_count(&t->counters->tls_bytes_in, t->tls.content_in);
    zl_count(&t->counters->tls_bytes_out, t->tls.content_out);
    t->tls.content_in = t->tls.content_out = 0;
}

void zl_thread_turn(struct zl_thread *t, uint64_t until_ns) {
    zl_loop_turn(&t->loop, has_ready_connections(t) ? 0 : until_ns);
    zl_count(&t->counters->loop_turns, 1);
    if (t->spools->slab.in_use > 0)
        zl_spools_collect(t);
    run_ready_connections(t);
    zl_send_batch_flush(&t->send_batch); /* sent before the handshakes, which take long */
    zl_handshakes_run(t);
    if (t->quic != NULL)
        zl_quic_run_handshakes(t);
    if (t->cache != NULL)
        zl_cache_turn_run(t);
    if (!zl_list_is_empty(&t->exchanges->wait_queue.rushed))
        zl_resume_on_free_slot(t);
    if (t->exchanges->wait_queue.is_releasing)
        zl_resume_held(t);
    zl_resume_on_free_connection(t);
    if (t->loop.now_ns >= t->listeners->paused_until_ns)
        zl_listeners_resume(t);
    if (t->loop.now_ns >= zl_udp_sweep_ns(t->udp))
        zl_udp_sweep(t);
    if (t->loop.now_ns >= zl_pipes_sweep_ns(t->pipes))
        zl_pipes_sweep(t->pipes);
    uint64_t epoch = atomic_load_explicit(&t->shared->epoch, memory_order_acquire);
    if (epoch != t->epoch)
        apply_routing(t, epoch);
    if (atomic_load_explicit(&t->shared->is_draining, memory_order_acquire) && !t->is_draining)
        begin_drain(t);
    if (t->quic != NULL)
        zl_quic_flush_all(t);
    zl_h2_flush_all(t);
    if (t->tls.content_in + t->tls.content_out > 0)
        count_tls(t);
    zl_load_shedding_run(t);
    zl_send_batch_flush(&t->send_batch);
    if (t->is_draining && zl_udp_count(t) == 0)
        zl_udp_close_drained_ports(t);
    if (t->is_draining && t->client_count == 0 && zl_udp_count(t) == 0 && zl_dns_is_idle(t) &&
        !atomic_load_explicit(&t->is_drained, memory_order_relaxed)) {
        atomic_store_explicit(&t->is_drained, true, memory_order_release);
        notify_main_thread(t);
    }
}

static uint64_t min_ns(uint64_t a, uint64_t b) { return a < b ? a : b; }

/* An idle thread turns this often, so that the control process can detect a hanging one by `loop_turns`. */
#define MAX_SLEEP_MS 8000u

void zl_thread_run(struct zl_thread *t) {
    while (!atomic_load_explicit(&t->shared->is_ending, memory_order_relaxed)) {
        uint64_t until_ns = min_ns(t->listeners->paused_until_ns, zl_udp_sweep_ns(t->udp));
        until_ns = min_ns(until_ns, t->loop.now_ns + MAX_SLEEP_MS * ZL_NS_PER_MS);
        until_ns = min_ns(until_ns, zl_pipes_sweep_ns(t->pipes));
        if (t->quic != NULL)
            until_ns = min_ns(until_ns, zl_quic_due_ns(t));
        if (t->cache != NULL)
            until_ns = min_ns(until_ns, zl_cache_turn_due_ns(t));
        zl_thread_turn(t, min_ns(until_ns, zl_load_shedding_due_ns(t)));
    }
}
