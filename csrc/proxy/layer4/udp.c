/* SPDX-License-Identifier: Apache-2.0 */
/* Each datagram of a client causes at most one to a backend, and the proxy itself never responds. So a forged sender
 * address attracts only what the backend responds. Sessions without a response are evicted first when places or
 * descriptors run out. Datagrams that cannot be sent at once are dropped and counted, which UDP applications expect;
 * nothing is queued.
 *
 * A session ends when no datagram has passed for the endpoint's idle time, when its backend refuses datagrams (then the
 * client's next one starts a session with another backend) or leaves the snapshot, and when its listener is removed. */
#include "proxy/layer4/udp.h"

#include <errno.h>
#include <fcntl.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "base/assert.h"
#include "base/clock.h"
#include "proxy/exchange/thread_exchanges.h"
#include "proxy/layer4/source.h"
#include "proxy/records/events.h"
#include "proxy/records/session.h"
#include "proxy/routing/affinity.h"
#include "proxy/routing/ejection.h"
#include "proxy/thread/listener.h"
#include "zl/err.h"

#define BATCHES_PER_EVENT 4
#define SESSIONS_MIN      64u
#define SWEEP_MIN_NS      (50 * ZL_NS_PER_MS) /* idle sessions may end this much later */
#define UNANSWERED_NS     ZL_NS_PER_S /* after this silence, an unanswered session may be evicted by a new one */

struct session {
    struct zl_watch watch; /* the session's socket, connected to the backend */
    struct zl_retired retired;
    struct zl_udp_entry entry;
    struct zl_udp_port *port;
    struct zl_counters_endpoint *counters;
    struct zl_counters_upstream *backend_counters;
    struct zl_session record;
    uint32_t slot; /* slot of the backend */
    uint32_t endpoint_slot;
    bool is_client_counted; /* included in the endpoint's number of clients */
    bool is_over;
};

static struct session *session_of(struct zl_udp_entry *entry) { return ZL_CONTAINER_OF(entry, struct session, entry); }

static struct zl_counters_backend *backend_of(struct zl_thread *t, const struct session *s) {
    return zl_counters_backend_at(t->shared->counters, s->slot);
}

static const struct zl_snapshot_route *route_of(const struct zl_thread *t, const struct zl_udp_port *port) {
    const struct zl_snapshot *s = &t->routing->snapshot;
    return &s->routes[s->listeners[port->listener->index].route];
}

static void free_udp_port(struct zl_thread *t, struct zl_udp_port *port) {
    ZL_ASSERT(port->count, ==, 0u);
    zl_list_remove(&port->node);
    close(port->fd);
    zl_slab_free(&t->udp->port_slab, port);
}

static void release_session(struct zl_loop *loop, struct zl_retired *retired) {
    struct zl_thread *t = zl_thread_of(loop);
    zl_slab_free(&t->udp->session_slab, ZL_CONTAINER_OF(retired, struct session, retired));
}

static void end_session(struct zl_thread *t, struct session *s, enum zl_reason reason) {
    struct zl_udp_port *port = s->port;
    s->is_over = true;
    zl_session_end(t, &s->record, &s->entry.key.client, reason);
    zl_loop_close(&s->watch);
    zl_udp_table_remove(&t->udp->table, &s->entry);
    if (s->is_client_counted)
        zl_quota_release(&t->shared->quota.clients[s->endpoint_slot]);
    zl_thread_uncount_backend_request(t, s->slot);
    zl_count(&s->counters->open, UINT64_MAX); /* minus one */
    zl_count(&s->counters->protocols[ZL_PROTOCOL_UDP], 1);
    zl_count(&t->counters->udp_open, UINT64_MAX);
    zl_loop_retire(&t->loop, &s->retired, release_session);
    port->count--;
}

static void fail_session(struct zl_thread *t, struct session *s, enum zl_reason reason) {
    /* While draining, listeners that were removed stay open, with ZL_LISTENER_NONE as index and without a route. */
    uint32_t set = t->is_draining ? ZL_ROUTING_NONE : route_of(t, s->port)->set;
    if (zl_ejection_record_failure(t->shared->counters, &t->routing->snapshot, set, s->slot, ZL_FAULT_UNREACHABLE,
                                   reason, t->loop.now_ns)) {
        zl_count(&s->backend_counters->ejections, 1);
        zl_count(&s->counters->ejections, 1);
        zl_thread_emit_ejected(t, s->record.endpoint_key, s->record.backend_key, s->slot, reason);
    }
    zl_count(&s->counters->failures[reason], 1);
    zl_count(&s->counters->connect_errors, 1);
    zl_count(&s->backend_counters->failures[reason], 1);
    end_session(t, s, reason);
}

static void count_dropped(struct zl_thread *t, uint32_t count) { zl_count(&t->counters->udp_dropped, count); }

static bool is_backend_refusal(int error) {
    return error == ECONNREFUSED || error == EHOSTUNREACH || error == ENETUNREACH || error == EHOSTDOWN;
}

/* --- from a backend to its client --- */

static void on_first_response(struct zl_thread *t, struct session *s, enum zl_udp_class class) {
    uint64_t took_us = (t->loop.now_ns - s->record.start_ns) / 1000;
    if (zl_ejection_record_success(backend_of(t, s), took_us, t->loop.now_ns))
        zl_thread_emit_returned(t, s->record.endpoint_key, s->record.backend_key);
    zl_count_time(s->counters->first_byte, &s->counters->first_byte_sum_us, &s->counters->first_byte_count, took_us);
    zl_udp_lru_touch(&s->port->lru, &s->entry, class, t->loop.now_ns);
}

static void on_udp_backend_event(struct zl_loop *loop, struct zl_watch *watch, uint32_t events) {
    (void)events;
    struct zl_thread *t = zl_thread_of(loop);
    struct session *s = ZL_CONTAINER_OF(watch, struct session, watch);
    struct zl_datagrams *batch = &t->udp->batch;
    if (s->is_over)
        return;
    int count = zl_datagrams_recv(batch, watch->fd);
    if (count == -1) {
        if (is_backend_refusal(errno))
            fail_session(t, s, ZL_REASON_CONNECT_FAILED);
        return; /* EAGAIN or the error of one datagram. If there is more input, the event is repeated */
    }
    const struct zl_udp_key *key = &s->entry.key;
    int sent = zl_datagrams_send(batch, s->port->fd, 0, count, &key->client, &key->local);
    uint64_t bytes = 0;
    for (int i = 0; i < count; i++) {
        uint32_t parts = zl_datagram_parts(&batch->items[i]);
        bytes += i < sent ? batch->items[i].count : 0;
        zl_count(&t->counters->udp_datagrams_out, i < sent ? parts : 0);
        count_dropped(t, i < sent ? 0 : parts);
    }
    zl_count(&s->counters->bytes_out, bytes);
    zl_count(&s->backend_counters->bytes_out, bytes);
    zl_session_add_bytes(t, &s->record, 0, bytes);
    if (s->entry.class == ZL_UDP_UNANSWERED)
        on_first_response(t, s, ZL_UDP_ANSWERED);
    else
        zl_udp_lru_touch(&s->port->lru, &s->entry, (enum zl_udp_class)s->entry.class, t->loop.now_ns);
}

/* --- from a client to its backend --- */

bool zl_udp_evict_session(struct zl_thread *t) {
    if (t->udp == NULL)
        return false;
    for (int class = 0; class < ZL_UDP_CLASSES; class++) {
        struct zl_udp_entry *oldest = NULL;
        zl_list_each (node, &t->udp->ports) {
            const struct zl_udp_port *port = ZL_CONTAINER_OF(node, struct zl_udp_port, node);
            struct zl_udp_entry *e = zl_udp_lru_oldest(&port->lru, (enum zl_udp_class)class);
            if (e != NULL && (oldest == NULL || e->last_ns < oldest->last_ns))
                oldest = e;
        }
        if (oldest == NULL)
            continue;
        struct session *s = session_of(oldest);
        zl_count(&s->counters->failures[ZL_REASON_CONNECTION_LIMIT], 1);
        end_session(t, s, ZL_REASON_CONNECTION_LIMIT);
        return true;
    }
    return false;
}

/* Return a socket connected to the backend, or -1 with errno. If descriptors have run out, evict an idle connection or
 * session first. */
static int open_session_socket(struct zl_thread *t, const struct zl_udp_port *port, const struct zl_address *client,
                               const struct zl_snapshot_backend *backend) {
    struct zl_address address = zl_snapshot_backend_address(backend);
    struct zl_source source = {0};
    address.is_udp = true;
    if (port->listener->is_public)
        source = zl_source_of_public_client(&t->routing->names, backend, client);
    int fd = zl_socket_connect_from(&address, source);
    if (fd == -1 && (errno == EMFILE || errno == ENFILE)) {
        if (!zl_backend_conn_evict_oldest(t) && !zl_udp_evict_session(t)) {
            zl_thread_emit_shortage(t, ZL_EVENT_DESCRIPTORS);
            return -1;
        }
        fd = zl_socket_connect_from(&address, source);
    }
    return fd;
}

/* Start a session with `backend`. Returns NULL if that is not possible now. */
static struct session *start_session(struct zl_thread *t, struct zl_udp_port *port, const struct zl_udp_key *key,
                                     uint32_t hash, const struct zl_snapshot_backend *backend) {
    struct zl_udp *udp = t->udp;
    int fd = open_session_socket(t, port, &key->client, backend);
    struct session *s = fd == -1 ? NULL : zl_slab_alloc(&udp->session_slab);
    if (s == NULL) {
        if (fd != -1)
            close(fd);
        return NULL;
    }
    uint16_t generation = s->watch.generation;
    *s = (struct session){.watch = {.fd = -1, .generation = generation}, .port = port, .slot = backend->slot};
    if (zl_loop_add(&t->loop, &s->watch, fd, ZL_LOOP_LEVEL, on_udp_backend_event) != ZL_OK ||
        zl_udp_table_add(&udp->table, &port->lru, &s->entry, key, hash, t->loop.now_ns) != ZL_OK) {
        zl_loop_close(&s->watch);
        zl_slab_free(&udp->session_slab, s); /* no event can refer to it, so it need not be retired */
        return NULL;
    }
    zl_datagrams_enable_gro(fd);
    const struct zl_snapshot_endpoint *endpoint = &t->routing->snapshot.endpoints[route_of(t, port)->endpoint];
    s->endpoint_slot = endpoint->slot;
    s->counters = zl_counters_endpoint_of(t->shared->counters, t->block, endpoint->slot, endpoint->key);
    s->backend_counters = zl_counters_upstream_of(t->shared->counters, t->block, backend->slot, backend->key);
    zl_session_begin(t, &s->record, endpoint, ZL_PROTOCOL_UDP);
    zl_session_note_backend(t, &s->record, backend);
    zl_session_note_connected(t, &s->record);
    port->count++;
    zl_thread_count_backend_request(t, s->slot);
    atomic_fetch_add_explicit(&backend_of(t, s)->requests, 1, memory_order_relaxed);
    zl_count(&s->backend_counters->requests, 1);
    zl_count(&s->counters->open, 1);
    zl_count(&t->counters->udp_sessions, 1);
    zl_count(&t->counters->udp_open, 1);
    uint64_t idle_until_ns = t->loop.now_ns + port->idle_ms * ZL_NS_PER_MS;
    udp->sweep_ns = idle_until_ns < udp->sweep_ns ? idle_until_ns : udp->sweep_ns;
    return s;
}

/* Count one more session of the endpoint. Returns false if it has its maximum. So that forged senders cannot lock
 * others out, a session that was unanswered for a while is evicted first. */
static bool admit_session(struct zl_thread *t, struct zl_udp_port *port, const struct zl_snapshot_endpoint *endpoint,
                          bool *is_counted) {
    if (zl_quota_admit_client(&t->shared->quota, endpoint, is_counted))
        return true;
    struct zl_udp_entry *e = zl_udp_lru_oldest(&port->lru, ZL_UDP_UNANSWERED);
    if (e == NULL || t->loop.now_ns - e->last_ns < UNANSWERED_NS)
        return false;
    struct session *s = session_of(e);
    zl_count(&s->counters->failures[ZL_REASON_CONNECTION_LIMIT], 1);
    end_session(t, s, ZL_REASON_CONNECTION_LIMIT);
    return zl_quota_admit_client(&t->shared->quota, endpoint, is_counted);
}

/* Return the client's session, or a new one; NULL: no session is possible. `tried_slot`: a backend to avoid. */
static struct session *find_or_start_session(struct zl_thread *t, struct zl_udp_port *port,
                                             const struct zl_udp_key *key, uint32_t tried_slot) {
    struct zl_udp *udp = t->udp;
    uint32_t hash;
    struct zl_udp_entry *entry = zl_udp_table_find(&udp->table, key, &hash);
    if (entry != NULL)
        return session_of(entry);
    const struct zl_snapshot_route *route = route_of(t, port);
    const struct zl_snapshot_endpoint *endpoint = &t->routing->snapshot.endpoints[route->endpoint];
    struct zl_counters_endpoint *counters =
        zl_counters_endpoint_of(t->shared->counters, t->block, endpoint->slot, endpoint->key);
    t->balance.now_ns = t->loop.now_ns;
    struct zl_balance_request request = {.set = route->set,
                                         .hash = zl_affinity_of_address(&key->client),
                                         .tried = &tried_slot,
                                         .tried_count = tried_slot != ZL_BALANCE_NONE};
    uint32_t index = zl_balance_pick(&t->balance, &request);
    if (index == ZL_BALANCE_NONE || index == ZL_BALANCE_FULL) {
        zl_count(&counters->failures[index == ZL_BALANCE_NONE ? ZL_REASON_NO_BACKEND : ZL_REASON_CIRCUIT], 1);
        return NULL;
    }
    if (!zl_udp_table_allows(&udp->table, &key->client)) {
        zl_count(&counters->failures[ZL_REASON_CONNECTION_LIMIT], 1);
        return NULL;
    }
    bool is_counted;
    if (!admit_session(t, port, endpoint, &is_counted)) {
        zl_count(&counters->failures[ZL_REASON_CONNECTION_LIMIT], 1);
        return NULL;
    }
    if (udp->table.count >= udp->table.max_count)
        zl_udp_evict_session(t);
    struct session *s = start_session(t, port, key, hash, &t->routing->snapshot.backends[index]);
    if (s == NULL) {
        zl_count(&counters->failures[ZL_REASON_DESCRIPTORS], 1);
        if (is_counted)
            zl_quota_release(&t->shared->quota.clients[endpoint->slot]);
        return NULL;
    }
    s->is_client_counted = is_counted;
    return s;
}

/* Return how many of these datagrams the client's rate limit lets pass. An item may hold several datagrams of equal
 * size; it is shortened to those that may pass. The rest is dropped. */
static int apply_rate_limit(struct zl_thread *t, const struct zl_udp_port *port, const struct zl_udp_key *key,
                            int first, int count) {
    const struct zl_snapshot_endpoint *endpoint = &t->routing->snapshot.endpoints[route_of(t, port)->endpoint];
    if (endpoint->rate_milli == 0)
        return count;
    uint64_t client = zl_affinity_of_address(&key->client);
    for (int i = first; i < first + count; i++) {
        struct zl_datagram *row = &t->udp->batch.items[i];
        uint32_t parts = zl_datagram_parts(row), passed = 0;
        while (passed < parts && zl_quota_take_rate(&t->shared->quota, endpoint, client, t->loop.now_ns))
            passed++;
        if (passed == parts)
            continue;
        uint32_t over = parts - passed;
        for (int next = i + 1; next < first + count; next++)
            over += zl_datagram_parts(&t->udp->batch.items[next]);
        struct zl_counters_endpoint *counters =
            zl_counters_endpoint_of(t->shared->counters, t->block, endpoint->slot, endpoint->key);
        zl_count(&counters->failures[ZL_REASON_RATE_LIMITED], over);
        count_dropped(t, over);
        row->count = passed * row->segment; /* an item with a single datagram passes or is dropped as a whole */
        return i - first + (passed > 0);
    }
    return count;
}

/* Forward items[first … first + count), which are from one client. */
static void forward_datagrams(struct zl_thread *t, struct zl_udp_port *port, const struct zl_udp_key *key, int first,
                              int count) {
    struct zl_datagrams *batch = &t->udp->batch;
    uint32_t tried_slot = ZL_BALANCE_NONE;
    count = apply_rate_limit(t, port, key, first, count);
    for (int attempt = 0; attempt < 2 && count > 0; attempt++) {
        struct session *s = find_or_start_session(t, port, key, tried_slot);
        if (s == NULL)
            break;
        int sent = zl_datagrams_send(batch, s->watch.fd, first, count, NULL, NULL);
        int error = sent < count ? errno : 0;
        uint64_t bytes = 0;
        for (int i = first; i < first + sent; i++)
            bytes += batch->items[i].count;
        zl_count(&s->counters->bytes_in, bytes);
        zl_count(&s->backend_counters->bytes_in, bytes);
        zl_session_add_bytes(t, &s->record, bytes, 0);
        zl_udp_lru_touch(&port->lru, &s->entry, (enum zl_udp_class)s->entry.class, t->loop.now_ns);
        first += sent;
        count -= sent;
        if (count == 0 || !is_backend_refusal(error))
            break; /* datagrams that do not fit into the kernel's buffer are lost, as on any network */
        tried_slot = s->slot;
        fail_session(t, s, ZL_REASON_CONNECT_FAILED);
    }
    for (int i = first; i < first + count; i++)
        count_dropped(t, zl_datagram_parts(&batch->items[i]));
}

void zl_udp_on_readable(struct zl_thread *t, struct zl_listener *listener) {
    struct zl_udp_port *port = listener->udp;
    struct zl_datagrams *batch = &t->udp->batch;
    for (int i = 0; i < BATCHES_PER_EVENT; i++) {
        int count = zl_datagrams_recv(batch, listener->watch.fd);
        for (int at = 0; at < count;) {
            struct zl_udp_key key = {.client = batch->items[at].peer, .port_id = port->id};
            if (port->is_wildcard)
                key.local = batch->items[at].local;
            int first = at;
            for (; at < count && zl_address_eq(&batch->items[at].peer, &key.client) &&
                   (!port->is_wildcard || zl_address_eq(&batch->items[at].local, &key.local));
                 at++)
                zl_count(&t->counters->udp_datagrams_in, zl_datagram_parts(&batch->items[at]));
            forward_datagrams(t, port, &key, first, at - first);
        }
        if (count < ZL_DATAGRAM_BATCH)
            return; /* level-triggered: for datagrams that arrive meanwhile there will be another event */
    }
}

/* --- ports, snapshots, time --- */

static int create_udp(struct zl_thread *t) {
    struct zl_udp *udp = calloc(1, sizeof *udp);
    if (udp == NULL)
        return ZL_ENOMEM;
    uint32_t max_sessions = t->shared->max_connections / 2 / t->shared->threads;
    max_sessions = max_sessions > SESSIONS_MIN ? max_sessions : SESSIONS_MIN;
    int error = zl_datagrams_init(&udp->batch);
    if (error == ZL_OK)
        error = zl_udp_table_init(&udp->table, max_sessions, max_sessions / 2, zl_balance_random(&t->balance.random));
    if (error != ZL_OK) {
        zl_datagrams_fini(&udp->batch);
        free(udp);
        return error;
    }
    zl_slab_init(&udp->session_slab, sizeof(struct session));
    zl_slab_init(&udp->port_slab, sizeof(struct zl_udp_port));
    zl_list_init(&udp->ports);
    udp->sweep_ns = ZL_TIMER_NEVER;
    t->udp = udp;
    return ZL_OK;
}

int zl_udp_open_port(struct zl_thread *t, struct zl_listener *listener, int fd) {
    static const uint8_t ANY[16];
    int error = t->udp == NULL ? create_udp(t) : ZL_OK;
    if (error != ZL_OK)
        return error;
    const struct zl_snapshot_listener *l = &t->routing->snapshot.listeners[listener->index];
    struct zl_udp_port *port = listener->udp;
    if (port == NULL) {
        int own_fd = fcntl(fd, F_DUPFD_CLOEXEC, 0);
        port = own_fd == -1 ? NULL : zl_slab_alloc(&t->udp->port_slab);
        if (port == NULL) {
            if (own_fd != -1)
                close(own_fd);
            return ZL_EIO;
        }
        *port = (struct zl_udp_port){.listener = listener, .fd = own_fd, .id = t->udp->next_port_id++};
        port->is_wildcard = memcmp(l->address, ANY, sizeof ANY) == 0;
        zl_udp_lru_init(&port->lru);
        zl_list_push_back(&t->udp->ports, &port->node);
        zl_datagrams_enable_gro(own_fd);
        listener->udp = port;
    }
    port->idle_ms = route_of(t, port)->idle_ms;
    return ZL_OK;
}

static void end_all_sessions(struct zl_thread *t, struct zl_udp_port *port) {
    for (int class = 0; class < ZL_UDP_CLASSES; class++)
        for (struct zl_udp_entry *e; (e = zl_udp_lru_oldest(&port->lru, (enum zl_udp_class)class)) != NULL;)
            end_session(t, session_of(e), ZL_REASON_DRAINING);
}

static void drain_session(struct zl_thread *t, struct zl_udp_port *port, struct session *s) {
    zl_udp_lru_touch(&port->lru, &s->entry, ZL_UDP_DRAINING, t->loop.now_ns);
    t->udp->sweep_ns = t->loop.now_ns + SWEEP_MIN_NS;
}

void zl_udp_drain_port(struct zl_thread *t, struct zl_listener *listener) {
    struct zl_udp_port *port = listener->udp;
    for (int class = 0; port != NULL && class < ZL_UDP_CLASSES; class++)
        if (class != ZL_UDP_DRAINING)
            zl_list_each (node, &port->lru.lists[class])
                drain_session(t, port, session_of(ZL_CONTAINER_OF(node, struct zl_udp_entry, node)));
}

void zl_udp_close_port(struct zl_thread *t, struct zl_listener *listener) {
    struct zl_udp_port *port = listener->udp;
    if (port == NULL)
        return;
    listener->udp = NULL;
    end_all_sessions(t, port);
    free_udp_port(t, port);
}

void zl_udp_close_drained_ports(struct zl_thread *t) {
    while (t->udp != NULL && !zl_list_is_empty(&t->udp->ports))
        zl_udp_close_port(t, ZL_CONTAINER_OF(t->udp->ports.next, struct zl_udp_port, node)->listener);
}

static bool is_set_member(const struct zl_snapshot *s, uint32_t set, uint32_t backend) {
    const struct zl_snapshot_set *in = &s->sets[set];
    for (uint32_t i = 0; i < in->member_count; i++)
        if (s->members[in->member_first + i].backend == backend)
            return true;
    return false;
}

void zl_udp_on_snapshot(struct zl_thread *t) {
    if (t->udp == NULL)
        return;
    const struct zl_routing *r = t->routing;
    zl_list_each (port_node, &t->udp->ports) {
        struct zl_udp_port *port = ZL_CONTAINER_OF(port_node, struct zl_udp_port, node);
        uint32_t set = route_of(t, port)->set;
        for (int class = 0; class < ZL_UDP_CLASSES; class++)
            zl_list_each (node, &port->lru.lists[class]) {
                struct session *s = session_of(ZL_CONTAINER_OF(node, struct zl_udp_entry, node));
                if (!zl_routing_has_backend(r, s->slot, s->record.backend_key))
                    end_session(t, s, ZL_REASON_NO_BACKEND);
                else if (class != ZL_UDP_DRAINING && !is_set_member(&r->snapshot, set, r->backend_of_slot[s->slot]))
                    drain_session(t, port, s);
            }
    }
    if (t->udp->table.count > 0)
        t->udp->sweep_ns = t->loop.now_ns + SWEEP_MIN_NS; /* idle times may be shorter in the new snapshot */
}

/* End the sessions of one class that were idle for `idle_ns`. Returns when the next one is due. */
static uint64_t sweep_class(struct zl_thread *t, struct zl_udp_port *port, enum zl_udp_class class, uint64_t idle_ns) {
    for (struct zl_udp_entry *e; (e = zl_udp_lru_oldest(&port->lru, class)) != NULL;) {
        if (e->last_ns + idle_ns > t->loop.now_ns)
            return e->last_ns + idle_ns;
        end_session(t, session_of(e), ZL_REASON_NONE);
    }
    return ZL_TIMER_NEVER;
}

void zl_udp_sweep(struct zl_thread *t) {
    uint64_t earliest_ns = t->loop.now_ns + SWEEP_MIN_NS, next = ZL_TIMER_NEVER;
    zl_list_each (node, &t->udp->ports) {
        struct zl_udp_port *port = ZL_CONTAINER_OF(node, struct zl_udp_port, node);
        uint64_t idle_ns = port->idle_ms * ZL_NS_PER_MS;
        for (int class = 0; class < ZL_UDP_CLASSES; class++) {
            bool is_short = class == ZL_UDP_DRAINING && idle_ns > ZL_UDP_DRAINING_NS;
            uint64_t due = sweep_class(t, port, (enum zl_udp_class)class, is_short ? ZL_UDP_DRAINING_NS : idle_ns);
            next = due < next ? due : next;
        }
    }
    t->udp->sweep_ns = next > earliest_ns ? next : earliest_ns; /* without sessions, this is ZL_TIMER_NEVER */
}

uint32_t zl_udp_count(const struct zl_thread *t) { return t->udp == NULL ? 0 : t->udp->table.count; }

void zl_udp_fini(struct zl_thread *t) {
    if (t->udp == NULL)
        return;
    ZL_ASSERT(zl_list_is_empty(&t->udp->ports), ==, true);
    zl_udp_table_fini(&t->udp->table);
    zl_datagrams_fini(&t->udp->batch);
    zl_slab_fini(&t->udp->session_slab);
    zl_slab_fini(&t->udp->port_slab);
    free(t->udp);
    t->udp = NULL;
}
