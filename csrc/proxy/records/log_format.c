/* SPDX-License-Identifier: Apache-2.0 */
/* Lines are built without printf, because a busy proxy writes tens of thousands per second. Invariant: no line is
 * longer than ZL_LOG_LINE_MAX. Debug builds assert this, and a test uses attributes in which every byte is escaped. */
#include "proxy/records/log_format.h"

#include <time.h>

#include "base/assert.h"
#include "http/trace.h"
#include "loop/socket.h"
#include "zl/snapshot.h"

static const char HEX[] = "0123456789abcdef";

struct line {
    char *at;
};

static void put_bytes(struct line *l, const char *text, size_t bytes) {
    memcpy(l->at, text, bytes);
    l->at += bytes;
}
#define TEXT(l, literal) put_bytes(l, literal, sizeof(literal) - 1)

static void put_number(struct line *l, uint64_t n) {
    char digits[20];
    size_t at = sizeof digits;
    do {
        digits[--at] = (char)('0' + n % 10);
        n /= 10;
    } while (n > 0);
    put_bytes(l, digits + at, sizeof digits - at);
}

/* Write microseconds as milliseconds with three decimals. */
static void put_ms(struct line *l, uint64_t us) {
    put_number(l, us / 1000);
    char decimals[4] = {'.', (char)('0' + us / 100 % 10), (char)('0' + us / 10 % 10), (char)('0' + us % 10)};
    put_bytes(l, decimals, sizeof decimals);
}

static bool is_plain(uint8_t c) { return c >= 0x20 && c < 0x7f && c != '"' && c != '\\'; }

/* Write a string. Bytes that are not printable ASCII are written as `escape` and two hexadecimal digits. */
static void put_escaped(struct line *l, struct zl_str s, const char *escape, size_t escape_bytes) {
    for (size_t i = 0; i < s.len; i++) {
        uint8_t c = s.ptr[i];
        if (is_plain(c)) {
            *l->at++ = (char)c;
        } else if (c == '"' || c == '\\') {
            *l->at++ = '\\';
            *l->at++ = (char)c;
        } else {
            put_bytes(l, escape, escape_bytes);
            *l->at++ = HEX[c >> 4];
            *l->at++ = HEX[c & 15];
        }
    }
}

static void put_json(struct line *l, struct zl_str s) {
    *l->at++ = '"';
    put_escaped(l, s, "\\u00", 4);
    *l->at++ = '"';
}

static struct zl_str text_at(const struct zl_record *r, size_t at, size_t bytes) {
    if (at > ZL_RECORD_TEXT || bytes > ZL_RECORD_TEXT - at)
        return zl_str_of(NULL, 0);
    return zl_str_of(r->text + at, bytes);
}

/* --- time --- */

static void set_second(struct zl_log_clock *clock, int64_t second) {
    struct tm parts;
    time_t when = (time_t)second;
    if (second == clock->second)
        return;
    clock->second = second;
    gmtime_r(&when, &parts);
    strftime(clock->iso, sizeof clock->iso, "%Y-%m-%dT%H:%M:%S", &parts);
    /* month names of the C locale */
    strftime(clock->common, sizeof clock->common, "%d/%b/%Y:%H:%M:%S +0000", &parts);
}

/* Set the clock's texts for the time at which a request started. Return the nanoseconds within that second. */
static uint32_t split_time(struct zl_log_clock *clock, uint64_t start_ns) {
    int64_t wall_ns = (int64_t)start_ns + clock->offset_ns;
    set_second(clock, wall_ns / 1000000000);
    return (uint32_t)(wall_ns % 1000000000);
}

/* --- JSON --- */

static const char *const PROTOCOLS[ZL_PROTOCOLS] = {
    [ZL_PROTOCOL_HTTP10] = "http/1.0", [ZL_PROTOCOL_HTTP11] = "http/1.1",
    [ZL_PROTOCOL_HTTP2] = "h2",        [ZL_PROTOCOL_WEBSOCKET] = "websocket",
    [ZL_PROTOCOL_GRPC] = "grpc",       [ZL_PROTOCOL_TCP] = "tcp",
    [ZL_PROTOCOL_UDP] = "udp",         [ZL_PROTOCOL_HTTP3] = "h3",
};

static const char *const REASONS[ZL_REASONS] = {
    [ZL_REASON_BAD_REQUEST] = "bad-request",
    [ZL_REASON_NO_ROUTE] = "no-route",
    [ZL_REASON_HEAD_TOO_LARGE] = "head-too-large",
    [ZL_REASON_BODY_TOO_LARGE] = "body-too-large",
    [ZL_REASON_NOT_IMPLEMENTED] = "not-implemented",
    [ZL_REASON_FORBIDDEN] = "forbidden",
    [ZL_REASON_RATE_LIMITED] = "rate-limited",
    [ZL_REASON_CONNECTION_LIMIT] = "connection-limit",
    [ZL_REASON_MEMORY] = "memory",
    [ZL_REASON_DESCRIPTORS] = "descriptors",
    [ZL_REASON_NO_BACKEND] = "no-backend",
    [ZL_REASON_CIRCUIT] = "circuit",
    [ZL_REASON_HOLD_FULL] = "hold-full",
    [ZL_REASON_HOLD_TIMEOUT] = "hold-timeout",
    [ZL_REASON_DRAINING] = "draining",
    [ZL_REASON_CONNECT_FAILED] = "connect-failed",
    [ZL_REASON_CONNECT_TIMEOUT] = "connect-timeout",
    [ZL_REASON_BACKEND_TLS] = "backend-tls",
    [ZL_REASON_BACKEND_CLOSED] = "backend-closed",
    [ZL_REASON_BACKEND_TIMEOUT] = "backend-timeout",
    [ZL_REASON_BACKEND_IDLE] = "backend-idle",
    [ZL_REASON_BAD_RESPONSE] = "bad-response",
    [ZL_REASON_CLIENT_GONE] = "client-gone",
    [ZL_REASON_CLIENT_TIMEOUT] = "client-timeout",
    [ZL_REASON_CLIENT_TLS] = "client-tls",
    [ZL_REASON_FLOOD] = "flood",
    [ZL_REASON_INTERNAL] = "internal",
    [ZL_REASON_BAD_STATUS] = "bad-status",
};

static const char *const CACHE_RESULTS[ZL_CACHE_RESULTS + 1] = {
    [ZL_CACHE_HIT] = "hit",
    [ZL_CACHE_STALE] = "stale",
    [ZL_CACHE_OUTAGE] = "outage",
    [ZL_CACHE_REVALIDATED] = "revalidated",
    [ZL_CACHE_STORED] = "stored",
    [ZL_CACHE_METHOD] = "method",
    [ZL_CACHE_BYPASS] = "bypass",
    [ZL_CACHE_NO_LIFETIME] = "no-lifetime",
    [ZL_CACHE_SET_COOKIE] = "set-cookie",
    [ZL_CACHE_PRIVATE] = "private",
    [ZL_CACHE_CREDENTIALS] = "credentials",
    [ZL_CACHE_VARY] = "vary",
    [ZL_CACHE_STATUS] = "status",
    [ZL_CACHE_TOO_LARGE] = "too-large",
    [ZL_CACHE_REVISION] = "revision",
    [ZL_CACHE_FAILED] = "failed",
};

static void put_word(struct line *l, const char *const *words, size_t count, size_t index) {
    const char *word = index < count && words[index] != NULL ? words[index] : "?";
    put_bytes(l, word, strlen(word));
}

/* Write "name":12.345 or "name":null. */
static void put_step(struct line *l, const char *name, size_t name_bytes, uint32_t us) {
    put_bytes(l, name, name_bytes);
    if (us == ZL_RECORD_NEVER)
        TEXT(l, "null");
    else
        put_ms(l, us);
}
#define STEP(l, name, us) put_step(l, ",\"" name "\":", sizeof(name) + 3, us)

static void put_part(struct line *l, const char *name, size_t name_bytes, const struct zl_attributes *a,
                     enum zl_attribute part) {
    struct zl_str value = zl_attributes_get(a, part);
    put_bytes(l, name, name_bytes);
    put_json(l, value);
}
#define PART(l, name, a, part) put_part(l, ",\"" name "\":", sizeof(name) + 3, a, part)

static void put_backend(struct line *l, const struct zl_attributes *a) {
    TEXT(l, ",\"backend\":");
    if (a->backend_port == 0) {
        TEXT(l, "null");
        return;
    }
    struct zl_address address = {.port = a->backend_port, .family = a->backend_family};
    char text[ZL_ADDRESS_TEXT_BYTES];
    memcpy(address.ip, a->backend_ip, sizeof address.ip);
    *l->at++ = '"';
    if (a->backend_family == 6)
        *l->at++ = '[';
    put_bytes(l, text, (size_t)zl_address_text(&address, text));
    if (a->backend_family == 6)
        *l->at++ = ']';
    *l->at++ = ':';
    put_number(l, a->backend_port);
    *l->at++ = '"';
}

static void put_hex(struct line *l, const char *name, size_t name_bytes, const uint8_t *bytes, size_t count) {
    put_bytes(l, name, name_bytes);
    *l->at++ = '"';
    zl_trace_hex((uint8_t *)l->at, bytes, count);
    l->at += 2 * count;
    *l->at++ = '"';
}
#define HEX_FIELD(l, name, bytes, count) put_hex(l, ",\"" name "\":", sizeof(name) + 3, bytes, count)

/* Write the id that the backend has received: the client's X-Request-ID, else the trace id. */
static void put_request_id(struct line *l, const struct zl_record *r, const struct zl_attributes *a) {
    if (a->part_bytes[ZL_ATTRIBUTE_REQUEST_ID] > 0)
        PART(l, "request_id", a, ZL_ATTRIBUTE_REQUEST_ID);
    else
        HEX_FIELD(l, "request_id", r->trace_id, sizeof r->trace_id);
}

/* Return whether the record describes a TCP connection or UDP session, which has no request. */
static bool is_session(const struct zl_record *r) {
    return r->protocol == ZL_PROTOCOL_TCP || r->protocol == ZL_PROTOCOL_UDP;
}

/* Write the fields that only requests have. */
static void put_json_request(struct line *l, const struct zl_record *r, const struct zl_attributes *a) {
    TEXT(l, ",\"tls\":");
    if (r->tls == ZL_TLS_12)
        TEXT(l, "\"1.2\"");
    else if (r->tls == ZL_TLS_13)
        TEXT(l, "\"1.3\"");
    else
        TEXT(l, "null");
    HEX_FIELD(l, "trace_id", r->trace_id, sizeof r->trace_id);
    put_request_id(l, r, a);
    PART(l, "user_agent", a, ZL_ATTRIBUTE_AGENT);
    PART(l, "referer", a, ZL_ATTRIBUTE_REFERER);
    if (r->cache != ZL_CACHE_NONE) {
        TEXT(l, ",\"cache\":\"");
        put_word(l, CACHE_RESULTS, ZL_CACHE_RESULTS + 1, r->cache);
        *l->at++ = '"';
    }
    if (a->cut != 0)
        TEXT(l, ",\"cut\":true");
}

static void put_json_line(struct line *l, const struct zl_record *r, const struct zl_attributes *a,
                          struct zl_log_clock *clock) {
    uint32_t ns = split_time(clock, r->start_ns);
    TEXT(l, "{\"time\":\"");
    put_bytes(l, clock->iso, strlen(clock->iso));
    char micros[8] = ".000000";
    for (uint32_t rest = ns / 1000, i = 6; i > 0; i--, rest /= 10)
        micros[i] = (char)('0' + rest % 10);
    put_bytes(l, micros, 7);
    TEXT(l, "Z\"");
    PART(l, "endpoint", a, ZL_ATTRIBUTE_ENDPOINT);
    TEXT(l, ",\"client\":");
    put_json(l, text_at(r, 0, r->client_bytes));
    if (is_session(r)) {
        TEXT(l, ",\"client_port\":");
        put_number(l, a->client_port);
    } else {
        PART(l, "method", a, ZL_ATTRIBUTE_METHOD);
        PART(l, "host", a, ZL_ATTRIBUTE_HOST);
        PART(l, "path", a, ZL_ATTRIBUTE_TARGET);
        TEXT(l, ",\"status\":");
        put_number(l, r->status);
    }
    TEXT(l, ",\"bytes_in\":");
    put_number(l, r->bytes_in);
    TEXT(l, ",\"bytes_out\":");
    put_number(l, r->bytes_out);
    STEP(l, "duration_ms", r->end_us);
    bool is_connected = r->connected_us != ZL_RECORD_NEVER && r->chosen_us != ZL_RECORD_NEVER;
    STEP(l, "connect_ms", is_connected ? r->connected_us - r->chosen_us : ZL_RECORD_NEVER);
    STEP(l, "first_byte_ms", r->first_byte_us);
    put_backend(l, a);
    TEXT(l, ",\"retries\":");
    put_number(l, r->attempts > 0 ? r->attempts - 1u : 0);
    TEXT(l, ",\"reason\":\"");
    if (r->reason != ZL_REASON_NONE)
        put_word(l, REASONS, ZL_REASONS, r->reason);
    TEXT(l, "\",\"protocol\":\"");
    put_word(l, PROTOCOLS, ZL_PROTOCOLS, r->protocol);
    *l->at++ = '"';
    if (!is_session(r))
        put_json_request(l, r, a);
    TEXT(l, "}\n");
}

/* --- combined --- */

static void put_quoted(struct line *l, struct zl_str s) {
    TEXT(l, " \"");
    if (s.len == 0)
        *l->at++ = '-';
    put_escaped(l, s, "\\x", 2);
    *l->at++ = '"';
}

static const char *const SESSIONS[ZL_PROTOCOLS] = {[ZL_PROTOCOL_TCP] = "TCP", [ZL_PROTOCOL_UDP] = "UDP"};

static void put_combined_line(struct line *l, const struct zl_record *r, const struct zl_attributes *a,
                              struct zl_log_clock *clock) {
    split_time(clock, r->start_ns);
    struct zl_str client = text_at(r, 0, r->client_bytes);
    put_escaped(l, client.len > 0 ? client : ZL_STR("-"), "\\x", 2);
    TEXT(l, " - - [");
    put_bytes(l, clock->common, strlen(clock->common));
    TEXT(l, "] \"");
    if (is_session(r)) {
        put_word(l, SESSIONS, ZL_PROTOCOLS, r->protocol);
        TEXT(l, "\" 000 ");
        put_number(l, r->bytes_out);
        TEXT(l, " \"-\" \"-\"\n");
        return;
    }
    put_escaped(l, zl_attributes_get(a, ZL_ATTRIBUTE_METHOD), "\\x", 2);
    *l->at++ = ' ';
    put_escaped(l, zl_attributes_get(a, ZL_ATTRIBUTE_TARGET), "\\x", 2);
    if (r->protocol == ZL_PROTOCOL_HTTP10)
        TEXT(l, " HTTP/1.0\" ");
    else if (r->protocol == ZL_PROTOCOL_HTTP2 || r->protocol == ZL_PROTOCOL_GRPC)
        TEXT(l, " HTTP/2.0\" ");
    else if (r->protocol == ZL_PROTOCOL_HTTP3)
        TEXT(l, " HTTP/3.0\" ");
    else
        TEXT(l, " HTTP/1.1\" ");
    put_number(l, r->status);
    *l->at++ = ' ';
    if (r->bytes_out == 0)
        *l->at++ = '-';
    else
        put_number(l, r->bytes_out);
    put_quoted(l, zl_attributes_get(a, ZL_ATTRIBUTE_REFERER));
    put_quoted(l, zl_attributes_get(a, ZL_ATTRIBUTE_AGENT));
    *l->at++ = '\n';
}

size_t zl_log_format(char out[ZL_LOG_LINE_MAX], uint8_t format, const struct zl_record *record,
                     const struct zl_attributes *attributes, struct zl_log_clock *clock) {
    struct line l = {.at = out};
    if (format == ZL_ACCESS_LOG_COMBINED)
        put_combined_line(&l, record, attributes, clock);
    else
        put_json_line(&l, record, attributes, clock);
    ZL_DEBUG_ASSERT((size_t)(l.at - out), <=, ZL_LOG_LINE_MAX);
    return (size_t)(l.at - out);
}
