/* SPDX-License-Identifier: Apache-2.0 */
/* A line that does not fit into the thread's buffer is left out. The spec's limits are far below its size. */
#include "proxy/client/own_fields.h"

#include <stdio.h>
#include <string.h>

#include "http/cache_control.h"
#include "proxy/cache/head.h"
#include "proxy/client/rules.h"
#include "proxy/exchange/gzip.h"
#include "proxy/exchange/thread_exchanges.h"
#include "proxy/routing/affinity.h"
#include "proxy/routing/alt_svc.h"

#define NUMBER_LINE_BYTES 80 /* the longest Strict-Transport-Security or Retry-After */

struct lines {
    char *text; /* ZL_OWN_FIELDS_BYTES, of which the last ZL_CORS_FIELDS_BYTES are reserved */
    size_t bytes;
};

static size_t room_of(const struct lines *l) { return ZL_OWN_FIELDS_BYTES - ZL_CORS_FIELDS_BYTES - l->bytes; }

static void add_lines(struct lines *l, struct zl_str text) {
    if (text.len == 0 || text.len > room_of(l))
        return;
    memcpy(l->text + l->bytes, text.ptr, text.len);
    l->bytes += text.len;
}

static bool has_field(struct zl_str lines, struct zl_str name) {
    struct zl_str line;
    while (zl_str_next_line(&lines, &line))
        if (line.len > name.len && line.ptr[name.len] == ':' && zl_str_eq_nocase(zl_str_of(line.ptr, name.len), name))
            return true;
    return false;
}

static const struct zl_snapshot_http_rule *rules_of(const struct zl_thread *t, const struct zl_exchange *x) {
    const struct zl_snapshot_endpoint *endpoint = x->response.has_rules ? zl_exchange_find_endpoint(t, x) : NULL;
    return endpoint == NULL ? NULL : zl_rules_of(t, endpoint);
}

static void add_hsts(struct lines *l, const struct zl_exchange *x) {
    char line[NUMBER_LINE_BYTES];
    int bytes = snprintf(line, sizeof line, "Strict-Transport-Security: max-age=%u%s\r\n", x->response.hsts_max_age_s,
                         x->response.has_hsts_subdomains ? "; includeSubDomains" : "");
    add_lines(l, zl_str_of(line, (size_t)bytes));
}

/* An hour is short, so that browsers soon stop trying after HTTP/3 was turned off. Each response renews it. */
static void add_alt_svc(struct lines *l, const struct zl_exchange *x) {
    if (x->response.alt_svc_port == 443) {
        add_lines(l, ZL_STR("Alt-Svc: h3=\":443\"; ma=3600\r\n"));
        return;
    }
    char line[NUMBER_LINE_BYTES];
    int bytes = snprintf(line, sizeof line, "Alt-Svc: h3=\":%u\"; ma=3600\r\n", x->response.alt_svc_port);
    add_lines(l, zl_str_of(line, (size_t)bytes));
}

/* Return whether the field tells a cache how long to keep a response. CDNs prefer NAME-Cache-Control (RFC 9213). */
static bool is_caching_field(struct zl_str name) {
    static const struct zl_str END = ZL_STR_INIT("cache-control");
    static const struct zl_str OTHERS[] = {ZL_STR_INIT("expires"), ZL_STR_INIT("surrogate-control"),
                                           ZL_STR_INIT("edge-control"), ZL_STR_INIT("x-accel-expires")};
    for (size_t i = 0; i < sizeof OTHERS / sizeof *OTHERS; i++)
        if (zl_str_eq_nocase(name, OTHERS[i]))
            return true;
    return name.len >= END.len && zl_str_eq_nocase(zl_str_of(name.ptr + name.len - END.len, END.len), END);
}

/* Replace all fields for caches, in the lines and in `h`, by `no-store`. `h` may be NULL. */
static void forbid_caching(struct lines *l, struct zl_headers *h) {
    struct zl_str rest = zl_str_of(l->text, l->bytes), line;
    l->bytes = 0;
    while (zl_str_next_line(&rest, &line)) {
        const uint8_t *colon = memchr(line.ptr, ':', line.len);
        if (colon != NULL && !is_caching_field(zl_str_of(line.ptr, (size_t)(colon - line.ptr)))) {
            memmove(l->text + l->bytes, line.ptr, line.len + 1);
            l->bytes += line.len + 1;
        }
    }
    for (uint32_t i = 0; h != NULL && i < h->count; i++)
        if (is_caching_field(h->headers[i].name))
            zl_headers_remove(h, i);
    add_lines(l, ZL_STR("Cache-Control: no-store\r\n"));
}

/* --- responses of backends --- */

/* Return whether the app sets the cookie that this line sets. */
static bool is_cookie_replaced(struct zl_str line, const struct zl_headers *h) {
    static const struct zl_str START = ZL_STR_INIT("Set-Cookie: ");
    const uint8_t *equals = zl_str_starts_with(line, START) ? memchr(line.ptr, '=', line.len) : NULL;
    if (equals == NULL)
        return false;
    struct zl_str name = zl_str_of(line.ptr + START.len, (size_t)(equals - line.ptr) + 1 - START.len); /* with '=' */
    for (uint32_t i = 0; i < h->count; i++)
        if (h->headers[i].id != ZL_HEADER_REMOVED && zl_str_eq_nocase(h->headers[i].name, ZL_STR("set-cookie")) &&
            zl_str_starts_with(h->headers[i].value, name))
            return true;
    return false;
}

/* The app's response is newer than the auth service's: a cookie that a sign-out removes must not be set again. */
static void add_saved_fields(struct lines *l, const struct zl_exchange *x, const struct zl_headers *h) {
    struct zl_str rest = zl_pending_str(&x->response.saved_fields), line;
    while (zl_str_next_line(&rest, &line))
        if (!is_cookie_replaced(line, h))
            add_lines(l, zl_str_of(line.ptr, line.len + 1));
}

static void remove_unreachable_alternatives(const struct zl_thread *t, const struct zl_exchange *x,
                                            struct zl_headers *h) {
    const struct zl_snapshot_endpoint *endpoint = zl_exchange_find_endpoint(t, x);
    const struct zl_alt_svc_host host = {.name =
                                             zl_str_of(x->record.text + x->record.client_bytes, x->record.host_bytes),
                                         .is_cut = x->record.host_bytes == ZL_EXCHANGE_HOST_BYTES};
    for (uint32_t i = 0; i < h->count; i++)
        if (h->headers[i].id == ZL_HEADER_ALT_SVC &&
            (endpoint == NULL || x->response.alt_svc_port != 0 ||
             !zl_alt_svc_is_reachable(&t->routing->snapshot, endpoint, &host, h->headers[i].value)))
            zl_headers_remove(h, i);
}

static void add_cache_status(struct lines *l, enum zl_cache_result result, struct zl_headers *h) {
    for (uint32_t i = 0; result >= ZL_CACHE_METHOD && i < h->count; i++) /* heads of entries do not have the field */
        if (ZL_FIELD_IS(&h->headers[i], "zlayer-cache-control"))
            zl_headers_remove(h, i);
    add_lines(l, zl_cache_status_line(result));
}

/* Return whether a cache in front of the proxy may reuse the response with these added lines. */
static bool is_shareable(const struct zl_exchange *x, const struct zl_headers *h, struct zl_str lines) {
    struct zl_cache_control control = ZL_CACHE_CONTROL_NONE;
    bool is_read = x->request.method == ZL_METHOD_GET || x->request.method == ZL_METHOD_HEAD;
    for (uint32_t i = 0; i < h->count; i++) {
        if (ZL_FIELD_IS(&h->headers[i], "set-cookie"))
            return false;
        if (h->headers[i].id != ZL_HEADER_REMOVED && is_caching_field(h->headers[i].name))
            zl_cache_control_add(&control, h->headers[i].value);
    }
    for (struct zl_str line; zl_str_next_line(&lines, &line);) {
        const uint8_t *colon = memchr(line.ptr, ':', line.len);
        size_t name_bytes = colon != NULL ? (size_t)(colon - line.ptr) : 0;
        if (is_caching_field(zl_str_of(line.ptr, name_bytes))) /* the line ends with CR */
            zl_cache_control_add(&control, zl_str_of(colon + 1, line.len - name_bytes - 2));
    }
    bool has_lifetime = control.max_age_s > 0 || control.s_maxage_s > 0;
    return is_read && has_lifetime && !control.forbids_storing && !control.is_no_cache;
}

/* The proxy's own cache never sees this line. A CDN would give the cookie to all clients, or not store the response. */
static void add_sticky_cookie(struct lines *l, const struct zl_exchange *x, const struct zl_snapshot_http_rule *first,
                              const struct zl_headers *h) {
    char line[ZL_STICKY_LINE_BYTES];
    bool is_secure = !zl_conn_is_plain(x->client.conn);
    bool is_for_other_sites = first != NULL && zl_http_rules_allow_credentials(first);
    if (!is_shareable(x, h, zl_str_of(l->text, l->bytes)))
        add_lines(l, zl_str_of(line, zl_sticky_write(x->record.endpoint_key, x->record.backend_key, is_secure,
                                                     is_for_other_sites, line)));
}

struct zl_str zl_own_fields_of_response(struct zl_thread *t, struct zl_exchange *x, struct zl_response *r) {
    const struct zl_snapshot *s = &t->routing->snapshot;
    const struct zl_snapshot_http_rule *first = rules_of(t, x);
    struct lines l = {.text = t->exchanges->own_fields};
    if ((r->fields.known & ZL_HEADER_BIT(ZL_HEADER_ALT_SVC)) != 0)
        remove_unreachable_alternatives(t, x, &r->fields);
    if (x->response.alt_svc_port != 0)
        add_alt_svc(&l, x);
    if (x->response.hsts_max_age_s != 0 &&
        zl_headers_find_name(&r->fields, ZL_STR("strict-transport-security")) == NULL)
        add_hsts(&l, x);
    if (x->record.cache != ZL_CACHE_NONE)
        add_cache_status(&l, (enum zl_cache_result)x->record.cache, &r->fields);
    /* before the rules, which may replace what this adds */
    if ((first != NULL && x->response.may_gzip) || x->response.is_precompressed)
        l.bytes += zl_gzip_begin(t, x, r, l.text + l.bytes);
    if (first != NULL)
        l.bytes += zl_http_rules_change_response(s, first, &r->fields, l.text + l.bytes, room_of(&l));
    if (x->response.is_no_store)
        forbid_caching(&l, &r->fields);
    add_saved_fields(&l, x, &r->fields);
    if (x->response.is_from_new_backend)
        add_sticky_cookie(&l, x, first, &r->fields);
    if (first != NULL)
        l.bytes += zl_http_rules_write_cors(s, first, x->response.cors_origin, &r->fields, l.text + l.bytes);
    return zl_str_of(l.text, l.bytes);
}

/* --- replies --- */

/* Return whether a header of the endpoint's rules is true of this reply. An app's `Cache-Control: max-age=31536000`
 * would make clients keep an error for a year. */
static bool suits_reply(struct zl_str name, const struct zl_reply_text *reply) {
    if (reply->is_content)
        return !zl_str_eq(name, ZL_STR("content-encoding"));
    if (reply->status >= 400 && is_caching_field(name))
        return false;
    return !zl_str_eq(name, ZL_STR("content-encoding")) && !zl_str_eq(name, ZL_STR("content-type")) &&
           !zl_str_eq(name, ZL_STR("content-disposition"));
}

/* Add the headers of the rules. Those that the reply has already, such as Location, stay. */
static void add_rule_fields(struct lines *l, const struct zl_snapshot *s, const struct zl_snapshot_http_rule *rule,
                            const struct zl_reply_text *reply, struct zl_str *type) {
    const struct zl_str own = zl_str_of(l->text, l->bytes);
    for (; rule->kind <= ZL_RULE_RESPONSE_DEFAULT; rule++) {
        struct zl_str name = zl_snapshot_str(s, rule->name_offset, rule->name_bytes);
        struct zl_str line = zl_snapshot_str(s, rule->value_offset, rule->value_bytes);
        if (!has_field(line, name) || !suits_reply(name, reply) || has_field(own, name))
            continue;
        if (zl_str_eq(name, ZL_STR("content-type")))
            *type = zl_str_of(line.ptr + name.len + 2, line.len - name.len - 4); /* between ": " and CRLF */
        else
            add_lines(l, line);
    }
}

struct zl_str zl_own_fields_of_reply(struct zl_thread *t, const struct zl_exchange *x,
                                     const struct zl_reply_text *reply, struct zl_str *type) {
    struct lines l = {.text = t->exchanges->own_fields};
    *type = reply->type != NULL ? zl_str_of(reply->type, strlen(reply->type)) : ZL_STR("application/json");
    if (x == NULL)
        return zl_str_of(reply->field, strlen(reply->field));
    if (x->response.retry_after_s != 0)
        l.bytes = (size_t)snprintf(l.text, NUMBER_LINE_BYTES, "Retry-After: %u\r\n", x->response.retry_after_s);
    else
        add_lines(&l, zl_str_of(reply->field, strlen(reply->field)));
    if (x->response.hsts_max_age_s != 0)
        add_hsts(&l, x);
    if (x->response.alt_svc_port != 0)
        add_alt_svc(&l, x);
    const struct zl_snapshot_http_rule *first = rules_of(t, x);
    if (first != NULL)
        add_rule_fields(&l, &t->routing->snapshot, first, reply, type);
    if (x->response.is_no_store)
        forbid_caching(&l, NULL);
    add_lines(&l, zl_pending_str(&x->response.saved_fields));
    if (first != NULL)
        l.bytes +=
            zl_http_rules_write_cors(&t->routing->snapshot, first, x->response.cors_origin, NULL, l.text + l.bytes);
    return zl_str_of(l.text, l.bytes);
}
