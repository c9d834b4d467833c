/* SPDX-License-Identifier: Apache-2.0 */
/* Replies before a request is routed, and checks that the connection meets the TLS settings of the host it asks for:
 * HTTP allows a client to reuse a connection that it made for another host. */
#include "proxy/client/https.h"

#include <stdio.h>
#include <string.h>
#include <time.h>

#include "proxy/client/client.h"
#include "proxy/client/rules.h"
#include "proxy/exchange/exchange.h"
#include "proxy/exchange/thread_exchanges.h"
#include "proxy/routing/route.h"
#include "proxy/thread/listener.h"

static const struct zl_str CHALLENGE_PATH = ZL_STR_INIT("/.well-known/acme-challenge/");

static bool send_custom_reply(struct zl_thread *t, struct zl_exchange *x, uint16_t status, const char *reason,
                              const char *type, const char *body, const char *field) {
    t->exchanges->custom_reply.content =
        (struct zl_reply_text){.status = status, .reason = reason, .type = type, .body = body, .field = field};
    zl_exchange_reply(t, x, ZL_REPLY_CUSTOM);
    return true;
}

/* Reply to an HTTP-01 challenge (RFC 8555 §8.3). Any node can reply for an order of any other node. Returns false for
 * an unknown token, which may belong to a backend. */
static bool reply_to_challenge(struct zl_thread *t, struct zl_exchange *x, const struct zl_request *r) {
    const struct zl_snapshot *s = &t->routing->snapshot;
    struct zl_str token = zl_str_of(r->path.ptr + CHALLENGE_PATH.len, r->path.len - CHALLENGE_PATH.len);
    for (uint32_t i = 0; i < zl_snapshot_count(s, ZL_SECTION_CHALLENGES); i++) {
        const struct zl_snapshot_challenge *c = &s->challenges[i];
        if (c->kind != ZL_CHALLENGE_HTTP_01 || !zl_str_eq(zl_snapshot_str(s, c->token_offset, c->token_bytes), token) ||
            !zl_str_eq_nocase(zl_snapshot_str(s, c->host_offset, c->host_bytes), r->host))
            continue;
        static_assert(ZL_SNAPSHOT_MAX_TOKEN_BYTES < ZL_CUSTOM_REPLY_BYTES, "every key authorization fits");
        memcpy(t->exchanges->custom_reply.text, s->strings + c->answer_offset, c->answer_bytes);
        t->exchanges->custom_reply.text[c->answer_bytes] = 0;
        zl_count(&t->counters->challenges, 1);
        return send_custom_reply(t, x, 200, "OK", "application/octet-stream", t->exchanges->custom_reply.text, "");
    }
    return false;
}

static bool send_redirect(struct zl_thread *t, struct zl_exchange *x, const struct zl_request *r,
                          const struct zl_snapshot_host *host) {
    const struct zl_snapshot_http_rule *canonical = zl_http_rules_first(&t->routing->snapshot, host->flags);
    if (canonical != NULL) {
        zl_rules_redirect(t, x, r, canonical, ZL_STR("https"), host->redirect_port == 443 ? 0 : host->redirect_port);
        return true;
    }
    char port[8] = "";
    if (host->redirect_port != 443)
        snprintf(port, sizeof port, ":%u", host->redirect_port);
    struct zl_str path = r->path.len > 0 && r->path.ptr[0] == '/' ? r->path : ZL_STR("/");
    bool has_query = r->query.ptr != NULL;
    int bytes = snprintf(t->exchanges->custom_reply.text, sizeof t->exchanges->custom_reply.text,
                         "Location: https://%.*s%s%.*s%s%.*s\r\n", (int)r->host.len, (const char *)r->host.ptr, port,
                         (int)path.len, (const char *)path.ptr, has_query ? "?" : "", has_query ? (int)r->query.len : 0,
                         has_query ? (const char *)r->query.ptr : "");
    if (r->host.len == 0 || bytes < 0 || (size_t)bytes >= sizeof t->exchanges->custom_reply.text) {
        zl_exchange_reply(t, x, ZL_REPLY_BAD_REQUEST);
        return true;
    }
    zl_count(&t->counters->redirects, 1);
    return send_custom_reply(t, x, 308, "Permanent Redirect", "text/plain", "This site uses HTTPS.\n",
                             t->exchanges->custom_reply.text);
}

/* Return the certificate that the client showed and this host's authority verified, or NULL. */
static const struct zl_tls_peer *find_peer_certificate(const struct zl_thread *t, const struct zl_exchange *x,
                                                       const struct zl_snapshot_host *host) {
    const struct zl_tls *tls = x->client.owner->conn.tls;
    if (tls == NULL || tls->peer == NULL || host->authority == ZL_SNAPSHOT_NONE ||
        tls->peer->authority_key != t->routing->snapshot.authorities[host->authority].key)
        return NULL;
    return tls->peer;
}

/* The certificate was valid when the connection was made. Has it expired since? */
static bool has_expired(const struct zl_tls_peer *peer) { return peer != NULL && time(NULL) > peer->ends_at; }

/* Does the connection meet this host's TLS settings? It may have been made under the name of another host, which
 * decided what the handshake asked for. If the host's client certificate is optional, a client that named no host may
 * continue without one. */
static bool meets_host_settings(const struct zl_thread *t, const struct zl_exchange *x,
                                const struct zl_snapshot_host *host) {
    const struct zl_tls *tls = x->client.owner->conn.tls;
    if (tls != NULL && tls->version < host->min_tls)
        return false;
    if (host->client_auth == ZL_CLIENT_AUTH_NONE || find_peer_certificate(t, x, host) != NULL)
        return true;
    bool was_asked = tls != NULL && tls->authority_key == t->routing->snapshot.authorities[host->authority].key;
    return host->client_auth == ZL_CLIENT_AUTH_OPTIONAL && (was_asked || tls == NULL || !tls->has_name);
}

bool zl_https_try_reply(struct zl_thread *t, struct zl_exchange *x, const struct zl_request *r,
                        const struct zl_snapshot_host *host, bool is_forwarded) {
    bool is_challenge = zl_snapshot_count(&t->routing->snapshot, ZL_SECTION_CHALLENGES) > 0 &&
                        r->path.len > CHALLENGE_PATH.len && zl_str_starts_with(r->path, CHALLENGE_PATH);
    if (is_challenge && reply_to_challenge(t, x, r))
        return true;
    if (host == NULL)
        return false;
    if ((host->flags & ZL_HOST_REDIRECT_HTTPS) != 0)
        return send_redirect(t, x, r, host);
    if (has_expired(find_peer_certificate(t, x, host))) { /* to show another certificate, the client must reconnect */
        x->request.is_keep_alive = false;
        if (x->frontend->ask_to_reconnect != NULL)
            x->frontend->ask_to_reconnect(t, x);
        zl_exchange_reply(t, x, ZL_REPLY_MISDIRECTED);
        return true;
    }
    if (is_forwarded && host->client_auth == ZL_CLIENT_AUTH_REQUIRE) {
        zl_exchange_reply(t, x, ZL_REPLY_FORBIDDEN); /* the client's handshake was with the other proxy */
        return true;
    }
    if (!meets_host_settings(t, x, host)) {
        zl_exchange_reply(t, x, ZL_REPLY_MISDIRECTED);
        return true;
    }
    if (is_forwarded || !zl_conn_is_plain(&x->client.owner->conn))
        zl_https_set_hsts(x, host);
    return false;
}

/* Return the port that the client has used. Behind NAT it differs from the listener's. 0: it is invalid. */
static uint16_t port_of_authority(const struct zl_request *r) {
    size_t at = r->authority.len;
    while (at > 0 && r->authority.ptr[at - 1] >= '0' && r->authority.ptr[at - 1] <= '9')
        at--;
    if (at == 0 || at == r->authority.len || r->authority.ptr[at - 1] != ':')
        return 443;
    uint32_t port = 0;
    for (; at < r->authority.len && port <= UINT16_MAX; at++)
        port = port * 10 + (uint32_t)(r->authority.ptr[at] - '0');
    return port <= UINT16_MAX ? (uint16_t)port : 0;
}

/* A trusted proxy would pass Alt-Svc on to its own clients, whose UDP port is the proxy's. */
bool zl_https_check_http3(struct zl_thread *t, struct zl_exchange *x, const struct zl_request *r) {
    const struct zl_client *c = x->client.owner;
    if (c->listener->index == ZL_LISTENER_NONE)
        return false;
    const struct zl_snapshot_host *host = zl_route_find_host(&t->routing->snapshot, c->listener->index, r->host);
    if (host == NULL)
        return false;
    if ((host->flags & ZL_HOST_HTTP3) != 0) {
        x->response.alt_svc_port = c->is_trusted ? 0 : port_of_authority(r);
        return false;
    }
    if (c->state != ZL_CLIENT_QUIC)
        return false;
    zl_exchange_reply(t, x, ZL_REPLY_MISDIRECTED);
    return true;
}

uint32_t zl_https_find_forwarded_listener(const struct zl_thread *t, const struct zl_exchange *x,
                                          const struct zl_request *r, const struct zl_snapshot_host *host) {
    const struct zl_snapshot *s = &t->routing->snapshot;
    const struct zl_snapshot_listener *plain = &s->listeners[x->client.owner->listener->index];
    if (!zl_str_eq(zl_rules_client_scheme(x, r), ZL_STR("https")))
        return ZL_SNAPSHOT_NONE;
    for (uint32_t i = 0; i < zl_snapshot_count(s, ZL_SECTION_LISTENERS); i++) {
        const struct zl_snapshot_listener *l = &s->listeners[i];
        if (l->port == host->redirect_port && (l->flags & ZL_LISTENER_TLS) != 0 && l->family == plain->family &&
            memcmp(l->address, plain->address, sizeof l->address) == 0)
            return i;
    }
    return ZL_SNAPSHOT_NONE;
}

void zl_https_add_client_certificate(const struct zl_thread *t, const struct zl_exchange *x,
                                     const struct zl_snapshot_host *host, struct zl_request_forward *f) {
    const struct zl_tls_peer *peer = find_peer_certificate(t, x, host);
    if (peer == NULL)
        return;
    f->client_subject = zl_str_of(peer->subject, peer->subject_bytes);
    f->client_fingerprint = zl_str_of(peer->fingerprint, sizeof peer->fingerprint);
}
