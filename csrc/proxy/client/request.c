/* SPDX-License-Identifier: Apache-2.0 */
/* Processes the complete head of a request: finds its route, checks the endpoint's limits, assigns the IDs for logs and
 * traces, writes the head for the backend and launches the exchange. The receive buffer must be used up or copied
 * before anything else reads into it. */
#include "proxy/client/request.h"

#include <string.h>

#include "base/clock.h"
#include "base/random.h"
#include "http/connection_login.h"
#include "http/trace.h"
#include "proxy/client/client.h"
#include "proxy/client/frontend_h1.h"
#include "proxy/client/https.h"
#include "proxy/client/rules.h"
#include "proxy/exchange/auth.h"
#include "proxy/exchange/cache_steps.h"
#include "proxy/exchange/exchange.h"
#include "proxy/exchange/gzip.h"
#include "proxy/exchange/thread_exchanges.h"
#include "proxy/exchange/upload.h"
#include "proxy/records/access_log.h"
#include "proxy/routing/affinity.h"
#include "proxy/routing/monitor.h"
#include "proxy/routing/route.h"
#include "proxy/routing/trusted_proxy.h"
#include "proxy/routing/versions.h"
#include "proxy/thread/listener.h"
#include "zl/err.h"

#define FNV_OFFSET  UINT64_C(0xcbf29ce484222325)
#define FNV_PRIME   UINT64_C(0x100000001b3)
#define FIELD(text) append_field_text(fields, text, sizeof(text) - 1)
#define BIT(id)     ZL_HEADER_BIT(ZL_HEADER_##id)

/* Fields added for the backend: traceparent and X-Request-Id, each a whole line. */
#define FIELDS_MAX 160u
struct fields {
    uint64_t drop; /* ZL_HEADER_BIT of the client's fields that are not passed on */
    size_t bytes;
    uint8_t text[FIELDS_MAX];
    struct zl_sign_in_user user; /* only set if the endpoint has HTTP rules */
};

/* The client that sent the request: the connected one, or the one that a trusted proxy names. */
struct sender {
    struct zl_address address;
    struct zl_str text; /* the address, in `buffer` */
    char buffer[ZL_ADDRESS_TEXT_BYTES];
};

/* For health checks of load balancers: answered on the node's own addresses for any host, before routes and redirects.
 * A node that shuts down accepts no connections, which tells a load balancer as well. */
static const struct zl_str HEALTH_PATH = ZL_STR_INIT("/.zlayer/health");
static const struct zl_str READY_PATH = ZL_STR_INIT("/.zlayer/ready");

static bool is_public_listener(const struct zl_thread *t, const struct zl_client *c) {
    return t->routing == NULL || c->listener->index == ZL_LISTENER_NONE ||
           (t->routing->snapshot.listeners[c->listener->index].flags & ZL_LISTENER_FREEBIND) == 0;
}

static bool wants_visitors(const struct zl_thread *t, const struct zl_client *c) {
    return t->routing != NULL && c->listener->index != ZL_LISTENER_NONE &&
           (t->routing->snapshot.listeners[c->listener->index].flags & ZL_LISTENER_UNREADY) == 0;
}

/* --- describe the request --- */

struct zl_exchange *zl_exchange_new(struct zl_thread *t, struct zl_client *c, const struct zl_frontend *frontend,
                                    uint64_t head_deadline_ns) {
    struct zl_exchange *x = zl_slab_alloc(&t->exchanges->slab);
    if (x == NULL)
        return NULL;
    uint64_t now_ns = t->loop.now_ns;
    *x = (struct zl_exchange){
        .frontend = frontend, .backend.slot = ZL_BALANCE_NONE, .start_ns = now_ns, .route.epoch = t->epoch};
    x->client.owner = c;
    x->client.conn = &c->conn;
    x->client.address = &c->address;
    x->client.logins = &c->logins;
    zl_list_init(&x->backend.wait_node);
    zl_record_init(&x->record, now_ns);
    /* The deadline was set when the first bytes of the head arrived. */
    uint64_t spent_ns = head_deadline_ns == ZL_TIMER_NEVER ? 0 : now_ns + ZL_CLIENT_HEAD_NS - head_deadline_ns;
    x->record.head_us = (uint32_t)(spent_ns < UINT64_C(60) * ZL_NS_PER_S ? spent_ns / 1000 : 0);
    return x;
}

/* May the request be upgraded? Not to clear-text HTTP/2, whose requests would bypass routes and limits. */
static bool may_upgrade(const struct zl_request *r) {
    const struct zl_headers *h = &r->fields;
    bool has_body = r->body != ZL_BODY_NONE && (r->body != ZL_BODY_LENGTH || r->body_bytes > 0);
    if (!r->upgrade || has_body || (h->known & ZL_HEADER_BIT(ZL_HEADER_UPGRADE)) == 0)
        return false;
    for (uint32_t i = 0; i < h->count; i++) { /* all Upgrade fields are passed on */
        struct zl_str rest = h->headers[i].value, token;
        while (h->headers[i].id == ZL_HEADER_UPGRADE && zl_str_next_token(&rest, &token))
            if (zl_str_starts_with(token, ZL_STR("h2")) || zl_str_starts_with(token, ZL_STR("H2")))
                return false;
    }
    return true;
}

static bool takes_trailers(const struct zl_request *r) {
    const struct zl_header *te = zl_headers_find(&r->fields, ZL_HEADER_TE);
    return te != NULL && zl_str_has_token(te->value, ZL_STR("trailers"));
}

void zl_exchange_set_request(struct zl_exchange *x, const struct zl_request *r) {
    x->request.method = (uint8_t)r->method_id;
    x->request.minor = r->minor;
    x->request.is_idempotent = zl_method_is_idempotent(r->method_id);
    x->request.is_keep_alive = r->keep_alive;
    x->request.is_upgrade = may_upgrade(r);
    x->request.takes_trailers = takes_trailers(r);
    x->request.expects_continue = (r->fields.known & ZL_HEADER_BIT(ZL_HEADER_EXPECT)) != 0 && r->minor > 0;
    x->request.is_login = zl_headers_have_connection_login(&r->fields, ZL_HEADER_AUTHORIZATION);
    x->route.idle_ms = ZL_CLIENT_IDLE_MS;
    x->route.max_body_bytes = ZL_SNAPSHOT_NO_LIMIT;
    x->request.body.kind = (uint8_t)r->body;
    x->request.body.left = r->body_bytes;
    x->request.body.is_done = r->body == ZL_BODY_NONE || (r->body == ZL_BODY_LENGTH && r->body_bytes == 0);
    zl_chunk_init(&x->request.body.chunk);
}

static size_t append_record_text(struct zl_record *record, size_t at, struct zl_str value, size_t limit) {
    size_t bytes = value.len < limit ? value.len : limit;
    if (bytes > ZL_RECORD_TEXT - at)
        bytes = ZL_RECORD_TEXT - at;
    if (bytes > 0)
        memcpy(record->text + at, value.ptr, bytes);
    return bytes;
}

static enum zl_protocol protocol_of(const struct zl_exchange *x, const struct zl_request *r) {
    if (x->frontend->protocol == ZL_PROTOCOL_HTTP11)
        return r->minor == 0 ? ZL_PROTOCOL_HTTP10 : ZL_PROTOCOL_HTTP11;
    if (x->frontend->protocol == ZL_PROTOCOL_HTTP3)
        return ZL_PROTOCOL_HTTP3;
    const struct zl_header *type = zl_headers_find_name(&r->fields, ZL_STR("content-type"));
    return type != NULL && zl_str_starts_with(type->value, ZL_STR("application/grpc")) ? ZL_PROTOCOL_GRPC
                                                                                       : ZL_PROTOCOL_HTTP2;
}

static enum zl_tls_version tls_version_of(const struct zl_tls *tls) {
    return tls == NULL ? ZL_TLS_NONE : tls->version == 3 ? ZL_TLS_13 : ZL_TLS_12;
}

/* Fill in the part of the record that is known from the head. */
static void fill_record(struct zl_exchange *x, const struct zl_request *r, struct zl_str client) {
    struct zl_record *record = &x->record;
    record->method = (uint8_t)r->method_id;
    record->protocol = (uint8_t)protocol_of(x, r);
    record->tls = (uint8_t)tls_version_of(x->client.conn->tls);
    record->target_bytes = (uint16_t)(r->target.len < UINT16_MAX ? r->target.len : UINT16_MAX);
    record->client_bytes = (uint8_t)append_record_text(record, 0, client, client.len);
    record->host_bytes = (uint8_t)append_record_text(record, record->client_bytes, r->host, ZL_EXCHANGE_HOST_BYTES);
    record->kept_bytes = (uint8_t)append_record_text(record, (size_t)record->client_bytes + record->host_bytes,
                                                     r->target, ZL_RECORD_TEXT);
}

/* --- trace and request ID --- */

static void append_field_text(struct fields *fields, const void *text, size_t bytes) {
    memcpy(fields->text + fields->bytes, text, bytes);
    fields->bytes += bytes;
}

static void write_random_id(struct zl_thread *t, uint8_t *out, size_t bytes) {
    for (size_t at = 0; at < bytes; at += 8) {
        uint64_t word = zl_random_next(&t->random) | 1; /* an ID of zeros is invalid */
        memcpy(out + at, &word, 8);
    }
}

/* Parse the traceparent. More than one is invalid (W3C Trace Context §3.2.2.1). */
static bool read_trace(const struct zl_headers *h, struct zl_trace *trace) {
    const struct zl_header *only = NULL;
    if ((h->known & BIT(TRACEPARENT)) == 0)
        return false;
    for (uint32_t i = 0; i < h->count; i++)
        if (h->headers[i].id == ZL_HEADER_TRACEPARENT) {
            if (only != NULL)
                return false;
            only = &h->headers[i];
        }
    return only != NULL && zl_trace_parse(only->value, trace);
}

/* Assign the trace ID. If the endpoint takes part in traces, add a span between the caller's and the backend's. */
static void add_trace_field(struct zl_thread *t, struct zl_exchange *x, const struct zl_request *r, uint32_t sample,
                            struct fields *fields) {
    struct zl_record *record = &x->record;
    struct zl_trace trace = {0};
    bool has_trace = read_trace(&r->fields, &trace);
    if (has_trace) {
        memcpy(record->trace_id, trace.trace_id, sizeof record->trace_id);
        memcpy(record->parent_id, trace.parent_id, sizeof record->parent_id);
        record->flags |= ZL_RECORD_TRACED;
    } else {
        write_random_id(t, record->trace_id, sizeof record->trace_id);
    }
    if (sample == 0)
        return; /* the client's trace fields are passed on unchanged */
    write_random_id(t, record->span_id, sizeof record->span_id);
    if (!has_trace) {
        memcpy(trace.trace_id, record->trace_id, sizeof trace.trace_id);
        trace.flags = t->trace_turn++ % sample == 0 ? ZL_TRACE_SAMPLED : 0;
        fields->drop |= BIT(TRACESTATE);
    }
    memcpy(trace.parent_id, record->span_id, sizeof trace.parent_id);
    if ((trace.flags & ZL_TRACE_SAMPLED) != 0)
        record->flags |= ZL_RECORD_SAMPLED;
    fields->drop |= BIT(TRACEPARENT);
    FIELD("traceparent: ");
    zl_trace_write(&trace, fields->text + fields->bytes);
    fields->bytes += ZL_TRACE_BYTES;
    FIELD("\r\n");
}

static uint64_t hash_text(struct zl_str text) {
    uint64_t hash = FNV_OFFSET;
    for (size_t i = 0; i < text.len; i++)
        hash = (hash ^ text.ptr[i]) * FNV_PRIME;
    return hash;
}

/* Return the client's request ID if it is valid. Otherwise add one that equals the trace ID, and return an empty
 * string. */
static struct zl_str add_request_id_field(struct zl_exchange *x, const struct zl_request *r, struct fields *fields) {
    const struct zl_header *given = zl_headers_find(&r->fields, ZL_HEADER_X_REQUEST_ID);
    if (given != NULL && zl_request_id_is_good(given->value)) {
        x->record.request_hash = hash_text(given->value);
        return given->value;
    }
    fields->drop |= BIT(X_REQUEST_ID);
    FIELD("X-Request-Id: ");
    zl_trace_hex(fields->text + fields->bytes, x->record.trace_id, sizeof x->record.trace_id);
    fields->bytes += 2 * sizeof x->record.trace_id;
    FIELD("\r\n");
    return zl_str_of(NULL, 0);
}

static struct zl_str find_field_value(const struct zl_request *r, struct zl_str name) {
    const struct zl_header *field = zl_headers_find_name(&r->fields, name);
    return field != NULL ? field->value : zl_str_of(NULL, 0);
}

/* Store the strings for the log line and the span. Without memory neither is written. */
static void store_attributes(struct zl_thread *t, struct zl_exchange *x, const struct zl_request *r,
                             const struct zl_snapshot_endpoint *endpoint, uint8_t log, struct zl_str request_id) {
    size_t capacity;
    struct zl_attributes *a = zl_block_alloc(&t->blocks, ZL_ATTRIBUTES_BYTES, &capacity);
    if (a == NULL)
        return;
    zl_attributes_init(a);
    a->log = log;
    zl_attributes_put(a, ZL_ATTRIBUTE_ENDPOINT,
                      zl_snapshot_str(&t->routing->snapshot, endpoint->name_offset, endpoint->name_bytes));
    zl_attributes_put(a, ZL_ATTRIBUTE_METHOD, r->method);
    zl_attributes_put(a, ZL_ATTRIBUTE_HOST, r->host);
    zl_attributes_put(a, ZL_ATTRIBUTE_TARGET, r->target);
    zl_attributes_put(a, ZL_ATTRIBUTE_REQUEST_ID, request_id);
    zl_attributes_put(a, ZL_ATTRIBUTE_AGENT, find_field_value(r, ZL_STR("user-agent")));
    zl_attributes_put(a, ZL_ATTRIBUTE_REFERER, find_field_value(r, ZL_STR("referer")));
    x->attributes = a;
    x->attributes_capacity = (uint32_t)capacity;
}

/* The endpoint is known: assign the IDs and decide whether the request is logged. */
static void assign_ids(struct zl_thread *t, struct zl_exchange *x, const struct zl_request *r,
                       const struct zl_snapshot_endpoint *endpoint, struct fields *fields) {
    fields->drop = 0;
    fields->bytes = 0;
    x->record.endpoint_key = endpoint->key;
    x->record.routed_us = zl_exchange_elapsed_us(t, x);
    add_trace_field(t, x, r, endpoint->trace_sample, fields);
    struct zl_str request_id = add_request_id_field(x, r, fields);
    bool is_logged = endpoint->access_log != ZL_ACCESS_LOG_OFF && t->log != NULL &&
                     (endpoint->access_sample <= 1 || t->log_turn++ % endpoint->access_sample == 0);
    if (is_logged || (x->record.flags & ZL_RECORD_SAMPLED) != 0)
        store_attributes(t, x, r, endpoint, is_logged ? endpoint->access_log : ZL_ACCESS_LOG_OFF, request_id);
}

/* --- route and limits --- */

static void apply_route(struct zl_thread *t, struct zl_exchange *x, const struct zl_snapshot_route *route,
                        const struct zl_snapshot_endpoint *endpoint) {
    x->route.set = route->set;
    x->route.endpoint_slot = endpoint->slot;
    x->route.counters = zl_thread_endpoint_counters(t, endpoint->slot, endpoint->key);
    x->route.connect_ms = route->connect_ms;
    x->route.request_ms = route->request_ms;
    x->route.idle_ms = route->idle_ms;
    x->route.max_body_bytes = route->max_body_bytes;
    x->backend.retries_left = (uint8_t)route->retries;
    x->client.owner->idle_ms = route->idle_ms;
    x->route.min_rate_bytes = endpoint->min_rate_bytes;
    zl_count(&x->route.counters->open, 1);
}

/* Check what the endpoint allows its clients. Returns false if the exchange has ended with a reply. */
static bool check_endpoint_limits(struct zl_thread *t, struct zl_exchange *x, const struct zl_request *r,
                                  const struct zl_snapshot_endpoint *endpoint, const struct zl_address *sender) {
    if (endpoint->max_head_bytes != 0 && r->head_bytes > endpoint->max_head_bytes) {
        zl_exchange_reply(t, x, ZL_REPLY_HEAD_TOO_LARGE);
        return false;
    }
    if ((r->body == ZL_BODY_LENGTH ? r->body_bytes : x->request.body.bytes) > x->route.max_body_bytes) {
        zl_exchange_reply(t, x, ZL_REPLY_BODY_TOO_LARGE);
        return false;
    }
    if (endpoint->rate_milli != 0) {
        uint64_t client = zl_affinity_of_address(sender) ^ endpoint->key; /* XOR combines both hashes */
        uint64_t wait_ns = zl_rate_limiter_take(&t->shared->quota.rates, client, endpoint->rate_milli,
                                                endpoint->rate_burst, t->loop.now_ns);
        if (wait_ns != 0) {
            x->response.retry_after_s = (uint32_t)((wait_ns + ZL_NS_PER_S - 1) / ZL_NS_PER_S);
            zl_exchange_reply(t, x, ZL_REPLY_RATE_LIMITED);
            return false;
        }
    }
    if (endpoint->max_connections != 0) {
        uint32_t before;
        x->is_client_counted =
            zl_quota_acquire(&t->shared->quota.clients[endpoint->slot], endpoint->max_connections, &before);
        if (!x->is_client_counted) {
            zl_exchange_reply(t, x, ZL_REPLY_CONNECTION_LIMIT);
            return false;
        }
    }
    return true;
}

static void find_sender(struct zl_thread *t, const struct zl_client *c, const struct zl_request *r,
                        struct sender *sender) {
    sender->address = c->address;
    if (c->is_trusted && (r->fields.known & BIT(X_FORWARDED_FOR)) != 0 && c->listener->index != ZL_LISTENER_NONE)
        sender->address =
            zl_trusted_proxy_resolve_client(&t->routing->snapshot, c->listener->index, &c->address, &r->fields);
    sender->text = zl_str_of(sender->buffer, zl_address_text(&sender->address, sender->buffer));
}

/* --- write the head for the backend --- */

/* Return the local address of the connection, as the Host field for an HTTP/1.0 client that sent none. HTTP/1.1
 * requires an empty field then (RFC 9112 §3.2), but servers reject that. */
static struct zl_str format_local_address(const struct zl_client *c, char out[ZL_ADDRESS_TEXT_BYTES + 2]) {
    return zl_str_of(out, zl_client_local_host(c, out));
}

/* Write the head for the backend, and `body` behind it, to x->request.buffer. Returns 0, ZL_ETOOBIG, ZL_ENOMEM or
 * ZL_EINVAL. The head is HTTP/1.1 text for every backend, because the backend is not chosen yet and may change with a
 * retry. Nor is it known whether that backend wants the route's prefix in the path, so the buffer starts with the other
 * version of the head's start (exchange/forward.c). */
static int write_backend_request(struct zl_thread *t, struct zl_exchange *x, struct zl_request *r,
                                 const struct zl_snapshot_host *host, const struct zl_snapshot_route *route,
                                 const struct zl_snapshot_http_rule *rules, const struct fields *fields,
                                 struct zl_str sender, const uint8_t *body, size_t body_bytes, bool finish) {
    const struct zl_client *c = x->client.owner;
    char text[ZL_ADDRESS_TEXT_BYTES], local[ZL_ADDRESS_TEXT_BYTES + 2];
    struct zl_request_forward f = {
        .host = r->authority.len > 0 ? (struct zl_str){0} : format_local_address(c, local),
        .client_ip = c->is_trusted ? zl_str_of(text, zl_address_text(&c->address, text)) : sender,
        .real_ip = sender,
        .trusted = c->is_trusted,
        .proto = zl_conn_is_plain(&c->conn) ? ZL_STR("http") : ZL_STR("https"),
        .upgrade = x->request.is_upgrade,
        .body = r->body,
        .body_bytes = r->body_bytes,
        .extra_fields = zl_str_of(fields->text, fields->bytes),
        .drop = fields->drop,
    };
    if (rules != NULL) {
        f.extra_fields = zl_rules_request_fields(t, x, rules, &fields->user, r, f.extra_fields);
        f.added_prefix = zl_http_rules_added_prefix(&t->routing->snapshot, rules);
    }
    if ((r->fields.known & ZL_HEADER_BIT(ZL_HEADER_COOKIE)) != 0)
        f.extra_fields = zl_rules_hide_sessions(t, r, f.extra_fields);
    x->request.is_prefix_stripped = (route->flags & ZL_ROUTE_STRIP_PREFIX) != 0;
    if (route->path_bytes > 1)
        f.prefix = zl_snapshot_str(&t->routing->snapshot, route->path_offset, route->path_bytes);
    if (!zl_conn_is_plain(&c->conn))
        zl_https_add_client_certificate(t, x, host, &f);
    size_t head_max = zl_request_write_max(r, &f), other_start_max = f.prefix.len > 0 ? zl_request_start_max(r, &f) : 0;
    size_t size = other_start_max + head_max + body_bytes + 2;
    uint8_t *out = zl_block_alloc(&t->blocks, size, &x->request.buffer.capacity);
    if (out == NULL)
        return size > ZL_BLOCK_MAX_BYTES ? ZL_ETOOBIG : ZL_ENOMEM;
    x->request.buffer.base = out;
    if (f.prefix.len > 0) {
        f.strip = !x->request.is_prefix_stripped;
        x->request.buffer.at = (uint32_t)zl_request_write_start(r, &f, out);
        out += x->request.buffer.at;
    }
    f.strip = x->request.is_prefix_stripped;
    size_t start_bytes;
    int head = zl_request_write(r, &f, out, head_max, &start_bytes);
    if (head < 0)
        return head;
    x->request.start_bytes = x->request.buffer.at > 0 ? (uint32_t)start_bytes : 0;
    size_t bytes = (size_t)head;
    if (body_bytes > 0)
        memcpy(out + bytes, body, body_bytes);
    bytes += body_bytes;
    if (finish) {
        memcpy(out + bytes, "\r\n", 2);
        bytes += 2;
    }
    x->request.buffer.len = (uint32_t)bytes;
    x->request.is_fully_buffered = x->request.body.is_done;
    return ZL_OK;
}

/* No endpoint serves this path of the host. The reply follows the rules of the host's endpoint with the shortest path:
 * the site may have its own error page. */
static void use_site_rules(struct zl_thread *t, struct zl_exchange *x, const struct zl_request *r, uint32_t listener) {
    if (t->routing == NULL || listener == ZL_LISTENER_NONE || !is_public_listener(t, x->client.owner))
        return;
    const struct zl_snapshot *s = &t->routing->snapshot;
    const struct zl_snapshot_host *host = zl_route_find_host(s, listener, r->host);
    if (host == NULL || host->route_count == 0)
        return;
    const struct zl_snapshot_endpoint *endpoint =
        &s->endpoints[s->routes[host->route_first + host->route_count - 1].endpoint];
    const struct zl_snapshot_http_rule *rules = zl_rules_of(t, endpoint);
    x->route.endpoint_slot = endpoint->slot;
    if ((s->listeners[listener].flags & ZL_LISTENER_TLS) != 0)
        zl_https_set_hsts(x, host);
    if (rules != NULL)
        zl_rules_prepare_response(t, x, r, rules);
}

/* Return the request's route, or NULL. *listener: the listener whose hosts apply; *host: as zl_route_find. */
static const struct zl_snapshot_route *find_route(const struct zl_thread *t, const struct zl_exchange *x,
                                                  const struct zl_request *r, uint32_t *listener,
                                                  const struct zl_snapshot_host **host) {
    const struct zl_snapshot *s = &t->routing->snapshot;
    struct zl_str path = r->path.len > 0 ? r->path : ZL_STR("/");
    const struct zl_snapshot_route *route = zl_route_find(s, *listener, r->host, path, host);
    if (!x->client.owner->is_trusted || *host == NULL || ((*host)->flags & ZL_HOST_REDIRECT_HTTPS) == 0)
        return route;
    uint32_t secure = zl_https_find_forwarded_listener(t, x, r, *host);
    if (secure == ZL_SNAPSHOT_NONE)
        return route;
    *listener = secure;
    return zl_route_find(s, secure, r->host, path, host);
}

/* Return whether the endpoint treats all paths of the host alike, so that no reading of a path bypasses anything. */
static bool ignores_paths(const struct zl_thread *t, uint32_t listener, const struct zl_request *r,
                          const struct zl_snapshot_route *route) {
    const struct zl_snapshot *s = &t->routing->snapshot;
    const struct zl_snapshot_host *host = zl_route_find_host(s, listener, r->host);
    const struct zl_snapshot_endpoint *endpoint = &s->endpoints[route->endpoint];
    const struct zl_snapshot_http_rule *rules = zl_rules_of(t, endpoint);
    return host->route_count == 1 && route == &s->routes[host->route_first] && route->path_bytes == 1 &&
           route->hidden_bytes == 0 && (rules == NULL || !zl_http_rules_concern_paths(rules)) &&
           endpoint->upstream != ZL_UPSTREAM_H2C && endpoint->protocol_count == 0; /* h2c: the head is parsed again */
}

void zl_exchange_route_request(struct zl_thread *t, struct zl_exchange *x, struct zl_request *r, const uint8_t *body,
                               size_t body_bytes, bool finish) {
    const struct zl_client *c = x->client.owner;
    struct fields fields;
    struct sender sender;
    find_sender(t, c, r, &sender);
    fill_record(x, r, sender.text);
    if (r->method_id == ZL_METHOD_CONNECT) {
        x->request.is_keep_alive = false;
        zl_exchange_reply(t, x, ZL_REPLY_NOT_IMPLEMENTED);
        return;
    }
    if (zl_str_eq(r->path, HEALTH_PATH) && is_public_listener(t, c)) {
        zl_exchange_reply(t, x, ZL_REPLY_HEALTHY);
        return;
    }
    if (zl_str_eq(r->path, READY_PATH) && is_public_listener(t, c)) {
        zl_exchange_reply(t, x, wants_visitors(t, c) ? ZL_REPLY_HEALTHY : ZL_REPLY_UNREADY);
        return;
    }
    const struct zl_snapshot_route *route = NULL;
    const struct zl_snapshot_host *host = NULL;
    uint32_t listener = c->listener->index;
    if (t->routing != NULL && listener != ZL_LISTENER_NONE)
        route = find_route(t, x, r, &listener, &host);
    if (r->signed_path.len > 0 && route != NULL && ignores_paths(t, listener, r, route)) {
        r->path = r->signed_path;
    } else if (r->has_hidden_dots) {
        zl_exchange_reply(t, x, ZL_REPLY_BAD_REQUEST);
        return;
    }
    if (c->listener->has_http3 && zl_https_check_http3(t, x, r))
        return;
    bool is_forwarded = listener != c->listener->index;
    if (t->routing != NULL && (is_forwarded || zl_https_needs_check(t, x, host)) &&
        zl_https_try_reply(t, x, r, host, is_forwarded))
        return;
    if (c->listener->index == ZL_LISTENER_NONE) { /* removed; a new connection reaches the listener that replaced it */
        x->request.is_keep_alive = false;
        if (x->frontend->ask_to_reconnect != NULL)
            x->frontend->ask_to_reconnect(t, x);
    }
    if (route == NULL) {
        zl_count(&t->counters->no_route, 1);
        use_site_rules(t, x, r, listener);
        zl_exchange_reply(t, x, ZL_REPLY_NO_ROUTE);
        return;
    }
    const struct zl_snapshot *s = &t->routing->snapshot;
    const struct zl_snapshot_endpoint *endpoint = &s->endpoints[route->endpoint];
    apply_route(t, x, route, endpoint);
    assign_ids(t, x, r, endpoint, &fields);
    x->request.is_monitor = endpoint->monitors_bytes != 0 && zl_monitor_matches(s, endpoint, r);
    bool is_mixed = zl_versions_are_mixed(s, &s->sets[route->set]);
    x->request.may_ask_other = is_mixed && zl_versions_is_file_request(r);
    x->request.is_page = is_mixed && zl_versions_is_page_request(r);
    if (s->sets[route->set].lb == ZL_LB_HASH)
        x->route.hash = zl_affinity_of_request(s, &s->sets[route->set], r, zl_affinity_of_address(&sender.address));
    else if ((endpoint->flags & ZL_ENDPOINT_STICKY) != 0 && is_public_listener(t, c)) {
        x->is_sticky = true;
        x->route.hash = zl_sticky_read(&r->fields, endpoint->key);
    }
    const struct zl_snapshot_http_rule *rules = zl_rules_of(t, endpoint);
    if (rules != NULL && !is_public_listener(t, c))
        rules = NULL;
    if (rules != NULL)
        zl_rules_prepare_response(t, x, r, rules);
    x->response.may_gzip = rules != NULL && zl_http_rules_compress(rules);
    if (x->response.may_gzip)
        zl_gzip_read_accepted(x, r);
    if (rules != NULL && zl_rules_try_refuse(t, x, r, rules, &sender.address))
        return;
    if (!check_endpoint_limits(t, x, r, endpoint, &sender.address))
        return;
    const struct zl_snapshot_http_rule *auth = NULL;
    if (rules != NULL && zl_rules_try_reply(t, x, r, rules, &sender.address, &auth, &fields.user))
        return;
    if (x->request.needs_upgrade && !x->request.is_upgrade) { /* without an upgrade, the response has another meaning */
        zl_exchange_reply(t, x, ZL_REPLY_NOT_IMPLEMENTED);
        return;
    }
    if (!x->request.body.is_done || r->body == ZL_BODY_CHUNKED)
        x->request.may_collect = is_public_listener(t, c) && zl_upload_may_collect(t, x, r, endpoint);
    if (rules != NULL && t->cache != NULL)
        zl_cache_begin(t, x, r, endpoint);
    int error = write_backend_request(t, x, r, host, route, rules, &fields, sender.text, body, body_bytes, finish);
    if (error == ZL_OK && auth != NULL)
        error = zl_auth_ask(t, x, auth, r, zl_rules_client_scheme(x, r), sender.text,
                            zl_affinity_of_address(&sender.address));
    if (error != ZL_OK)
        zl_exchange_reply(t, x,
                          error == ZL_ETOOBIG   ? ZL_REPLY_HEAD_TOO_LARGE
                          : error == ZL_ECLOSED ? ZL_REPLY_AUTH_DOWN
                          : error == ZL_ENOMEM  ? ZL_REPLY_OVER_CAPACITY
                                                : ZL_REPLY_NOT_IMPLEMENTED);
    else
        x->frontend->launch(t, x);
}

void zl_client_take_request(struct zl_thread *t, struct zl_client *c, struct zl_request *r, const uint8_t *rest,
                            size_t rest_bytes, uint64_t head_deadline_ns) {
    struct zl_exchange *x = zl_exchange_new(t, c, &zl_frontend_h1, head_deadline_ns);
    if (x == NULL) {
        zl_client_reply(t, c, ZL_REPLY_OVER_CAPACITY);
        return;
    }
    c->exchange = x;
    c->state = ZL_CLIENT_EXCHANGE;
    zl_timer_clear(&c->conn.timer);
    zl_exchange_set_request(x, r);
    size_t taken, forward;
    bool is_finished;
    int error = zl_body_feed(&x->request.body, rest, rest_bytes, &taken, &forward, &is_finished);
    if (error != ZL_OK) {
        zl_count(&t->counters->protocol_errors, 1);
        zl_exchange_reply(t, x, ZL_REPLY_BAD_REQUEST);
    } else if (zl_conn_unread(&c->conn, &t->blocks, rest + taken, rest_bytes - taken) != ZL_OK) {
        zl_exchange_abort(t, x);
    } else {
        zl_exchange_route_request(t, x, r, rest, forward, is_finished);
    }
}
