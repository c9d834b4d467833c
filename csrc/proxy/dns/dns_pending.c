/* SPDX-License-Identifier: Apache-2.0 */
/* Each query to a resolver has its own socket and a random id, so that an attacker who forges answers must guess both
 * (RFC 5452 §9.2). After a second without an answer the next resolver is asked.
 *
 * Resolvers may know different names: often the first one knows a company's internal names, and the next one is public.
 * So they are asked in the order of resolv.conf(5), and only one that fails its probe (dns_probe.h) is asked last. */
#include "proxy/dns/dns_pending.h"

#include <errno.h>
#include <sys/random.h>
#include <sys/socket.h>

#include "base/clock.h"
#include "proxy/dns/dns.h"
#include "proxy/dns/dns_tcp.h"
#include "proxy/thread/thread.h"
#include "zl/err.h"

#define PENDING_MAX            1024u /* pending queries per thread; each has a descriptor */
#define PENDING_PER_CLIENT_MAX 256u  /* pending queries per client, so that one client cannot use up PENDING_MAX */
#define TRIES_MAX              4u    /* about 4 s in total: clients wait for 5 s (resolv.conf(5)) */
#define WAIT_NS                ZL_NS_PER_S

enum query_state {
    QUERY_AWAITS_SNAPSHOT, /* waits for a snapshot that knows the client */
    QUERY_UDP,             /* `conn` is a UDP socket, of which only the descriptor is used */
    QUERY_TCP_CONNECTING,  /* connects over TCP, because the answer is too long for UDP */
    QUERY_TCP,
    QUERY_CLOSED,
};

struct pending_query {
    struct zl_conn conn; /* connection to the resolver; its timer runs in every state */
    struct zl_list node; /* in dns->pending */
    struct zl_dns_client client;
    struct zl_dns_query query;
    uint16_t id;
    uint8_t share;
    uint8_t state; /* enum query_state */
    uint8_t tries;
    uint8_t resolver;                    /* index of the resolver */
    uint8_t asked;                       /* bit set of the resolvers asked so far */
    uint8_t message[ZL_DNS_QUERY_BYTES]; /* the client's message up to the end of the question */
};

static_assert(ZL_NAMES_MAX_RESOLVERS <= 8, "bits of `asked`");

void zl_dns_pending_init(struct zl_dns *dns) { zl_slab_init(&dns->pending_slab, sizeof(struct pending_query)); }

static void release_query(struct zl_loop *loop, struct zl_retired *retired) {
    struct zl_thread *t = zl_thread_of(loop);
    zl_slab_free(&t->dns->pending_slab, ZL_CONTAINER_OF(retired, struct pending_query, conn.retired));
}

static void close_query(struct zl_thread *t, struct pending_query *pending) {
    pending->state = QUERY_CLOSED;
    zl_conn_fini(&pending->conn, &t->blocks);
    zl_list_remove(&pending->node);
    t->dns->pending_count--;
    t->dns->shares[pending->share]--;
    if (pending->client.tcp_client != NULL)
        pending->client.tcp_client->pending--;
    else
        zl_dns_port_unref(t, pending->client.port);
    zl_loop_retire(&t->loop, &pending->conn.retired, release_query);
}

/* Send the answer in `message` and close the query. NULL: no resolver has answered; then the client gets SERVFAIL. */
static void answer_client(struct zl_thread *t, struct pending_query *pending, uint8_t *message, size_t bytes) {
    uint8_t own[2 + ZL_DNS_QUERY_BYTES];
    if (message == NULL) {
        message = own + 2;
        memcpy(message, pending->message, pending->query.end);
        bytes = zl_dns_write_error(message, &pending->query, ZL_DNS_SERVFAIL);
        zl_count(&t->counters->dns_failed, 1);
    }
    struct zl_dns_client client = pending->client;
    if (client.tcp_client == NULL)
        client.port->refs++; /* keeps the socket open until the answer is sent */
    close_query(t, pending);
    zl_dns_send(t, &client, message, bytes);
    if (client.tcp_client == NULL)
        zl_dns_port_unref(t, client.port);
    else
        /* the client may have been paused because it had too many pending queries */
        zl_dns_tcp_run(t, client.tcp_client);
}

static void start_timeout(struct zl_thread *t, struct pending_query *pending) {
    zl_timer_set(&t->loop.wheel, &pending->conn.timer, t->loop.now_ns + WAIT_NS);
}

/* Close the connection to the resolver, so that another can be opened. */
static void reset_socket(struct zl_thread *t, struct pending_query *pending) {
    zl_conn_fini(&pending->conn, &t->blocks);
    zl_conn_init(&pending->conn, ZL_ROLE_DNS_PENDING);
}

static struct zl_address address_of(const struct zl_names_resolver *r) {
    struct zl_address address = {.port = r->port, .family = r->family};
    memcpy(address.ip, r->address, sizeof address.ip);
    return address;
}

/* Return the first resolver that was not asked yet and is not silent, else the first not asked yet, else the next one
 * in turn. */
static uint8_t choose_resolver(const struct zl_thread *t, const struct pending_query *pending) {
    const struct zl_dns *dns = t->dns;
    for (int is_any = 0; is_any < 2; is_any++)
        for (uint8_t i = 0; i < dns->resolver_count; i++)
            if ((pending->asked >> i & 1) == 0 && (is_any || !zl_dns_probe_is_silent(&dns->probes[i])))
                return i;
    return (uint8_t)((pending->resolver + 1u) % dns->resolver_count);
}

static void on_datagram(struct zl_loop *loop, struct zl_watch *watch, uint32_t events);
static void on_tcp_event(struct zl_loop *loop, struct zl_watch *watch, uint32_t events);

/* Open a UDP socket to this resolver, or keep the open one if it leads there. */
static bool open_udp_socket(struct zl_thread *t, struct pending_query *pending, uint8_t resolver) {
    if (pending->state == QUERY_UDP && pending->resolver == resolver && pending->conn.watch.fd != -1)
        return true;
    reset_socket(t, pending);
    struct zl_address address = address_of(&t->dns->resolvers[resolver]);
    int fd = zl_datagram_connect(&address);
    pending->state = QUERY_UDP;
    pending->resolver = resolver;
    return fd != -1 && zl_loop_add(&t->loop, &pending->conn.watch, fd, ZL_LOOP_LEVEL, on_datagram) == ZL_OK;
}

/* Ask the next resolver. Return false if none is left. */
static bool try_next(struct zl_thread *t, struct pending_query *pending) {
    uint8_t out[ZL_DNS_QUERY_BYTES];
    size_t bytes = zl_dns_write_query(out, &pending->query, pending->message, pending->id);
    while (t->dns->resolver_count > 0 && pending->tries < TRIES_MAX) {
        uint8_t resolver = choose_resolver(t, pending);
        pending->tries++;
        pending->asked |= (uint8_t)(1u << resolver);
        if (open_udp_socket(t, pending, resolver) &&
            send(pending->conn.watch.fd, out, bytes, MSG_NOSIGNAL) == (ssize_t)bytes) {
            start_timeout(t, pending);
            return true;
        }
    }
    return false;
}

static bool has_untried_resolver(const struct zl_thread *t, const struct pending_query *pending) {
    return pending->tries < TRIES_MAX && pending->asked != (1u << t->dns->resolver_count) - 1;
}

static void probe_resolver(struct zl_thread *t, uint8_t resolver) {
    if (resolver + 1u >= t->dns->resolver_count)
        return; /* no later resolver could be asked in its place */
    struct zl_address address = address_of(&t->dns->resolvers[resolver]);
    zl_dns_probe_start(t, &t->dns->probes[resolver], &address);
}

/* Called when the resolver cannot be reached or did not answer. */
static void try_next_or_fail(struct zl_thread *t, struct pending_query *pending) {
    if (!try_next(t, pending))
        answer_client(t, pending, NULL, 0);
}

static bool start_tcp(struct zl_thread *t, struct pending_query *pending) {
    reset_socket(t, pending);
    struct zl_address address = address_of(&t->dns->resolvers[pending->resolver]);
    int fd = zl_socket_connect(&address);
    pending->state = QUERY_TCP_CONNECTING;
    start_timeout(t, pending);
    return fd != -1 && zl_loop_add(&t->loop, &pending->conn.watch, fd, ZL_LOOP_EDGE, on_tcp_event) == ZL_OK;
}

/* Handle a message from the resolver. `message` has room for ZL_DNS_OPT_BYTES more, and the two bytes before it may be
 * overwritten. Return false if it does not answer this query. */
static bool handle_answer(struct zl_thread *t, struct pending_query *pending, uint8_t *message, size_t bytes) {
    struct zl_dns_answer answer;
    if (!zl_dns_answer_read(&answer, &pending->query, pending->id, message, bytes))
        return false;
    zl_dns_probe_stop(t, &t->dns->probes[pending->resolver]);
    bool is_refusal = answer.code != ZL_DNS_NOERROR && answer.code != ZL_DNS_NXDOMAIN;
    if (is_refusal && has_untried_resolver(t, pending) && try_next(t, pending))
        return true;
    if (answer.is_truncated && pending->client.tcp_client != NULL && pending->state == QUERY_UDP) {
        if (!start_tcp(t, pending))
            try_next_or_fail(t, pending);
        return true;
    }
    /* negative answers of other resolvers are not cached: the first one may know the name when it answers again */
    if (!answer.is_negative || pending->resolver == 0)
        zl_dns_cache_put(&t->dns->cache, &pending->query, pending->message, message, &answer,
                         t->loop.now_ns / ZL_NS_PER_S);
    size_t max_bytes = zl_dns_max_answer_bytes(&pending->client, &pending->query);
    answer_client(t, pending, message,
                  zl_dns_answer_forward(message, answer.bytes, &pending->query, pending->message, 0, max_bytes));
    return true;
}

static void on_datagram(struct zl_loop *loop, struct zl_watch *watch, uint32_t events) {
    (void)events;
    struct zl_thread *t = zl_thread_of(loop);
    struct pending_query *pending = ZL_CONTAINER_OF(watch, struct pending_query, conn.watch);
    if (pending->state != QUERY_UDP)
        return;
    ssize_t got = recv(watch->fd, t->receive, ZL_DNS_MESSAGE_BYTES, MSG_DONTWAIT);
    if (got >= 0)
        /* ignore other messages: the right answer may still arrive */
        (void)handle_answer(t, pending, t->receive, (size_t)got);
    else if (errno != EAGAIN && errno != EINTR)
        try_next_or_fail(t, pending); /* nothing listens on the resolver's port */
}

/* Read the answer as soon as all of it has arrived. */
static void read_tcp_answer(struct zl_thread *t, struct pending_query *pending) {
    while (zl_conn_has_input(&pending->conn)) {
        ssize_t got = zl_conn_read(&pending->conn, &t->blocks, t->receive, ZL_DNS_MESSAGE_BYTES + 2);
        if (got <= 0)
            break;
        if (got >= 2 && (size_t)got >= 2u + zl_dns_load16(t->receive)) {
            if (!handle_answer(t, pending, t->receive + 2, zl_dns_load16(t->receive)))
                try_next_or_fail(t, pending);
            return;
        }
        if (zl_conn_unread(&pending->conn, &t->blocks, t->receive, (size_t)got) != ZL_OK) {
            try_next_or_fail(t, pending);
            return;
        }
        if (!pending->conn.is_readable || pending->conn.is_at_end)
            break;
    }
    if (pending->conn.is_at_end)
        try_next_or_fail(t, pending);
}

static void on_tcp_event(struct zl_loop *loop, struct zl_watch *watch, uint32_t events) {
    struct zl_thread *t = zl_thread_of(loop);
    struct pending_query *pending = ZL_CONTAINER_OF(watch, struct pending_query, conn.watch);
    zl_conn_note_events(&pending->conn, events);
    if ((events & (EPOLLERR | EPOLLHUP)) != 0 && pending->state == QUERY_TCP_CONNECTING) {
        try_next_or_fail(t, pending);
        return;
    }
    if (pending->state == QUERY_TCP_CONNECTING && pending->conn.is_writable) {
        uint8_t out[2 + ZL_DNS_QUERY_BYTES];
        size_t bytes = zl_dns_write_query(out + 2, &pending->query, pending->message, pending->id);
        zl_dns_store16(out, (uint32_t)bytes);
        pending->state = QUERY_TCP;
        if (zl_conn_send(&pending->conn, &t->blocks, out, bytes + 2, NULL) != ZL_OK) {
            try_next_or_fail(t, pending);
            return;
        }
    }
    if (pending->state == QUERY_TCP)
        read_tcp_answer(t, pending);
}

static struct pending_query *create_query(struct zl_thread *t, const struct zl_dns_client *client,
                                          const struct zl_dns_query *q, const uint8_t *message) {
    struct zl_dns *dns = t->dns;
    /* containers on a node differ in the last byte */
    uint8_t share = client->address.ip[client->address.family == 4 ? 3 : 15];
    struct pending_query *pending = dns->pending_count >= PENDING_MAX || dns->shares[share] >= PENDING_PER_CLIENT_MAX
                                        ? NULL
                                        : zl_slab_alloc(&dns->pending_slab);
    if (pending == NULL)
        return NULL;
    zl_conn_init(&pending->conn, ZL_ROLE_DNS_PENDING);
    zl_list_push_back(&dns->pending, &pending->node);
    pending->client = *client;
    pending->query = *q;
    pending->share = share;
    pending->state = QUERY_AWAITS_SNAPSHOT;
    pending->tries = pending->resolver = pending->asked = 0;
    memcpy(pending->message, message, q->end);
    dns->pending_count++;
    dns->shares[share]++;
    if (client->tcp_client != NULL)
        client->tcp_client->pending++;
    else
        client->port->refs++;
    return pending;
}

bool zl_dns_pending_ask_resolver(struct zl_thread *t, const struct zl_dns_client *client, const struct zl_dns_query *q,
                                 const uint8_t *message) {
    struct pending_query *pending = t->dns->resolver_count == 0 ? NULL : create_query(t, client, q, message);
    if (pending == NULL)
        return false;
    zl_count(&t->counters->dns_asked, 1);
    if (getrandom(&pending->id, sizeof pending->id, 0) == sizeof pending->id && try_next(t, pending))
        return true;
    close_query(t, pending);
    return false;
}

bool zl_dns_pending_await_snapshot(struct zl_thread *t, const struct zl_dns_client *client,
                                   const struct zl_dns_query *q, const uint8_t *message) {
    struct pending_query *pending = create_query(t, client, q, message);
    if (pending == NULL)
        return false;
    start_timeout(t, pending);
    return true;
}

/* Called when the snapshot knows the client, or the wait for that has timed out. */
static void answer_known_client(struct zl_thread *t, struct pending_query *pending) {
    uint8_t *message = t->scratch + 2;
    struct zl_dns_client client = pending->client;
    memcpy(message, pending->message, pending->query.end);
    size_t bytes = zl_dns_answer_query(t, &client, &pending->query, message, true);
    if (bytes > 0)
        answer_client(t, pending, message, bytes);
    else
        close_query(t, pending); /* another pending query asks a resolver */
}

/* Return a query whose client the new snapshot knows, or NULL. */
static struct pending_query *find_known(const struct zl_thread *t) {
    zl_list_each (node, &t->dns->pending) {
        struct pending_query *pending = ZL_CONTAINER_OF(node, struct pending_query, node);
        const struct zl_address *client = &pending->client.address;
        if (pending->state == QUERY_AWAITS_SNAPSHOT &&
            zl_names_find_querier(&t->routing->names, client->ip, client->family).kind != ZL_QUERIER_UNKNOWN)
            return pending;
    }
    return NULL;
}

void zl_dns_pending_apply_routing(struct zl_thread *t) {
    /* search from the start each time: answering one query may close others */
    for (struct pending_query *pending; (pending = find_known(t)) != NULL;)
        answer_known_client(t, pending);
}

void zl_dns_pending_on_timer(struct zl_thread *t, struct zl_conn *conn) {
    struct pending_query *pending = ZL_CONTAINER_OF(conn, struct pending_query, conn);
    if (pending->state == QUERY_AWAITS_SNAPSHOT) {
        answer_known_client(t, pending);
        return;
    }
    probe_resolver(t, pending->resolver);
    try_next_or_fail(t, pending);
}

void zl_dns_pending_cancel(struct zl_thread *t, struct zl_dns_tcp_client *tcp_client) {
    zl_list_each (node, &t->dns->pending) {
        struct pending_query *pending = ZL_CONTAINER_OF(node, struct pending_query, node);
        if (tcp_client == NULL || pending->client.tcp_client == tcp_client)
            close_query(t, pending);
    }
}
