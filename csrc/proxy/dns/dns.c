/* SPDX-License-Identifier: Apache-2.0 */
/* UDP queries are answered in the batch in which they arrive: one system call receives them, one sends the answers.
 * Usually a batch is small, and waking up costs as much as several answers. So under high load, reading is delayed for
 * a moment to collect larger batches. */
#include "proxy/dns/dns.h"

#include <fcntl.h>
#include <stdlib.h>
#include <sys/socket.h>
#include <unistd.h>

#include "base/clock.h"
#include "proxy/dns/dns_pending.h"
#include "proxy/dns/dns_tcp.h"
#include "proxy/thread/listener.h"
#include "proxy/thread/thread.h"
#include "zl/err.h"

#define BATCHES_PER_EVENT 4
#define CACHE_BYTES       ((size_t)1 << 20) /* about 5,000 answers per thread */
#define GATHER_NS         UINT64_C(50000)
#define RUSH_PER_MS       40u /* from this rate on reading is delayed: two or more queries arrive in each delay */
/* Clients that wait for each answer send fewer queries when answers are delayed, so the delay itself can end the high
 * load, which then returns. This pause between two phases keeps such clients delayed for a small part of the time
 * only. */
#define CALM_NS (16 * ZL_NS_PER_MS)

size_t zl_dns_max_answer_bytes(const struct zl_dns_client *client, const struct zl_dns_query *query) {
    return client->tcp_client != NULL ? ZL_DNS_MESSAGE_BYTES : query->max_answer_bytes;
}

size_t zl_dns_answer_query(struct zl_thread *t, const struct zl_dns_client *client, const struct zl_dns_query *q,
                           uint8_t *message, bool is_known) {
    /* A container that the snapshot does not know yet: it is in no network, so it sees only the names that all
     * containers see. */
    static const struct zl_names_client STRANGER = {.deployment = ZL_NAMES_NONE};
    const struct zl_names *names = &t->routing->names;
    struct zl_querier querier = zl_names_find_querier(names, client->address.ip, client->address.family);
    if (querier.kind == ZL_QUERIER_UNKNOWN) {
        if (!is_known && zl_dns_pending_await_snapshot(t, client, q, message))
            return 0;
        querier = (struct zl_querier){ZL_QUERIER_CONTAINER, &STRANGER};
    }
    size_t max_bytes = zl_dns_max_answer_bytes(client, q);
    size_t bytes = zl_names_answer(names, querier, q, message, max_bytes, t->dns->turn++);
    if (bytes > 0)
        return bytes;
    bytes = zl_dns_cache_answer(&t->dns->cache, q, message, max_bytes, t->loop.now_ns / ZL_NS_PER_S);
    if (bytes > 0) {
        zl_count(&t->counters->dns_kept, 1);
        return bytes;
    }
    if (zl_dns_pending_ask_resolver(t, client, q, message))
        return 0;
    zl_count(&t->counters->dns_failed, 1);
    return zl_dns_write_error(message, q, ZL_DNS_SERVFAIL);
}

size_t zl_dns_handle_message(struct zl_thread *t, const struct zl_dns_client *client, uint8_t *message, size_t bytes) {
    struct zl_dns_query query;
    int code = zl_dns_query_read(&query, message, bytes);
    if (code == ZL_DNS_NO_QUERY)
        return 0;
    zl_count(&t->counters->dns_queries, 1);
    return code == ZL_DNS_NOERROR ? zl_dns_answer_query(t, client, &query, message, false)
                                  : zl_dns_write_error(message, &query, code);
}

/* Return whether to delay the next read, so that more queries arrive first. Decided by the number of queries in the
 * last millisecond. */
static bool is_rush(struct zl_dns *dns, uint64_t now_ns, int taken, bool have_gathered) {
    if (now_ns < dns->rush_since_ns)
        return false; /* the pause after the last phase of high load */
    dns->rush_count += (uint32_t)taken;
    uint64_t passed_ns = now_ns - dns->rush_since_ns;
    if (passed_ns < ZL_NS_PER_MS)
        return have_gathered;
    bool is_rush_now = dns->rush_count >= RUSH_PER_MS && passed_ns < 2 * ZL_NS_PER_MS;
    dns->rush_since_ns = have_gathered && !is_rush_now ? now_ns + CALM_NS : now_ns;
    dns->rush_count = 0;
    return is_rush_now;
}

void zl_dns_read_datagrams(struct zl_thread *t, struct zl_listener *listener) {
    struct zl_datagrams *batch = &t->dns->batch;
    int taken = 0;
    for (int i = 0; i < BATCHES_PER_EVENT; i++) {
        int count = zl_datagrams_recv(batch, listener->watch.fd);
        for (int at = 0; at < count; at++) {
            struct zl_datagram *item = &batch->items[at];
            struct zl_dns_client client = {.address = item->peer, .port = listener->dns};
            item->count = (uint32_t)zl_dns_handle_message(t, &client, item->bytes, item->count);
        }
        if (count > 0)
            /* clients repeat queries whose answers the kernel has no buffer for */
            zl_datagrams_answer(batch, listener->watch.fd, count);
        taken += count > 0 ? count : 0;
        if (count == ZL_DATAGRAM_BATCH)
            continue;
        if (is_rush(t->dns, t->loop.now_ns, taken, t->loop.coalescing == &listener->watch))
            zl_loop_coalesce(&t->loop, &listener->watch, GATHER_NS);
        return; /* level-triggered: the loop reports further datagrams again */
    }
}

void zl_dns_send(struct zl_thread *t, const struct zl_dns_client *client, uint8_t *message, size_t bytes) {
    if (client->tcp_client != NULL) {
        zl_dns_tcp_send(t, client->tcp_client, message, bytes);
        return;
    }
    struct sockaddr_storage name;
    socklen_t name_bytes = zl_address_to_kernel(&client->address, &name);
    /* Clients repeat queries whose answers were lost. */
    (void)!sendto(client->port->fd, message, bytes, MSG_DONTWAIT | MSG_NOSIGNAL, (struct sockaddr *)&name, name_bytes);
}

/* --- sockets and snapshots --- */

static void stop_probes(struct zl_thread *t) {
    for (uint32_t i = 0; i < ZL_NAMES_MAX_RESOLVERS; i++)
        zl_dns_probe_stop(t, &t->dns->probes[i]);
}

static void apply_resolvers(struct zl_thread *t) {
    const struct zl_names *names = &t->routing->names;
    struct zl_dns *dns = t->dns;
    uint32_t count = names->header->resolver_count;
    if (count == dns->resolver_count && memcmp(dns->resolvers, names->resolvers, count * sizeof *dns->resolvers) == 0)
        return;
    memcpy(dns->resolvers, names->resolvers, count * sizeof *dns->resolvers);
    stop_probes(t);
    dns->resolver_count = count;
    zl_dns_cache_clear(&dns->cache); /* resolvers of another network may know other names */
}

static int create_dns(struct zl_thread *t) {
    struct zl_dns *dns = calloc(1, sizeof *dns);
    if (dns == NULL)
        return ZL_ENOMEM;
    int error = zl_datagrams_init(&dns->batch);
    if (error == ZL_OK && (error = zl_dns_cache_init(&dns->cache, CACHE_BYTES)) != ZL_OK)
        zl_datagrams_fini(&dns->batch);
    if (error != ZL_OK) {
        free(dns);
        return error;
    }
    zl_list_init(&dns->pending);
    zl_list_init(&dns->tcp_clients);
    t->dns = dns;
    zl_dns_pending_init(dns);
    for (uint32_t i = 0; i < ZL_NAMES_MAX_RESOLVERS; i++)
        zl_dns_probe_init(&dns->probes[i]);
    zl_slab_init(&dns->tcp_client_slab, sizeof(struct zl_dns_tcp_client));
    zl_slab_init(&dns->port_slab, sizeof(struct zl_dns_port));
    dns->turn = t->index;
    apply_resolvers(t);
    return ZL_OK;
}

int zl_dns_open(struct zl_thread *t, struct zl_listener *listener, int fd) {
    int error = t->dns == NULL ? create_dns(t) : ZL_OK;
    if (error != ZL_OK || fd == -1 || listener->dns != NULL)
        return error;
    int own = fcntl(fd, F_DUPFD_CLOEXEC, 0);
    struct zl_dns_port *port = own == -1 ? NULL : zl_slab_alloc(&t->dns->port_slab);
    if (port == NULL) {
        if (own != -1)
            close(own);
        return ZL_EIO;
    }
    port->fd = own;
    port->refs = 1;
    listener->dns = port;
    return ZL_OK;
}

void zl_dns_port_unref(struct zl_thread *t, struct zl_dns_port *port) {
    if (--port->refs > 0)
        return;
    close(port->fd);
    zl_slab_free(&t->dns->port_slab, port);
}

void zl_dns_close(struct zl_thread *t, struct zl_listener *listener) {
    if (listener->dns != NULL)
        zl_dns_port_unref(t, listener->dns);
    listener->dns = NULL;
}

void zl_dns_apply_routing(struct zl_thread *t) {
    if (t->dns == NULL)
        return;
    apply_resolvers(t);
    zl_dns_pending_apply_routing(t);
}

void zl_dns_drain(struct zl_thread *t) {
    if (t->dns == NULL)
        return;
    zl_list_each (node, &t->dns->tcp_clients)
        zl_dns_tcp_run(t, ZL_CONTAINER_OF(node, struct zl_dns_tcp_client, node));
}

bool zl_dns_is_idle(const struct zl_thread *t) { return t->dns == NULL || t->dns->pending_count == 0; }

void zl_dns_close_clients(struct zl_thread *t) {
    if (t->dns == NULL)
        return;
    zl_dns_pending_cancel(t, NULL);
    stop_probes(t);
    zl_list_each (node, &t->dns->tcp_clients)
        zl_dns_tcp_close(t, ZL_CONTAINER_OF(node, struct zl_dns_tcp_client, node));
}

void zl_dns_fini(struct zl_thread *t) {
    struct zl_dns *dns = t->dns;
    if (dns == NULL)
        return;
    zl_datagrams_fini(&dns->batch);
    zl_dns_cache_fini(&dns->cache);
    zl_slab_fini(&dns->pending_slab);
    zl_slab_fini(&dns->tcp_client_slab);
    zl_slab_fini(&dns->port_slab);
    free(dns);
    t->dns = NULL;
}
