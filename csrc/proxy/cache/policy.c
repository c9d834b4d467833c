/* SPDX-License-Identifier: Apache-2.0 */
#include "proxy/cache/policy.h"

#include "http/cache_control.h"
#include "http/date.h"
#include "proxy/cache/head.h"

#define UNCHECKED_S 60u /* see check_early */

/* Fields with directives, in the order of precedence. */
enum source { OWN, CDN, COMMON, SOURCES };

/* The fields of a response that the decision needs. */
struct summary {
    struct zl_cache_control controls[SOURCES];
    uint8_t is_valid[SOURCES], is_invalid[SOURCES]; /* has such a field */
    struct zl_str date, expires, age;               /* the first of each */
    bool has_cookie, has_validator, has_pragma, has_tags, is_stream;
};

static void add_control(struct summary *s, enum source source, struct zl_str value) {
    zl_cache_control_add(&s->controls[source], value);
    (source == COMMON || zl_cache_control_is_dictionary(value) ? s->is_valid : s->is_invalid)[source] = true;
}

static void keep_first(struct zl_str *kept, struct zl_str value) {
    if (kept->ptr == NULL)
        *kept = value;
}

static bool is_event_stream(struct zl_str type) {
    const struct zl_str events = ZL_STR("text/event-stream");
    return type.len >= events.len && zl_str_eq_nocase(zl_str_of(type.ptr, events.len), events);
}

static void summarize(const struct zl_headers *h, struct summary *s) {
    *s = (struct summary){.controls = {ZL_CACHE_CONTROL_NONE, ZL_CACHE_CONTROL_NONE, ZL_CACHE_CONTROL_NONE}};
    for (const struct zl_header *field = h->headers; field < h->headers + h->count; field++) {
        if (field->id == ZL_HEADER_DATE)
            keep_first(&s->date, field->value);
        else if (field->id == ZL_HEADER_TRAILER) /* entries have no trailers */
            s->is_stream = true;
        else if (field->id != ZL_HEADER_OTHER)
            continue;
        else if (ZL_FIELD_IS(field, "cache-control"))
            add_control(s, COMMON, field->value);
        else if (ZL_FIELD_IS(field, "cdn-cache-control"))
            add_control(s, CDN, field->value);
        else if (ZL_FIELD_IS(field, "zlayer-cache-control"))
            add_control(s, OWN, field->value);
        else if (ZL_FIELD_IS(field, "expires"))
            keep_first(&s->expires, field->value);
        else if (ZL_FIELD_IS(field, "age"))
            keep_first(&s->age, field->value);
        else if (ZL_FIELD_IS(field, "set-cookie"))
            s->has_cookie = true;
        else if (ZL_FIELD_IS(field, "etag") || ZL_FIELD_IS(field, "last-modified"))
            s->has_validator = true;
        else if (ZL_FIELD_IS(field, "pragma"))
            s->has_pragma = s->has_pragma || zl_str_has_token(field->value, ZL_STR("no-cache"));
        else if (ZL_FIELD_IS(field, "content-type"))
            s->is_stream = s->is_stream || is_event_stream(field->value);
        else if (zl_cache_has_tags(field))
            s->has_tags = true;
    }
}

/* The statuses that RFC 9110 §15.1 calls cacheable, and temporary redirects. Others concern one request or client, or
 * are failures, which have the lifetime that the app set before it failed. */
static bool is_storable_status(unsigned status) {
    static const uint16_t STORABLE[] = {200, 203, 204, 300, 301, 302, 307, 308, 404, 405, 410, 414, 501};
    for (size_t i = 0; i < sizeof STORABLE / sizeof *STORABLE; i++)
        if (status == STORABLE[i])
            return true;
    return false;
}

static int64_t clamp_seconds(int64_t seconds) {
    return seconds < 0 ? 0 : seconds < ZL_SECONDS_MAX ? seconds : ZL_SECONDS_MAX;
}

/* Return the explicit lifetime (RFC 9111 §4.2.1), or ZL_SECONDS_ABSENT. */
static int64_t find_lifetime(const struct summary *s, enum source source, int64_t date_s) {
    const struct zl_cache_control *control = &s->controls[source];
    int64_t expires_s = 0; /* an invalid date is in the past */
    if (control->is_no_cache)
        return 0;
    if (control->s_maxage_s != ZL_SECONDS_ABSENT)
        return control->s_maxage_s;
    if (control->max_age_s != ZL_SECONDS_ABSENT || source != COMMON)
        return control->max_age_s;
    if (s->expires.ptr == NULL)
        return s->has_pragma ? 0 : ZL_SECONDS_ABSENT;
    return zl_date_parse(s->expires, &expires_s) ? clamp_seconds(expires_s - date_s) : 0;
}

static uint64_t find_first_age_ms(const struct summary *s, const struct zl_cache_circumstances *c, int64_t date_s) {
    struct zl_str rest = s->age, first = {0};
    zl_str_next_token(&rest, &first);
    uint64_t given_ms = (uint64_t)clamp_seconds(zl_seconds_parse(first)) * 1000 + c->delay_ms;
    uint64_t apparent_ms = (uint64_t)clamp_seconds(c->now_s - date_s) * 1000;
    return given_ms > apparent_ms ? given_ms : apparent_ms;
}

/* RFC 9111 §4.2.4. An explicit directive counts beside s-maxage; the endpoint's default does not. */
static void allow_stale(struct zl_cache_terms *terms, const struct zl_cache_control *control, uint32_t stale_s) {
    if (control->is_no_cache || control->must_revalidate)
        return;
    terms->refresh_s = (uint32_t)clamp_seconds(control->stale_while_revalidate_s);
    terms->outage_s = terms->error_s = (uint32_t)clamp_seconds(control->stale_if_error_s);
    if (control->stale_if_error_s == ZL_SECONDS_ABSENT && control->s_maxage_s == ZL_SECONDS_ABSENT &&
        terms->lifetime_s > 0)
        terms->outage_s = stale_s;
}

/* Frameworks send a long s-maxage by default, and expect their own platform to purge a page that changes: Next.js after
 * revalidatePath. So the app is asked again early. If it fails then, the response answers as long as it has allowed. */
static void check_early(struct zl_cache_terms *terms) {
    int64_t rest_s = (int64_t)terms->lifetime_s - (int64_t)(terms->first_age_ms / 1000) - UNCHECKED_S;
    if (rest_s <= 0)
        return;
    terms->lifetime_s -= (uint32_t)rest_s;
    terms->error_s = (uint32_t)clamp_seconds(terms->error_s + rest_s);
    terms->outage_s = (uint32_t)clamp_seconds(terms->outage_s + rest_s);
}

enum zl_cache_result zl_cache_judge(const struct zl_response *r, const struct zl_cache_circumstances *c,
                                    struct zl_cache_terms *terms) {
    struct summary s;
    summarize(&r->fields, &s);
    if (s.has_cookie)
        return ZL_CACHE_SET_COOKIE;
    if (s.controls[OWN].forbids_storing || s.controls[CDN].forbids_storing || s.controls[COMMON].forbids_storing)
        return ZL_CACHE_PRIVATE;
    enum source source = OWN;
    while (source != COMMON && (!s.is_valid[source] || s.is_invalid[source]))
        source++;
    const struct zl_cache_control *control = &s.controls[source];
    int64_t date_s = c->now_s;
    zl_date_parse(s.date, &date_s);
    int64_t lifetime_s = find_lifetime(&s, source, date_s);
    bool is_default = lifetime_s == ZL_SECONDS_ABSENT;
    if (is_default && (r->status != 200 || c->defaults.lifetime_s == 0))
        return ZL_CACHE_NO_LIFETIME;
    *terms = (struct zl_cache_terms){
        .first_age_ms = find_first_age_ms(&s, c, date_s),
        .lifetime_s = is_default ? c->defaults.lifetime_s : (uint32_t)lifetime_s,
        .is_public = source != COMMON || control->is_public || control->s_maxage_s != ZL_SECONDS_ABSENT ||
                     (is_default && c->defaults.is_public),
        /* Servers add `immutable` to all responses below a folder, but the next revision may have a missing file. */
        .is_immutable = r->status == 200 && (control->is_immutable || s.controls[COMMON].is_immutable),
        .has_own_lifetime = is_default || source == OWN,
    };
    allow_stale(terms, control, c->stale_s);
    if (source == COMMON && control->s_maxage_s != ZL_SECONDS_ABSENT && !terms->is_immutable && !s.has_tags)
        check_early(terms);
    if (terms->lifetime_s == 0 && terms->refresh_s == 0 && terms->error_s == 0 && !s.has_validator)
        return ZL_CACHE_NO_LIFETIME;
    /* Frameworks send `public` and `s-maxage` by default, also behind their own login: Next.js with every prerendered
     * page. So only a setting that was written for this cache lets others have a member's response. */
    bool is_for_all = source == OWN || (terms->is_public && c->defaults.is_public);
    if (c->has_credentials && !is_for_all)
        return ZL_CACHE_CREDENTIALS;
    return is_storable_status(r->status) && !s.is_stream ? ZL_CACHE_STORED : ZL_CACHE_STATUS;
}

/* --- conditions and ranges --- */

static struct zl_str without_weakness(struct zl_str tag) {
    return zl_str_starts_with(tag, ZL_STR("W/")) ? zl_str_of(tag.ptr + 2, tag.len - 2) : tag;
}

static bool is_unchanged(const struct zl_headers *stored, const struct zl_headers *request) {
    struct zl_str etag = without_weakness(zl_field_value(stored, ZL_STR("etag"))), tag;
    bool has_tags = false;
    for (const struct zl_header *field = request->headers; field < request->headers + request->count; field++) {
        if (!ZL_FIELD_IS(field, "if-none-match"))
            continue;
        has_tags = true;
        for (struct zl_str rest = field->value; zl_str_next_token(&rest, &tag);)
            if (zl_str_eq(tag, ZL_STR("*")) || (etag.len > 0 && zl_str_eq(without_weakness(tag), etag)))
                return true;
    }
    int64_t since_s, modified_s;
    return !has_tags && zl_date_parse(zl_field_value(request, ZL_STR("if-modified-since")), &since_s) &&
           (zl_date_parse(zl_field_value(stored, ZL_STR("last-modified")), &modified_s) ||
            zl_date_parse(zl_field_value(stored, ZL_STR("date")), &modified_s)) &&
           modified_s <= since_s;
}

/* If-Range needs a strong validator (RFC 9110 §13.1.5). */
static bool may_send_part(const struct zl_headers *stored, const struct zl_headers *request) {
    struct zl_str validator = zl_field_value(request, ZL_STR("if-range"));
    if (validator.ptr == NULL)
        return true;
    bool is_tag = zl_str_starts_with(validator, ZL_STR("\""));
    return validator.len > 0 &&
           zl_str_eq(validator, zl_field_value(stored, is_tag ? ZL_STR("etag") : ZL_STR("last-modified")));
}

/* Positions are read like seconds: ZL_SECONDS_MAX is beyond every stored body. */
static bool read_range(struct zl_str value, size_t body_bytes, struct zl_cache_answer *part) {
    const struct zl_str unit = ZL_STR("bytes=");
    const uint8_t *dash = value.len > unit.len ? memchr(value.ptr, '-', value.len) : NULL;
    if (dash == NULL || !zl_str_eq_nocase(zl_str_of(value.ptr, unit.len), unit))
        return false;
    struct zl_str from = zl_str_of(value.ptr + unit.len, (size_t)(dash - value.ptr) - unit.len);
    struct zl_str to = zl_str_of(dash + 1, value.len - unit.len - from.len - 1);
    int64_t size = (int64_t)body_bytes, first = zl_seconds_parse(from), last = zl_seconds_parse(to);
    if (from.len == 0 && last > 0) {
        first = last < size ? size - last : 0;
        last = size;
    } else if (to.len == 0) {
        last = size;
    }
    if (first < 0 || (to.len > 0 && first > last) || (from.len == 0 && size == 0))
        return false;
    if (first >= size) {
        *part = (struct zl_cache_answer){.status = 416};
        return true;
    }
    *part = (struct zl_cache_answer){206, (size_t)first, (size_t)(last < size ? last + 1 : size)};
    return true;
}

struct zl_cache_answer zl_cache_choose_answer(const struct zl_response *stored, size_t body_bytes,
                                              const struct zl_request *r) {
    struct zl_cache_answer answer = {stored->status, 0, body_bytes};
    if (stored->status != 200)
        return answer;
    if (is_unchanged(&stored->fields, &r->fields))
        return (struct zl_cache_answer){.status = 304};
    if (r->method_id == ZL_METHOD_GET && may_send_part(&stored->fields, &r->fields))
        read_range(zl_field_value(&r->fields, ZL_STR("range")), body_bytes, &answer);
    return answer;
}

size_t zl_cache_whole_bytes(const struct zl_response *partial) {
    struct zl_str range = zl_field_value(&partial->fields, ZL_STR("content-range"));
    const uint8_t *slash = range.len > 0 ? memchr(range.ptr, '/', range.len) : NULL;
    if (slash == NULL)
        return SIZE_MAX;
    int64_t bytes = zl_seconds_parse(zl_str_of(slash + 1, range.len - (size_t)(slash + 1 - range.ptr)));
    return bytes == ZL_SECONDS_ABSENT ? SIZE_MAX : (size_t)bytes;
}
