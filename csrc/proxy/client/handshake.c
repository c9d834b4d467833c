/* SPDX-License-Identifier: Apache-2.0 */
/* A client is in `waiting` while it has unread input, in `begun` while it must send its next flight, otherwise in
 * neither. Both lists are limited. When one is full, the client that has waited longest is closed, because a new client
 * is more likely to be still interested. */
#include "proxy/client/handshake.h"

#include "base/assert.h"
#include "base/clock.h"
#include "proxy/client/driver.h"
#include "proxy/client/frontend_h1.h"
#include "proxy/records/events.h"
#include "proxy/routing/route.h"
#include "proxy/thread/listener.h"
#include "proxy/thread/thread.h"
#include "zl/err.h"

#define WAITING_MAX  1024                    /* waiting clients: 1.2 s at 0.6 ms each and half of the CPU time */
#define BEGUN_MAX    512                     /* handshakes in progress; each uses about 40 KiB in OpenSSL */
#define SHARE_MAX_NS (1000 * UINT64_C(1000)) /* limits the length of a turn, since a request takes several turns */

void zl_handshakes_init(struct zl_handshakes *h, uint64_t seed) {
    *h = (struct zl_handshakes){.missing_certificates.seed = seed};
    zl_list_init(&h->waiting);
    zl_list_init(&h->begun);
}

/* --- choose the certificate --- */

static uint32_t find_challenge_certificate(const struct zl_snapshot *s, struct zl_str name) {
    for (uint32_t i = 0; i < zl_snapshot_count(s, ZL_SECTION_CHALLENGES); i++) {
        const struct zl_snapshot_challenge *c = &s->challenges[i];
        if (c->kind == ZL_CHALLENGE_TLS_ALPN_01 && zl_str_eq(zl_snapshot_str(s, c->host_offset, c->host_bytes), name))
            return c->certificate;
    }
    return ZL_SNAPSHOT_NONE;
}

static void apply_host_settings(const struct zl_routing *routing, const struct zl_snapshot_host *host,
                                struct zl_tls_offer *offer) {
    if (host->client_auth != ZL_CLIENT_AUTH_NONE) {
        offer->authority = routing->certificates.authorities[host->authority];
        offer->authority_key = routing->snapshot.authorities[host->authority].key;
        offer->verify = host->client_auth; /* the two enums have the same values */
        if (offer->authority == NULL)
            offer->context = NULL; /* the authority could not be loaded, so no client can be verified: refuse all */
    }
    offer->min_version = host->min_tls;
}

/* Return a certificate of any host of the listener, for clients that name no host or an unknown one, such as a load
 * balancer's probe or https://ADDRESS/. The request will name the host. */
static uint32_t find_any_certificate(const struct zl_routing *routing, const struct zl_snapshot_listener *l) {
    uint32_t count = l->host_exact_count + l->host_wildcard_count + l->host_any_count;
    for (uint32_t i = 0; i < count; i++) {
        uint32_t index = routing->snapshot.hosts[l->host_first + i].certificate;
        if (index != ZL_SNAPSHOT_NONE && routing->certificates.contexts[index] != NULL)
            return index;
    }
    return ZL_SNAPSHOT_NONE;
}

/* Report that a host has a route but no certificate: one may be issued on demand. */
static void report_missing_certificate(struct zl_thread *t, struct zl_str name) {
    if (zl_missing_certificates_should_report(&t->clients->handshakes.missing_certificates, name, t->loop.now_ns))
        zl_thread_emit_event(t, (struct zl_event){.code = ZL_EVENT_CERTIFICATE_MISSING}, name);
}

/* Return the host that the client means. Clients of a virtual address mean its service, whatever hosts that has. */
static const struct zl_snapshot_host *find_named_host(const struct zl_snapshot *s, const struct zl_client *c,
                                                      struct zl_str name) {
    uint32_t listener = c->listener->index;
    const struct zl_snapshot_host *host = NULL;
    if (name.len == 0 && (s->listeners[listener].flags & ZL_LISTENER_FREEBIND) == 0) {
        char local[ZL_ADDRESS_TEXT_BYTES + 2];
        host = zl_route_find_address(s, listener, zl_str_of(local, zl_client_local_host(c, local)));
    }
    return host != NULL ? host : zl_route_find_host(s, listener, name);
}

static_assert((int)ZL_TLS_VERIFY_OPTIONAL == (int)ZL_CLIENT_AUTH_OPTIONAL &&
                  (int)ZL_TLS_VERIFY_REQUIRE == (int)ZL_CLIENT_AUTH_REQUIRE,
              "snapshots and offers use the same values");

void zl_handshake_choose_certificate(struct zl_tls_thread *thread, void *owner, const struct zl_tls_hello *hello,
                                     struct zl_tls_offer *offer) {
    struct zl_thread *t = ZL_CONTAINER_OF(thread, struct zl_thread, tls);
    const struct zl_client *c = owner;
    const struct zl_routing *routing = t->routing;
    if (routing == NULL || c->listener->index == ZL_LISTENER_NONE)
        return;
    const struct zl_snapshot *s = &routing->snapshot;
    const struct zl_snapshot_listener *l = &s->listeners[c->listener->index];
    const struct zl_snapshot_host *host = find_named_host(s, c, hello->name);
    if (c->state == ZL_CLIENT_QUIC && host != NULL && (host->flags & ZL_HOST_HTTP3) == 0)
        return;
    uint32_t index = l->certificate;
    if (hello->is_challenge)
        index = find_challenge_certificate(s, hello->name);
    else if (host != NULL && host->certificate != ZL_SNAPSHOT_NONE)
        index = host->certificate;
    else if (host == NULL && index == ZL_SNAPSHOT_NONE)
        index = find_any_certificate(routing, l);
    if (index == ZL_SNAPSHOT_NONE || routing->certificates.contexts[index] == NULL) {
        zl_count(&t->counters->tls_no_certificate, 1);
        if (host != NULL && !hello->is_challenge)
            report_missing_certificate(t, hello->name);
        return;
    }
    offer->context = routing->certificates.contexts[index];
    offer->has_h2 = true;
    if (host != NULL && !hello->is_challenge)
        apply_host_settings(routing, host, offer);
}

/* --- the queue --- */

static void enter_handshake_list(struct zl_thread *t, struct zl_client *c, enum zl_handshake_place place) {
    struct zl_handshakes *h = &t->clients->handshakes;
    bool is_waiting = place == ZL_HANDSHAKE_WAITING;
    struct zl_list *list = is_waiting ? &h->waiting : &h->begun;
    uint32_t *count = is_waiting ? &h->waiting_count : &h->begun_count;
    zl_client_leave_handshakes(t, c);
    if (*count >= (is_waiting ? WAITING_MAX : BEGUN_MAX)) {
        zl_count(&t->counters->tls_failures, 1);
        zl_client_close(t, ZL_CONTAINER_OF(zl_list_first(list), struct zl_client, ready));
    }
    zl_list_push_back(list, &c->ready);
    c->handshake = place & 7u; /* the field has three bits */
    ++*count;
}

void zl_handshake_wake(struct zl_thread *t, struct zl_client *c) {
    if (c->handshake != ZL_HANDSHAKE_WAITING)
        enter_handshake_list(t, c, ZL_HANDSHAKE_WAITING);
}

void zl_handshake_count(struct zl_thread *t, const struct zl_tls *tls) {
    zl_count(&t->counters->tls_handshakes, 1);
    zl_count(&t->counters->tls_resumptions, tls->is_resumed);
    zl_count(&t->counters->tls_versions[tls->version == 3 ? ZL_TLS_13 : ZL_TLS_12], 1);
    zl_count(&t->counters->challenges, tls->is_challenge);
}

void zl_handshake_fail(struct zl_thread *t, struct zl_client *c) {
    zl_count(&t->counters->tls_failures, 1);
    zl_count(&t->counters->tls_client_refused, c->conn.tls != NULL && c->conn.tls->is_peer_refused);
    zl_client_close(t, c);
}

/* Process one flight of one client's handshake. */
static void continue_handshake_of(struct zl_thread *t, struct zl_client *c) {
    zl_client_leave_handshakes(t, c);
    if (zl_conn_flush(&c->conn, &t->blocks) != ZL_OK) {
        zl_handshake_fail(t, c);
        return;
    }
    switch (zl_conn_handshake(&c->conn, &t->blocks)) {
    case ZL_OK:
        zl_handshake_count(t, c->conn.tls);
        zl_client_start_requests(t, c);
        return;
    case ZL_EAGAIN:
        if (zl_tls_has_begun(c->conn.tls))
            enter_handshake_list(t, c, ZL_HANDSHAKE_BEGUN);
        return;
    case ZL_EVERSION:
        zl_count(&t->counters->tls_open, UINT64_MAX); /* minus one */
        zl_client_reply(t, c, ZL_REPLY_PLAIN_HTTP);
        return;
    default: zl_handshake_fail(t, c); return;
    }
}

uint64_t zl_handshakes_share_end_ns(const struct zl_thread *t) {
    uint64_t now_ns = zl_clock_now_ns();
    uint64_t share_ns = now_ns - t->loop.now_ns; /* the time that the rest of this turn took */
    return now_ns + (share_ns < SHARE_MAX_NS ? share_ns : SHARE_MAX_NS);
}

void zl_handshakes_run(struct zl_thread *t) {
    struct zl_handshakes *h = &t->clients->handshakes;
    if (!zl_handshakes_are_waiting(h))
        return;
    uint64_t until_ns = zl_handshakes_share_end_ns(t);
    do
        continue_handshake_of(t, ZL_CONTAINER_OF(zl_list_first(&h->waiting), struct zl_client, ready));
    while (zl_handshakes_are_waiting(h) && zl_clock_now_ns() < until_ns);
}
