/* SPDX-License-Identifier: Apache-2.0 */
#include "proxy/client/rules.h"

#include <stdio.h>
#include <string.h>

#include "base/clock.h"
#include "proxy/client/client.h"
#include "proxy/exchange/exchange.h"
#include "proxy/exchange/gzip.h"
#include "proxy/exchange/thread_exchanges.h"
#include "proxy/routing/affinity.h"
#include "zl/err.h"

/* Browsers remember a permanent redirect without limit, so that a wrong one could not be corrected. */
#define CACHED "Cache-Control: max-age=3600\r\n"

#define LOGIN_TRIES      10u                          /* wrong logins of one client that are checked at once */
#define LOGIN_RATE_MILLI 167u                         /* further ones per 1000 s: one every 6 s */
#define LOGIN_SALT       UINT64_C(0x9e3779b97f4a7c15) /* keeps these counts apart from those of limits.rate */

static const char *reason_of(uint16_t status) {
    switch (status) {
    case 301: return "Moved Permanently";
    case 302: return "Found";
    case 303: return "See Other";
    case 307: return "Temporary Redirect";
    default:  return "Permanent Redirect";
    }
}

void zl_rules_redirect(struct zl_thread *t, struct zl_exchange *x, const struct zl_request *r,
                       const struct zl_snapshot_http_rule *rule, struct zl_str scheme, uint16_t port) {
    struct zl_custom_reply *reply = &t->exchanges->custom_reply;
    bool is_permanent = rule->status == 301 || rule->status == 308;
    const char *end = is_permanent ? "\r\n" CACHED : "\r\n";
    size_t at = sizeof "Location: " - 1, room = sizeof reply->text - at - sizeof "\r\n" CACHED;
    size_t bytes = zl_http_rules_write_location(&t->routing->snapshot, rule, r, scheme, port, reply->text + at, room);
    if (bytes == 0) {
        zl_exchange_reply(t, x, ZL_REPLY_URI_TOO_LONG);
        return;
    }
    memcpy(reply->text, "Location: ", at);
    memcpy(reply->text + at + bytes, end, strlen(end) + 1);
    reply->content = (struct zl_reply_text){.status = rule->status,
                                            .reason = reason_of(rule->status),
                                            .type = "text/plain",
                                            .body = "See the address in the header Location.\n",
                                            .field = reply->text};
    zl_count(&t->counters->redirects, 1);
    zl_exchange_reply(t, x, ZL_REPLY_CUSTOM);
}

struct zl_str zl_rules_client_scheme(const struct zl_exchange *x, const struct zl_request *r) {
    const struct zl_header *proto =
        x->client.owner->is_trusted ? zl_headers_find(&r->fields, ZL_HEADER_X_FORWARDED_PROTO) : NULL;
    bool is_https = !zl_conn_is_plain(x->client.conn);
    if (proto != NULL) {
        struct zl_str rest = proto->value, first; /* each proxy of a chain may append its own */
        is_https =
            zl_str_next_token(&rest, &first) && (zl_str_eq_nocase(first, ZL_STR("https")) ||
                                                 zl_str_eq_nocase(first, ZL_STR("wss"))); /* Traefik, for WebSockets */
    }
    return is_https ? ZL_STR("https") : ZL_STR("http");
}

bool zl_rules_try_refuse(struct zl_thread *t, struct zl_exchange *x, const struct zl_request *r,
                         const struct zl_snapshot_http_rule *first, const struct zl_address *client) {
    if (zl_http_rules_find_refusal(&t->routing->snapshot, first, r, client) == NULL)
        return false;
    zl_exchange_reply(t, x, ZL_REPLY_FORBIDDEN);
    return true;
}

static void send_text(struct zl_thread *t, struct zl_exchange *x, const struct zl_snapshot_http_rule *rule) {
    static const char *const TYPES[] = {"text/plain; charset=utf-8", "text/html; charset=utf-8", "application/json",
                                        "application/xml"};
    struct zl_custom_reply *reply = &t->exchanges->custom_reply;
    static_assert(ZL_SNAPSHOT_MAX_RULE_BYTES < ZL_CUSTOM_REPLY_BYTES, "every text fits");
    if (rule->value_bytes > 0)
        memcpy(reply->text, t->routing->snapshot.strings + rule->value_offset, rule->value_bytes);
    reply->text[rule->value_bytes] = 0;
    reply->content = (struct zl_reply_text){.status = 200,
                                            .reason = "OK",
                                            .type = TYPES[rule->flags],
                                            .body = reply->text,
                                            .field = "",
                                            .is_content = true};
    if (rule->kind == ZL_RULE_MAINTENANCE)
        reply->content = (struct zl_reply_text){.status = 503,
                                                .reason = "Service Unavailable",
                                                .type = TYPES[ZL_RULE_HTML],
                                                .body = reply->text,
                                                .field = "Retry-After: 60\r\nCache-Control: no-store\r\n"};
    zl_exchange_reply(t, x, ZL_REPLY_CUSTOM);
}

/* Allow what the browser asks for, if the page has an allowed origin. own_fields.c adds the origin. */
static void answer_preflight(struct zl_thread *t, struct zl_exchange *x, const struct zl_request *r,
                             const struct zl_snapshot_http_rule *rule) {
    static const char ALLOW[] = "Access-Control-Allow-Headers: ";
    struct zl_custom_reply *reply = &t->exchanges->custom_reply;
    const struct zl_header *asked = zl_headers_find_name(&r->fields, ZL_STR("access-control-request-headers"));
    if (x->response.cors_origin == 0) {
        zl_exchange_reply(t, x, ZL_REPLY_FORBIDDEN);
        return;
    }
    char *end = mempcpy(reply->text, t->routing->snapshot.strings + rule->value_offset, rule->value_bytes);
    if (rule->flags == ZL_RULE_ANY_FIELD && asked != NULL && asked->value.len > 0 &&
        asked->value.len + sizeof ALLOW + 2 < (size_t)(reply->text + sizeof reply->text - end)) {
        end = mempcpy(end, ALLOW, sizeof ALLOW - 1);
        end = mempcpy(end, asked->value.ptr, asked->value.len);
        end = mempcpy(end, "\r\n", 2);
    }
    *end = 0;
    reply->content =
        (struct zl_reply_text){.status = 200, .reason = "OK", .type = "text/plain", .body = "", .field = reply->text};
    zl_exchange_reply(t, x, ZL_REPLY_CUSTOM);
}

/* Let the request continue if it has a valid login. Wrong ones are counted per client, so that passwords cannot be
 * guessed: after too many, even a valid one is refused for a while. */
static bool check_login(struct zl_thread *t, struct zl_exchange *x, const struct zl_request *r,
                        const struct zl_snapshot_http_rule *rule, const struct zl_address *client) {
    struct zl_rate_limiter *rates = &t->shared->quota.rates;
    uint64_t key = zl_affinity_of_address(client) ^ x->record.endpoint_key ^ LOGIN_SALT, now_ns = t->loop.now_ns;
    bool has_login = zl_http_rules_basic_credentials(r).len > 0; /* a token of the app is no guessed password */
    uint64_t wait_ns = has_login ? zl_rate_limiter_peek(rates, key, LOGIN_RATE_MILLI, LOGIN_TRIES, now_ns) : 0;
    if (wait_ns != 0) {
        x->response.retry_after_s = (uint32_t)(wait_ns / ZL_NS_PER_S) + 1;
        zl_exchange_reply(t, x, ZL_REPLY_RATE_LIMITED);
        return false;
    }
    if (has_login && zl_http_rules_know_login(&t->routing->snapshot, rule, r))
        return true;
    if (has_login)
        zl_rate_limiter_take(rates, key, LOGIN_RATE_MILLI, LOGIN_TRIES, now_ns);
    zl_exchange_reply(t, x, ZL_REPLY_UNAUTHORIZED);
    return false;
}

bool zl_rules_try_reply(struct zl_thread *t, struct zl_exchange *x, const struct zl_request *r,
                        const struct zl_snapshot_http_rule *first, const struct zl_address *client,
                        const struct zl_snapshot_http_rule **auth, struct zl_sign_in_user *user) {
    const struct zl_snapshot *s = &t->routing->snapshot;
    const struct zl_snapshot_http_rule *rule = zl_http_rules_find_reply(s, first, r, client);
    *auth = NULL;
    user->bytes = 0;
    if (rule == NULL)
        return false;
    if (rule->kind == ZL_RULE_FORWARD_AUTH) {
        uint64_t now_s = zl_clock_read_ns(CLOCK_REALTIME_COARSE) / ZL_NS_PER_S; /* no system call */
        zl_http_rules_find_user(s, first, r, now_s, &t->exchanges->sign_in_keys, user);
        *auth = user->bytes == 0 ? rule : NULL;
        return false;
    }
    if (rule->kind == ZL_RULE_LOGIN)
        return !check_login(t, x, r, rule, client);
    if (rule->kind == ZL_RULE_PREFLIGHT)
        answer_preflight(t, x, r, rule);
    else if (rule->kind == ZL_RULE_RESPOND || rule->kind == ZL_RULE_MAINTENANCE)
        send_text(t, x, rule);
    else
        zl_rules_redirect(t, x, r, rule, zl_rules_client_scheme(x, r), r->port);
    return true;
}

void zl_rules_prepare_response(struct zl_thread *t, struct zl_exchange *x, const struct zl_request *r,
                               const struct zl_snapshot_http_rule *first) {
    struct zl_str matched;
    x->response.has_rules = zl_http_rules_concern_responses(first);
    x->response.cors_origin = zl_http_rules_match_origin(&t->routing->snapshot, first, r, &matched);
    if (matched.len == 0)
        return;
    char line[ZL_CORS_FIELDS_BYTES];
    int bytes = snprintf(line, sizeof line, "Access-Control-Allow-Origin: %.*s\r\n", (int)matched.len,
                         (const char *)matched.ptr);
    if (zl_pending_append(&x->response.saved_fields, &t->blocks, (const uint8_t *)line, (size_t)bytes) != ZL_OK)
        x->response.cors_origin = 0;
}

struct zl_str zl_rules_request_fields(struct zl_thread *t, struct zl_exchange *x,
                                      const struct zl_snapshot_http_rule *first, const struct zl_sign_in_user *user,
                                      struct zl_request *r, struct zl_str lines) {
    const struct zl_snapshot *s = &t->routing->snapshot;
    char *text = t->exchanges->own_fields;
    size_t bytes = lines.len;
    if (first->kind > ZL_RULE_SIGNED_IN) /* no rule changes the head */
        return lines;
    memcpy(text, lines.ptr, lines.len);
    x->request.closes_conn = zl_http_rules_close_connection(s, first);
    if (x->request.closes_conn && !x->request.is_upgrade)
        bytes = (size_t)(stpcpy(text + bytes, "Connection: close\r\n") - text);
    if (user->bytes > 0)
        bytes += zl_http_rules_write_user(s, first, user, text + bytes, ZL_OWN_FIELDS_BYTES - bytes);
    bytes += zl_http_rules_change_request(s, first, &r->fields, text + bytes, ZL_OWN_FIELDS_BYTES - bytes);
    if (x->response.may_gzip)
        bytes += zl_gzip_restore_etags(x, &r->fields, text + bytes, ZL_OWN_FIELDS_BYTES - bytes);
    bytes += zl_http_rules_hide_cookies(s, first, &r->fields, text + bytes, ZL_OWN_FIELDS_BYTES - bytes);
    return zl_str_of(text, bytes);
}

struct zl_str zl_rules_hide_sessions(struct zl_thread *t, struct zl_request *r, struct zl_str lines) {
    struct zl_headers *h = &r->fields;
    for (uint32_t i = 0; i < h->count; i++)
        if (h->headers[i].id == ZL_HEADER_COOKIE && zl_http_rules_has_session(h->headers[i].value)) {
            char *text = memmove(t->exchanges->own_fields, lines.ptr, lines.len); /* the lines may be there already */
            size_t bytes = zl_http_rules_hide_sessions(h, text + lines.len, ZL_OWN_FIELDS_BYTES - lines.len);
            return zl_str_of(text, lines.len + bytes);
        }
    return lines;
}
