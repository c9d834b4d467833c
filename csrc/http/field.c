/* SPDX-License-Identifier: Apache-2.0 */
/* Parses header fields in one pass. Each line is judged completely before the next one, so an error in a part of a head
 * is also the error of the whole head. */
#include "http/field.h"

#include <assert.h>

#include "http/token.h"
#include "zl/err.h"

static_assert(ZL_HEADER_ID_COUNT <= 64, "`known` has one bit an id");

/* Compare `name` with a literal, ignoring case. Only for tokens: among their characters, no two that differ only in bit
 * 0x20 are non-letters (except '^' and '~', which no known name has). The length is a constant, so this compiles to two
 * or three comparisons. */
static inline __attribute__((always_inline)) bool equals_nocase(const uint8_t *name, const char *lower, size_t len) {
    const uint64_t case8 = UINT64_C(0x2020202020202020);
    uint64_t a, b;
    if (len >= 8) {
        for (size_t at = 0;; at = at + 16 <= len ? at + 8 : len - 8) { /* the last two blocks overlap */
            memcpy(&a, name + at, 8);
            memcpy(&b, lower + at, 8);
            if ((a | case8) != b)
                return false;
            if (at + 8 == len)
                return true;
        }
    }
    for (size_t at = 0; at < len; at++)
        if ((name[at] | 0x20) != (uint8_t)lower[at])
            return false;
    return true;
}

/* Return ZL_HEADER_ALIAS if the name equals `lower` with '_' or '.' in place of '-': PHP reads both as the same
 * variable. Rare, so kept out of the hot path. */
static __attribute__((noinline, cold)) enum zl_header_id alias_of(const uint8_t *name, const char *lower, size_t len) {
    for (size_t i = 0; i < len; i++)
        if ((name[i] | 0x20) != (uint8_t)lower[i] && !((name[i] == '_' || name[i] == '.') && lower[i] == '-'))
            return ZL_HEADER_OTHER;
    return ZL_HEADER_ALIAS;
}

#define IS(literal, header_id)                                                                                         \
    (equals_nocase(p, literal, sizeof(literal) - 1) ? ZL_HEADER_##header_id : alias_of(p, literal, sizeof(literal) - 1))

enum zl_header_id zl_header_id_of(struct zl_str name) {
    const uint8_t *p = name.ptr;
    switch (name.len) {
    case 2: return IS("te", TE);
    case 3: return IS("via", VIA);
    case 4: return (p[0] | 0x20) == 'h' ? IS("host", HOST) : IS("date", DATE);
    case 6:
        switch (p[0] | 0x20) {
        case 'c': return IS("cookie", COOKIE);
        case 'e': return IS("expect", EXPECT);
        default:  return IS("server", SERVER);
        }
    case 7:
        switch (p[0] | 0x20) {
        case 'u': return IS("upgrade", UPGRADE);
        case 'a': return IS("alt-svc", ALT_SVC);
        default:  return IS("trailer", TRAILER);
        }
    case 9: return (p[0] | 0x20) == 'x' ? IS("x-real-ip", X_REAL_IP) : IS("forwarded", FORWARDED);
    case 10:
        switch (p[0] | 0x20) {
        case 'c': return IS("connection", CONNECTION);
        case 't': return IS("tracestate", TRACESTATE);
        default:  return IS("keep-alive", KEEP_ALIVE);
        }
    case 11: return (p[0] | 0x20) == 't' ? IS("traceparent", TRACEPARENT) : IS("retry-after", RETRY_AFTER);
    case 12: return IS("x-request-id", X_REQUEST_ID);
    case 13: return (p[1] | 0x20) == 'u' ? IS("authorization", AUTHORIZATION) : ZL_HEADER_OTHER;
    case 14: return IS("content-length", CONTENT_LENGTH);
    case 15: return IS("x-forwarded-for", X_FORWARDED_FOR);
    case 16:
        switch (p[12] | 0x20) {
        case 'h': return IS("x-forwarded-host", X_FORWARDED_HOST);
        case 'p': return IS("x-forwarded-port", X_FORWARDED_PORT);
        case 'c': return IS("www-authenticate", WWW_AUTHENTICATE);
        default:  return IS("proxy-connection", PROXY_CONNECTION);
        }
    case 17:
        return (p[0] | 0x20) == 'x' ? IS("x-forwarded-proto", X_FORWARDED_PROTO)
                                    : IS("transfer-encoding", TRANSFER_ENCODING);
    case 18:
        return (p[0] | 0x20) == 'x' ? IS("x-forwarded-prefix", X_FORWARDED_PREFIX)
                                    : IS("proxy-authenticate", PROXY_AUTHENTICATE);
    case 19: return IS("proxy-authorization", PROXY_AUTHORIZATION);
    case 21: return IS("x-client-cert-subject", X_CLIENT_CERT_SUBJECT);
    case 25: return IS("x-client-cert-fingerprint", X_CLIENT_CERT_FINGERPRINT);
    default: return ZL_HEADER_OTHER;
    }
}

/* Fields that framing or forwarding handles by their id. If Connection names one of them, that changes nothing. */
#define KIND_h(id)          ZL_HEADER_BIT(ZL_HEADER_##id)
#define KIND_f(id)          0
#define KIND_e(id)          0
#define ADD(id, name, kind) | KIND_##kind(id)
static const uint64_t handled_by_id = (0 ZL_HEADER_LIST(ADD)) | ZL_HEADER_BIT(ZL_HEADER_HOST) |
                                      ZL_HEADER_BIT(ZL_HEADER_CONTENT_LENGTH) | ZL_HEADER_BIT(ZL_HEADER_ALIAS);

static int read_connection(struct zl_headers *h, struct zl_str value) {
    struct zl_str token;
    while (zl_str_next_token(&value, &token)) {
        if (!zl_is_token(token))
            return ZL_EPROTO;
        if (token.len == 5 && equals_nocase(token.ptr, "close", 5))
            h->close = true;
        else if (token.len == 10 && equals_nocase(token.ptr, "keep-alive", 10))
            h->keep_alive = true;
        else if (token.len == 7 && equals_nocase(token.ptr, "upgrade", 7))
            h->upgrade = true;
        else if ((handled_by_id & ZL_HEADER_BIT(zl_header_id_of(token))) == 0) {
            if (h->token_count == ZL_CONNECTION_TOKENS_MAX)
                return ZL_EHEADTOOBIG;
            h->connection_tokens[h->token_count++] = token;
        }
    }
    return ZL_OK;
}

int zl_fields_parse(struct zl_headers *h, const uint8_t *p, const uint8_t *end, uint32_t max_count,
                    const uint8_t **after) {
    h->count = 0;
    h->token_count = 0;
    h->known = 0;
    h->close = h->keep_alive = h->upgrade = false;
    if (max_count > ZL_HEADERS_ROOM)
        max_count = ZL_HEADERS_ROOM;
    for (;;) {
        const uint8_t *name = p;
        p = zl_skip_token(p, end);
        if (p == end)
            return 0;
        if (p == name) { /* the empty line; or an invalid line: obs-fold, an empty name, a bare LF */
            if (*p != '\r')
                return ZL_EPROTO;
            if (end - p < 2)
                return 0;
            if (p[1] != '\n')
                return ZL_EPROTO;
            h->end = p;
            *after = p + 2;
            return 1;
        }
        if (*p != ':') /* also refuses a space before the colon */
            return ZL_EPROTO;
        const uint8_t *name_end = p++;
        while (p < end && (*p == ' ' || *p == '\t'))
            p++;
        const uint8_t *value = p;
        p = zl_skip_value(p, end);
        if (p == end)
            return 0;
        if (*p != '\r')
            return ZL_EPROTO;
        if (end - p < 2)
            return 0;
        if (p[1] != '\n')
            return ZL_EPROTO;
        const uint8_t *value_end = p;
        while (value_end > value && (value_end[-1] == ' ' || value_end[-1] == '\t'))
            value_end--;
        p += 2;
        if (h->count == max_count)
            return ZL_EHEADTOOBIG;
        struct zl_header *field = &h->headers[h->count++];
        field->name = zl_str_of(name, (size_t)(name_end - name));
        field->value = zl_str_of(value, (size_t)(value_end - value));
        field->id = zl_header_id_of(field->name);
        h->known |= ZL_HEADER_BIT(field->id);
        if (field->id == ZL_HEADER_CONNECTION) {
            int err = read_connection(h, field->value);
            if (err != ZL_OK)
                return err;
        }
    }
}

/* At most 2^63-1: the length is forwarded, and software that counts in signed 64 bits would read a larger one as
 * negative. */
static int parse_length(struct zl_str s, uint64_t *out) {
    int64_t n = 0;
    if (s.len == 0)
        return ZL_EPROTO;
    for (size_t i = 0; i < s.len; i++)
        if (!zl_char_is(s.ptr[i], ZL_CHAR_DIGIT) || __builtin_mul_overflow(n, 10, &n) ||
            __builtin_add_overflow(n, s.ptr[i] - '0', &n))
            return ZL_EPROTO;
    *out = (uint64_t)n;
    return ZL_OK;
}

/* Return the first element of a list. */
static struct zl_str first_of(struct zl_str list) {
    const uint8_t *comma = list.len == 0 ? NULL : memchr(list.ptr, ',', list.len);
    return comma == NULL ? list : zl_str_trim(zl_str_of(list.ptr, (size_t)(comma - list.ptr)));
}

struct zl_str zl_headers_content_length(const struct zl_headers *h) {
    const struct zl_header *field = zl_headers_find(h, ZL_HEADER_CONTENT_LENGTH);
    return field == NULL ? (struct zl_str){0} : first_of(field->value);
}

/* Return whether each element of the list equals `value`. */
static bool is_list_of(struct zl_str list, struct zl_str value) {
    for (const uint8_t *comma; (comma = list.len == 0 ? NULL : memchr(list.ptr, ',', list.len)) != NULL;) {
        if (!zl_str_eq(first_of(list), value))
            return false;
        list = zl_str_of(comma + 1, list.len - (size_t)(comma + 1 - list.ptr));
    }
    return zl_str_eq(zl_str_trim(list), value);
}

/* The transfer coding is not "chunked". Return ZL_ENOTIMPL for a list with a coding that is not supported, and
 * ZL_EPROTO for an invalid list. */
static int refuse_coding(struct zl_str value) {
    struct zl_str token;
    bool unknown = false;
    while (zl_str_next_token(&value, &token)) {
        if (!zl_is_token(token))
            return ZL_EPROTO;
        unknown = unknown || !zl_str_eq_nocase(token, ZL_STR("chunked"));
    }
    return unknown ? ZL_ENOTIMPL : ZL_EPROTO;
}

int zl_fields_read_framing(const struct zl_headers *h, uint8_t minor, bool is_response, enum zl_body_kind *kind,
                           uint64_t *body_bytes) {
    const uint64_t length_bit = ZL_HEADER_BIT(ZL_HEADER_CONTENT_LENGTH),
                   coding_bit = ZL_HEADER_BIT(ZL_HEADER_TRANSFER_ENCODING);
    const struct zl_header *length = NULL, *coding = NULL;
    *kind = ZL_BODY_NONE;
    *body_bytes = 0;
    if ((h->known & (length_bit | coding_bit)) == 0)
        return ZL_OK;
    for (uint32_t i = 0; i < h->count; i++) {
        const struct zl_header *field = &h->headers[i];
        if (field->id == ZL_HEADER_CONTENT_LENGTH) {
            if (length != NULL && !(is_response && is_list_of(field->value, first_of(length->value))))
                return ZL_EPROTO;
            length = length == NULL ? field : length;
        } else if (field->id == ZL_HEADER_TRANSFER_ENCODING) {
            if (coding != NULL &&
                !(is_response && zl_str_eq(coding->value, field->value))) /* exact equality is enough */
                return ZL_EPROTO;
            coding = field;
        }
    }
    if (coding != NULL && !(is_response && zl_str_eq_nocase(coding->value, ZL_STR("identity")))) {
        if (!is_response && (length != NULL || minor == 0)) /* RFC 9112 §6.1: both allow request smuggling */
            return ZL_EPROTO;
        if (coding->value.len != 7 || !zl_str_eq_nocase(coding->value, ZL_STR("chunked")))
            return refuse_coding(coding->value);
        *kind = ZL_BODY_CHUNKED;
        return ZL_OK;
    }
    if (length == NULL)
        return ZL_OK;
    *kind = ZL_BODY_LENGTH;
    int err = parse_length(length->value, body_bytes);
    if (err == ZL_OK || !is_response)
        return err;
    struct zl_str first = first_of(length->value); /* a list of equal lengths */
    return is_list_of(length->value, first) ? parse_length(first, body_bytes) : ZL_EPROTO;
}

const struct zl_header *zl_headers_find(const struct zl_headers *h, enum zl_header_id id) {
    if ((h->known & ZL_HEADER_BIT(id)) != 0)
        for (uint32_t i = 0; i < h->count; i++)
            if (h->headers[i].id == id)
                return &h->headers[i];
    return NULL;
}

const struct zl_header *zl_headers_find_name(const struct zl_headers *h, struct zl_str name) {
    for (uint32_t i = 0; i < h->count; i++)
        if (zl_str_eq_nocase(h->headers[i].name, name))
            return &h->headers[i];
    return NULL;
}

struct zl_str zl_headers_cookie(const struct zl_headers *h, struct zl_str name) {
    if ((h->known & ZL_HEADER_BIT(ZL_HEADER_COOKIE)) == 0)
        return (struct zl_str){0};
    for (uint32_t i = 0; i < h->count; i++) {
        if (h->headers[i].id != ZL_HEADER_COOKIE)
            continue;
        struct zl_str rest = h->headers[i].value;
        while (rest.len > 0) {
            const uint8_t *semicolon = memchr(rest.ptr, ';', rest.len);
            size_t len = semicolon != NULL ? (size_t)(semicolon - rest.ptr) : rest.len;
            struct zl_str pair = zl_str_trim(zl_str_of(rest.ptr, len));
            if (pair.len > name.len && pair.ptr[name.len] == '=' && zl_str_starts_with(pair, name))
                return zl_str_of(pair.ptr + name.len + 1, pair.len - name.len - 1);
            size_t step = semicolon != NULL ? len + 1 : len;
            rest = zl_str_of(rest.ptr + step, rest.len - step);
        }
    }
    return (struct zl_str){0};
}
