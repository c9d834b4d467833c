/* SPDX-License-Identifier: Apache-2.0 */
#include "proxy/cache/head.h"

#include "http/headers.h"
#include "proxy/cache/key.h"

const struct zl_http_limits zl_cache_head_limits = {
    .head_max_bytes = 48u << 10, .target_max_bytes = ZL_TARGET_MAX_BYTES, .header_max_count = ZL_HEADERS_ROOM};

static void put_status_line(struct zl_text *out, const struct zl_response *r) {
    zl_text_put(out, ZL_STR("HTTP/1.1"));
    zl_text_put(out, zl_str_of(r->status_at, 4));
    zl_text_put(out, ZL_STR(" "));
    zl_text_put(out, r->reason);
    zl_text_put(out, ZL_STR("\r\n"));
}

/* RFC 9111 §3.1 */
static bool is_stored(const struct zl_headers *h, const struct zl_header *field) {
    return field->id != ZL_HEADER_CONTENT_LENGTH && !ZL_FIELD_IS(field, "proxy-authentication-info") &&
           !zl_header_is_hop_by_hop(field->name, h->connection_tokens, h->token_count);
}

static bool is_hidden(const struct zl_header *field, const struct zl_cache_terms *terms) {
    return ZL_FIELD_IS(field, "zlayer-cache-control") || (field->id == ZL_HEADER_DATE && terms->has_own_lifetime);
}

static void put_fields(struct zl_text *out, const struct zl_headers *h, const struct zl_cache_terms *terms,
                       struct zl_str date, bool wants_hidden) {
    for (const struct zl_header *field = h->headers; field < h->headers + h->count; field++)
        if (is_hidden(field, terms) == wants_hidden && is_stored(h, field) && !ZL_FIELD_IS(field, "age"))
            zl_text_put_field(out, field->name, field->value);
    if (zl_headers_find(h, ZL_HEADER_DATE) == NULL && terms->has_own_lifetime == wants_hidden)
        zl_text_put_field(out, ZL_STR("Date"), date);
}

size_t zl_cache_write_head(const struct zl_response *r, const struct zl_cache_terms *terms, struct zl_str date,
                           struct zl_text *out) {
    size_t start = out->len;
    put_status_line(out, r);
    put_fields(out, &r->fields, terms, date, false);
    size_t sent_bytes = out->len - start;
    put_fields(out, &r->fields, terms, date, true);
    zl_text_put(out, ZL_STR("\r\n"));
    return sent_bytes;
}

/* The stored body stays, and so do the fields that describe its bytes. */
static bool is_updated(const struct zl_headers *update, const struct zl_header *field) {
    return is_stored(update, field) && !ZL_FIELD_IS(field, "content-encoding") &&
           !ZL_FIELD_IS(field, "content-range") && !ZL_FIELD_IS(field, "content-md5") && !ZL_FIELD_IS(field, "etag");
}

void zl_cache_merge_heads(const struct zl_response *stored, const struct zl_response *update, struct zl_text *out) {
    const struct zl_headers *old = &stored->fields, *new = &update->fields;
    put_status_line(out, stored);
    for (const struct zl_header *field = old->headers; field < old->headers + old->count; field++) {
        const struct zl_header *newer = zl_headers_find_name(new, field->name);
        if (field->id != ZL_HEADER_DATE && (newer == NULL || !is_updated(new, newer)))
            zl_text_put_field(out, field->name, field->value);
    }
    for (const struct zl_header *field = new->headers; field < new->headers + new->count; field++)
        if (is_updated(new, field))
            zl_text_put_field(out, field->name, field->value);
    zl_text_put(out, ZL_STR("\r\n"));
}

/* --- tags --- */

/* Also accepts names without quotes. Escapes stay as they are: purges name no tags that need them. */
bool zl_cache_next_group(struct zl_str *rest, struct zl_str *group) {
    if (rest->len == 0)
        return false;
    const uint8_t *p = rest->ptr, *end = p + rest->len;
    while (p < end && (*p == ',' || *p == ' ' || *p == '\t'))
        p++;
    if (p == end)
        return false;
    bool is_quoted = *p == '"';
    const uint8_t *start = p += is_quoted;
    while (p < end && (is_quoted ? *p != '"' : *p != ',' && *p != ';'))
        p += *p == '\\' && p + 1 < end ? 2 : 1;
    *group = zl_str_trim(zl_str_of(start, (size_t)(p - start)));
    while (p < end && *p != ',') /* parameters */
        p++;
    *rest = zl_str_of(p, (size_t)(end - p));
    return true;
}

bool zl_cache_has_tags(const struct zl_header *field) {
    struct zl_str name = field->name;
    const struct zl_str end = ZL_STR("cache-tag");
    name.len -= name.len > 0 && zl_ascii_lower(name.ptr[name.len - 1]) == 's';
    return (name.len >= end.len && zl_str_eq_nocase(zl_str_of(name.ptr + name.len - end.len, end.len), end)) ||
           ZL_FIELD_IS(field, "cache-groups") || ZL_FIELD_IS(field, "surrogate-key") || ZL_FIELD_IS(field, "xkey");
}

void zl_cache_write_tags(const struct zl_headers *h, struct zl_text *out) {
    for (const struct zl_header *field = h->headers; field < h->headers + h->count; field++) {
        size_t start = out->len;
        if (ZL_FIELD_IS(field, "cache-groups")) {
            for (struct zl_str rest = field->value, group; zl_cache_next_group(&rest, &group);) {
                zl_text_put(out, group);
                zl_text_put(out, ZL_STR("\n"));
            }
        } else if (zl_cache_has_tags(field)) {
            zl_text_put(out, field->value);
            zl_text_put(out, ZL_STR("\n"));
            for (uint8_t *p = out->out + start; p < out->out + out->len; p++)
                *p = *p == ',' || *p == ' ' || *p == '\t' ? '\n' : *p;
        }
    }
}

/* --- heads that are sent --- */

static void put_number_field(struct zl_text *out, struct zl_str start, uint64_t number) {
    zl_text_put(out, start);
    zl_text_put_number(out, number);
    zl_text_put(out, ZL_STR("\r\n"));
}

void zl_cache_write_answer(struct zl_str head, struct zl_cache_answer answer, size_t body_bytes, int64_t age_s,
                           struct zl_text *out) {
    struct zl_str status_line;
    if (answer.status == 416) { /* without the stored fields: they describe the body, and allow storing it */
        put_number_field(out, ZL_STR("HTTP/1.1 416 Range Not Satisfiable\r\nContent-Range: bytes */"), body_bytes);
        zl_text_put(out, ZL_STR("Content-Length: 0\r\n\r\n"));
        return;
    }
    if (answer.status == 206 || answer.status == 304) {
        zl_str_next_line(&head, &status_line);
        zl_text_put(out, answer.status == 206 ? ZL_STR("HTTP/1.1 206 Partial Content\r\n")
                                              : ZL_STR("HTTP/1.1 304 Not Modified\r\n"));
    }
    zl_text_put(out, head);
    if (answer.status == 206) {
        zl_text_put(out, ZL_STR("Content-Range: bytes "));
        zl_text_put_number(out, answer.start);
        zl_text_put(out, ZL_STR("-"));
        zl_text_put_number(out, answer.end - 1);
        put_number_field(out, ZL_STR("/"), body_bytes);
    }
    if (age_s >= 0)
        put_number_field(out, ZL_STR("Age: "), (uint64_t)age_s);
    if (body_bytes != SIZE_MAX && answer.status != 304)
        put_number_field(out, ZL_STR("Content-Length: "), answer.end - answer.start);
    zl_text_put(out, ZL_STR("\r\n"));
}

static void put_validator(struct zl_text *out, const struct zl_response *stored, struct zl_str name,
                          struct zl_str condition) {
    struct zl_str value = stored != NULL ? zl_field_value(&stored->fields, name) : (struct zl_str){0};
    if (value.len > 0)
        zl_text_put_field(out, condition, value);
}

void zl_cache_write_fetch(const uint8_t *start, const struct zl_request *r, const struct zl_response *stored,
                          struct zl_text *out) {
    const struct zl_headers *h = &r->fields;
    for (uint32_t i = 0; i < h->count; i++) /* other lines stay as they are: exchange/forward.c knows their lengths */
        if (zl_cache_is_condition(&h->headers[i])) {
            zl_text_put(out, zl_str_of(start, (size_t)(h->headers[i].name.ptr - start)));
            start = i + 1 < h->count ? h->headers[i + 1].name.ptr : h->end;
        }
    zl_text_put(out, zl_str_of(start, (size_t)(h->end - start)));
    put_validator(out, stored, ZL_STR("etag"), ZL_STR("If-None-Match"));
    put_validator(out, stored, ZL_STR("last-modified"), ZL_STR("If-Modified-Since"));
    zl_text_put(out, ZL_STR("\r\n"));
}

struct zl_str zl_cache_status_line(enum zl_cache_result result) {
#define LINE(parameters) ZL_STR_INIT("Cache-Status: zlayer; " parameters "\r\n")
    static const struct zl_str LINES[] = {
        [ZL_CACHE_HIT] = LINE("hit"),
        [ZL_CACHE_STALE] = LINE("hit; detail=stale"),
        [ZL_CACHE_OUTAGE] = LINE("fwd=stale; detail=outage"),
        [ZL_CACHE_REVALIDATED] = LINE("fwd=stale; fwd-status=304; detail=revalidated"),
        [ZL_CACHE_STORED] = LINE("fwd=miss; stored"),
        [ZL_CACHE_METHOD] = LINE("fwd=method; detail=method"),
        [ZL_CACHE_BYPASS] = LINE("fwd=bypass; detail=bypass"),
        [ZL_CACHE_NO_LIFETIME] = LINE("fwd=miss; detail=no-lifetime"),
        [ZL_CACHE_SET_COOKIE] = LINE("fwd=miss; detail=set-cookie"),
        [ZL_CACHE_PRIVATE] = LINE("fwd=miss; detail=private"),
        [ZL_CACHE_CREDENTIALS] = LINE("fwd=miss; detail=credentials"),
        [ZL_CACHE_VARY] = LINE("fwd=miss; detail=vary"),
        [ZL_CACHE_STATUS] = LINE("fwd=miss; detail=status"),
        [ZL_CACHE_TOO_LARGE] = LINE("fwd=miss; detail=too-large"),
        [ZL_CACHE_REVISION] = LINE("fwd=miss; detail=revision"),
        [ZL_CACHE_FAILED] = LINE("fwd=miss; detail=failed"),
    };
    return LINES[result];
}
