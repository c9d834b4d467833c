/* SPDX-License-Identifier: Apache-2.0 */
/* Replies are constant JSON. They tell the client what to do, and nothing about the backends. */
#include "proxy/exchange/reply.h"

#include "proxy/exchange/state.h"
#include "proxy/exchange/thread_exchanges.h"

static const struct zl_reply_text ANSWERS[] = {
    [ZL_REPLY_BAD_REQUEST] = {400, "Bad Request",
                              "{\"error\":\"bad-request\",\"message\":\"The request is not valid HTTP.\"}\n", ""},
    [ZL_REPLY_NO_ROUTE] =
        {404, "Not Found",
         "{\"error\":\"no-route\",\"message\":\"No service is configured for this host and path.\"}\n", ""},
    [ZL_REPLY_BODY_TOO_LARGE] =
        {413, "Content Too Large",
         "{\"error\":\"body-too-large\",\"message\":\"The request body is larger than allowed.\"}\n", ""},
    [ZL_REPLY_URI_TOO_LONG] =
        {414, "URI Too Long",
         "{\"error\":\"uri-too-long\",\"message\":\"The request target is longer than allowed.\"}\n", ""},
    [ZL_REPLY_HEAD_TOO_LARGE] =
        {431, "Request Header Fields Too Large",
         "{\"error\":\"head-too-large\",\"message\":\"The request head is larger than allowed.\"}\n", ""},
    [ZL_REPLY_NOT_IMPLEMENTED] =
        {501, "Not Implemented",
         "{\"error\":\"not-implemented\",\"message\":\"This method or transfer coding is not supported.\"}\n", ""},
    [ZL_REPLY_BAD_GATEWAY] =
        {502, "Bad Gateway",
         "{\"error\":\"bad-gateway\",\"message\":\"The service is unreachable, or closed the connection.\"}\n", ""},
    [ZL_REPLY_NO_BACKEND] = {503, "Service Unavailable",
                             "{\"error\":\"no-backend\",\"message\":\"The service has no ready replica.\"}\n",
                             "Retry-After: 1\r\n"},
    [ZL_REPLY_OVER_CAPACITY] = {503, "Service Unavailable",
                                "{\"error\":\"over-capacity\",\"message\":\"Too many connections.\"}\n",
                                "Retry-After: 1\r\n"},
    [ZL_REPLY_TIMEOUT] = {504, "Gateway Timeout",
                          "{\"error\":\"gateway-timeout\",\"message\":\"The service did not respond in time.\"}\n", ""},
    [ZL_REPLY_VERSION] =
        {505, "HTTP Version Not Supported",
         "{\"error\":\"version-not-supported\",\"message\":\"Only HTTP/1.0 and HTTP/1.1 are supported here.\"}\n", ""},
    [ZL_REPLY_PLAIN_HTTP] =
        {400, "Bad Request",
         "{\"error\":\"plain-http\",\"message\":\"This port speaks HTTPS: use https:// in the address.\"}\n", ""},
    [ZL_REPLY_MISDIRECTED] =
        {421, "Misdirected Request",
         "{\"error\":\"misdirected\",\"message\":\"This host needs a new connection with its own server name.\"}\n",
         ""},
    [ZL_REPLY_CLIENT_TIMEOUT] =
        {408, "Request Timeout",
         "{\"error\":\"request-timeout\",\"message\":\"The request did not arrive in time.\"}\n", ""},
    [ZL_REPLY_RATE_LIMITED] =
        {429, "Too Many Requests",
         "{\"error\":\"rate-limited\",\"message\":\"Too many requests: try again after the time in Retry-After.\"}\n",
         "Retry-After: 1\r\n"},
    [ZL_REPLY_CONNECTION_LIMIT] =
        {503, "Service Unavailable",
         "{\"error\":\"over-capacity\",\"message\":\"The service has its maximum number of clients.\"}\n",
         "Retry-After: 1\r\n"},
    [ZL_REPLY_CIRCUIT] =
        {503, "Service Unavailable",
         "{\"error\":\"overloaded\",\"message\":\"Every replica has its maximum number of requests.\"}\n",
         "Retry-After: 1\r\n"},
    [ZL_REPLY_HOLD_FULL] = {503, "Service Unavailable",
                            "{\"error\":\"waking\",\"message\":\"Too many requests are waiting for a replica.\"}\n",
                            "Retry-After: 2\r\n"},
    [ZL_REPLY_HOLD_TIMEOUT] = {503, "Service Unavailable",
                               "{\"error\":\"waking\",\"message\":\"No replica became ready in time.\"}\n",
                               "Retry-After: 2\r\n"},
    [ZL_REPLY_ASLEEP] =
        {200, "OK",
         "{\"status\":\"asleep\",\"message\":\"The service is asleep. The next request of a user wakes it.\"}\n",
         "Cache-Control: no-store\r\n"},
    [ZL_REPLY_FORBIDDEN] = {403, "Forbidden",
                            "{\"error\":\"forbidden\",\"message\":\"This client has no access here.\"}\n", ""},
    [ZL_REPLY_UNAUTHORIZED] =
        {401, "Unauthorized",
         "{\"error\":\"unauthorized\",\"message\":\"This site needs a user name and password.\"}\n",
         "WWW-Authenticate: Basic realm=\"Login\", charset=\"UTF-8\"\r\n"},
    [ZL_REPLY_AUTH_DOWN] =
        {502, "Bad Gateway",
         "{\"error\":\"auth-unreachable\",\"message\":\"The service that checks logins does not respond.\"}\n", ""},
    [ZL_REPLY_UNREADY] = {503, "Service Unavailable", "{\"status\":\"not-ready\"}\n", "Cache-Control: no-store\r\n"},
    [ZL_REPLY_HEALTHY] = {200, "OK", "{\"status\":\"ok\"}\n", "Cache-Control: no-store\r\n"},
};

const struct zl_reply_text *zl_reply_text_of(const struct zl_thread *t, enum zl_reply which) {
    return which == ZL_REPLY_CUSTOM ? &t->exchanges->custom_reply.content : &ANSWERS[which];
}

static const struct zl_snapshot_http_rule *rules_of(const struct zl_thread *t, const struct zl_exchange *x) {
    const struct zl_snapshot_endpoint *endpoint = x->response.has_rules ? zl_exchange_find_endpoint(t, x) : NULL;
    return endpoint == NULL ? NULL : zl_http_rules_first(&t->routing->snapshot, endpoint->flags);
}

enum zl_reply zl_reply_find_page(struct zl_thread *t, const struct zl_exchange *x, enum zl_reply which) {
    const struct zl_snapshot_http_rule *first = rules_of(t, x);
    if (first == NULL || which == ZL_REPLY_CUSTOM || which == ZL_REPLY_BAD_REQUEST || x->request.is_grpc)
        return which;
    struct zl_custom_reply *reply = &t->exchanges->custom_reply;
    const struct zl_snapshot_http_rule *page = zl_http_rules_find_page(first, ANSWERS[which].status);
    if (page == NULL)
        return which;
    reply->content = ANSWERS[which]; /* with its header fields */
    reply->content.type = "text/html; charset=utf-8";
    reply->content.page = zl_snapshot_str(&t->routing->snapshot, page->value_offset, page->value_bytes);
    return ZL_REPLY_CUSTOM;
}

enum zl_reason zl_reply_reason(enum zl_reply refusal) {
    switch (refusal) {
    case ZL_REPLY_BAD_REQUEST:
    case ZL_REPLY_PLAIN_HTTP:       return ZL_REASON_BAD_REQUEST;
    case ZL_REPLY_FORBIDDEN:
    case ZL_REPLY_UNAUTHORIZED:
    case ZL_REPLY_MISDIRECTED:      return ZL_REASON_FORBIDDEN;
    case ZL_REPLY_ASLEEP:
    case ZL_REPLY_HEALTHY:
    case ZL_REPLY_UNREADY:
    case ZL_REPLY_CUSTOM:           return ZL_REASON_NONE; /* a successful response */
    case ZL_REPLY_NO_ROUTE:         return ZL_REASON_NO_ROUTE;
    case ZL_REPLY_BODY_TOO_LARGE:   return ZL_REASON_BODY_TOO_LARGE;
    case ZL_REPLY_URI_TOO_LONG:
    case ZL_REPLY_HEAD_TOO_LARGE:   return ZL_REASON_HEAD_TOO_LARGE;
    case ZL_REPLY_NOT_IMPLEMENTED:
    case ZL_REPLY_VERSION:          return ZL_REASON_NOT_IMPLEMENTED;
    case ZL_REPLY_AUTH_DOWN:
    case ZL_REPLY_BAD_GATEWAY:      return ZL_REASON_BACKEND_CLOSED;
    case ZL_REPLY_NO_BACKEND:       return ZL_REASON_NO_BACKEND;
    case ZL_REPLY_OVER_CAPACITY:    return ZL_REASON_CONNECTION_LIMIT;
    case ZL_REPLY_TIMEOUT:          return ZL_REASON_BACKEND_TIMEOUT;
    case ZL_REPLY_CLIENT_TIMEOUT:   return ZL_REASON_CLIENT_TIMEOUT;
    case ZL_REPLY_RATE_LIMITED:     return ZL_REASON_RATE_LIMITED;
    case ZL_REPLY_CONNECTION_LIMIT: return ZL_REASON_CONNECTION_LIMIT;
    case ZL_REPLY_CIRCUIT:          return ZL_REASON_CIRCUIT;
    case ZL_REPLY_HOLD_FULL:        return ZL_REASON_HOLD_FULL;
    case ZL_REPLY_HOLD_TIMEOUT:     return ZL_REASON_HOLD_TIMEOUT;
    }
    return ZL_REASON_INTERNAL;
}
