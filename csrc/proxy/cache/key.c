/* SPDX-License-Identifier: Apache-2.0 */
/* Field names are compared as CGI, WSGI and PHP do, for which X_Name and X.Name are X-Name. */
#include "proxy/cache/key.h"

#include "http/cache_control.h"

#define COUNT(array)            (sizeof(array) / sizeof *(array))
#define IS_AMONG(name, choices) is_among(name, choices, COUNT(choices))

/* Frameworks take the method or the path from these fields. The preconditions are the app's to decide. */
static const struct zl_str BYPASSING[] = {
    ZL_STR_INIT("x-http-method-override"), ZL_STR_INIT("x-http-method"), ZL_STR_INIT("x-method-override"),
    ZL_STR_INIT("x-original-url"),         ZL_STR_INIT("x-rewrite-url"), ZL_STR_INIT("if-match"),
    ZL_STR_INIT("if-unmodified-since"),
};
/* No list of names is complete, so these two have parts of names; a name starts and ends with '-'. A field that matches
 * by mistake only costs hits. The first: the field may tell the app who the client is. */
static const char *const CREDENTIAL_PARTS[] = {"cookie",        "auth",
                                               "token",         "key",
                                               "secret",        "jwt",
                                               "session",       "-client-cert",
                                               "-remote-user-", "-forwarded-user-",
                                               "passw",         "-forwarded-email-"};
/* Frameworks choose the page or build its links by such fields: SCRIPT_NAME, X-Original-Uri, X-Middleware-Prefetch. */
static const char *const KEYED_PARTS[] = {"-x-forwarded-", "-host-",   "-scheme-", "-proto",   "-https-",
                                          "-uri-",         "-url-",    "-path-",   "-prefix-", "-script-",
                                          "-route-",       "-invoke-", "-nextjs-", "-base-",   "-middleware-"};
#define NAME_MAX_BYTES 64 /* a request with a longer name bypasses the cache */

static uint8_t fold_char(uint8_t c) { return c == '_' || c == '.' ? '-' : zl_ascii_lower(c); }

static bool is_same_name(struct zl_str a, struct zl_str b) {
    if (a.len != b.len)
        return false;
    for (size_t i = 0; i < a.len; i++)
        if (fold_char(a.ptr[i]) != fold_char(b.ptr[i]))
            return false;
    return true;
}

static inline bool is_among(struct zl_str name, const struct zl_str *choices, size_t count) {
    for (size_t i = 0; i < count; i++)
        if (name.len == choices[i].len && is_same_name(name, choices[i]))
            return true;
    return false;
}

static struct zl_str after(struct zl_str s, size_t count) { return zl_str_of(s.ptr + count, s.len - count); }

/* Return the text before the first of these characters, or all of it. */
static struct zl_str before_any(struct zl_str s, const char *ends) {
    size_t len = 0;
    while (len < s.len && strchr(ends, s.ptr[len]) == NULL)
        len++;
    return zl_str_of(s.ptr, len);
}

/* Take the text before the next separator off `rest`, with the separator. */
static struct zl_str take_until(struct zl_str *rest, const char *separators) {
    struct zl_str part = before_any(*rest, separators);
    *rest = after(*rest, part.len + (part.len < rest->len));
    return part;
}

static void put_lower(struct zl_text *t, struct zl_str text) {
    uint8_t *p = t->out + t->len;
    zl_text_put(t, text);
    for (const uint8_t *end = t->out + t->len; p < end; p++)
        *p = zl_ascii_lower(*p);
}

/* --- the key --- */

static void put_keyed(struct zl_text *t, const struct zl_header *field) {
    zl_text_put(t, ZL_STR("\n"));
    put_lower(t, field->name);
    zl_text_put(t, ZL_STR(":"));
    zl_text_put(t, field->value);
}

/* The same for the fields that every request has, without a loop over the name. Returns false for other fields. */
static bool put_usual_keyed(struct zl_text *t, const struct zl_header *field) {
    if (field->id == ZL_HEADER_HOST)
        zl_text_put(t, ZL_STR("\nhost:"));
    else if (field->id == ZL_HEADER_X_FORWARDED_PROTO)
        zl_text_put(t, ZL_STR("\nx-forwarded-proto:"));
    else if (field->id == ZL_HEADER_X_FORWARDED_HOST)
        zl_text_put(t, ZL_STR("\nx-forwarded-host:"));
    else
        return false;
    zl_text_put(t, field->value);
    return true;
}

/* Write Forwarded (RFC 7239) without the addresses of clients and proxies. */
static void put_forwarded(struct zl_text *t, struct zl_str rest) {
    zl_text_put(t, ZL_STR("\nforwarded:"));
    while (rest.len > 0) {
        const uint8_t *end = rest.ptr + rest.len;
        struct zl_str pair = take_until(&rest, ";,"), value = zl_str_trim(pair), name = take_until(&value, "=");
        bool is_address = zl_str_eq_nocase(name, ZL_STR("for")) || zl_str_eq_nocase(name, ZL_STR("by"));
        zl_text_put(t, is_address && before_any(value, "=").len == value.len ? name : pair);
        zl_text_put(t, zl_str_of(pair.ptr + pair.len, pair.ptr + pair.len < end));
    }
}

static bool has_part(const char *name, const char *const *parts, size_t count) {
    for (size_t i = 0; i < count; i++)
        if (strstr(name, parts[i]) != NULL)
            return true;
    return false;
}

/* Most fields of browsers; this saves the search for parts. */
static bool is_plain(struct zl_str name) {
    static const struct zl_str PLAIN[] = {
        ZL_STR_INIT("accept"),     ZL_STR_INIT("accept-encoding"), ZL_STR_INIT("accept-language"),
        ZL_STR_INIT("user-agent"), ZL_STR_INIT("referer"),         ZL_STR_INIT("priority"),
    };
    return IS_AMONG(name, PLAIN) || (name.len > 7 && is_same_name(zl_str_of(name.ptr, 7), ZL_STR("sec-ch-"))) ||
           (name.len > 10 && is_same_name(zl_str_of(name.ptr, 10), ZL_STR("sec-fetch-")));
}

static void read_other_field(const struct zl_header *field, struct zl_cache_traits *traits, struct zl_text *context) {
    char name[NAME_MAX_BYTES + 3] = "-";
    if (field->name.len > NAME_MAX_BYTES) {
        traits->bypasses = true;
        return;
    }
    for (size_t i = 0; i < field->name.len; i++)
        name[i + 1] = (char)fold_char(field->name.ptr[i]);
    name[field->name.len + 1] = '-';
    if (has_part(name, CREDENTIAL_PARTS, COUNT(CREDENTIAL_PARTS)))
        traits->has_credentials = true;
    /* A public entry is the same for all users, also if the proxy names them. */
    if (has_part(name, KEYED_PARTS, COUNT(KEYED_PARTS)) && strcmp(name, "-x-forwarded-user-") != 0 &&
        strcmp(name, "-x-forwarded-email-") != 0)
        put_keyed(context, field);
}

bool zl_cache_is_condition(const struct zl_header *field) {
    return ZL_FIELD_IS(field, "if-none-match") || ZL_FIELD_IS(field, "if-modified-since") ||
           ZL_FIELD_IS(field, "range") || ZL_FIELD_IS(field, "if-range");
}

struct zl_cache_traits zl_cache_read_request(const struct zl_request *r, struct zl_text *context) {
    struct zl_cache_traits traits = {0};
    struct zl_cache_control control = ZL_CACHE_CONTROL_NONE;
    zl_text_put(context, r->path);
    for (uint32_t i = 0; i < r->fields.count; i++) {
        const struct zl_header *field = &r->fields.headers[i];
        if (field->id == ZL_HEADER_X_FORWARDED_FOR || field->id == ZL_HEADER_X_REAL_IP ||
            field->id == ZL_HEADER_X_REQUEST_ID || put_usual_keyed(context, field))
            continue;
        if (field->id == ZL_HEADER_FORWARDED)
            put_forwarded(context, field->value);
        else if (IS_AMONG(field->name, BYPASSING))
            traits.bypasses = true;
        else if (zl_cache_is_condition(field))
            traits.is_conditional = true;
        else if (ZL_FIELD_IS(field, "cache-control"))
            zl_cache_control_add(&control, field->value);
        else if (field->id == ZL_HEADER_COOKIE)
            traits.has_credentials = true;
        else if (!is_plain(field->name))
            read_other_field(field, &traits, context);
    }
    traits.forbids_storing = control.forbids_storing;
    traits.bypasses = traits.bypasses || context->is_cut;
    return traits;
}

/* --- variants: a line for each name, with ':' and the values if the request has such fields --- */

/* Write a list without the spaces around its commas (RFC 9111 §4.1). Empty elements stay: the app may notice them. */
static void put_list(struct zl_text *t, struct zl_str rest, bool ignores_case) {
    for (bool has_more = true; has_more;) {
        struct zl_str element = before_any(rest, ",");
        has_more = element.len < rest.len;
        (ignores_case ? put_lower : zl_text_put)(t, zl_str_trim(element));
        zl_text_put(t, ZL_STR(","));
        rest = after(rest, element.len + has_more);
    }
}

static void put_variant_line(struct zl_text *t, struct zl_str name, const struct zl_headers *request) {
    bool is_present = false;
    put_lower(t, name);
    for (uint32_t i = 0; i < request->count; i++) {
        const struct zl_header *field = &request->headers[i];
        if (!is_same_name(field->name, name))
            continue;
        if (!is_present)
            zl_text_put(t, ZL_STR(":"));
        is_present = true;
        if (!zl_str_eq_nocase(field->name, name)) { /* some apps ignore this spelling; no value contains a CR */
            zl_text_put(t, ZL_STR("\r"));
            zl_text_put(t, field->name);
            zl_text_put(t, ZL_STR("\r"));
        }
        put_list(t, field->value, ZL_FIELD_IS(field, "accept-language"));
    }
    zl_text_put(t, ZL_STR("\n"));
}

bool zl_cache_write_variant(const struct zl_headers *response, const struct zl_headers *request, struct zl_text *out) {
    const struct zl_str coding = ZL_STR("accept-encoding");
    size_t start = out->len;
    bool is_encoded = false, names_coding = false;
    for (uint32_t i = 0; i < response->token_count; i++)
        if (zl_str_eq_nocase(response->connection_tokens[i], ZL_STR("vary"))) /* the stored head would lack Vary */
            return false;
    for (uint32_t i = 0; i < response->count; i++) {
        const struct zl_header *field = &response->headers[i];
        is_encoded = is_encoded || ZL_FIELD_IS(field, "content-encoding");
        for (struct zl_str rest = field->value, name; ZL_FIELD_IS(field, "vary") && zl_str_next_token(&rest, &name);) {
            if (before_any(name, "*:;\" \t").len < name.len || out->is_cut)
                return false;
            names_coding = names_coding || zl_str_eq_nocase(name, coding);
            put_variant_line(out, name, request);
        }
    }
    if (is_encoded && !names_coding) /* apps that compress often forget Vary */
        put_variant_line(out, coding, request);
    return !out->is_cut && out->len - start <= ZL_CACHE_VARIANT_MAX_BYTES;
}

void zl_cache_rewrite_variant(struct zl_str variant, const struct zl_headers *request, struct zl_text *out) {
    for (struct zl_str line; !out->is_cut && zl_str_next_line(&variant, &line);)
        put_variant_line(out, before_any(line, ":"), request);
}

bool zl_cache_matches_variant(struct zl_str variant, const struct zl_headers *request) {
    if (variant.len == 0)
        return true;
    uint8_t room[ZL_CACHE_VARIANT_MAX_BYTES];
    struct zl_text own = {.out = room, .capacity = sizeof room};
    zl_cache_rewrite_variant(variant, request, &own);
    return !own.is_cut && zl_str_eq(zl_text_since(&own, 0), variant);
}

/* --- URLs --- */

static bool is_listed(struct zl_str name, struct zl_str lines) {
    for (struct zl_str line; zl_str_next_line(&lines, &line);) {
        struct zl_str start = before_any(line, "*");
        if (start.len < line.len ? zl_str_starts_with(name, start) : zl_str_eq(name, line))
            return true;
    }
    return false;
}

struct zl_str zl_cache_filter_query(struct zl_str query, struct zl_str names, uint8_t *room) {
    struct zl_text kept = {.out = room, .capacity = query.len};
    bool has_removed = false, has_kept = false;
    for (struct zl_str rest = query; rest.len > 0;) {
        struct zl_str parameter = take_until(&rest, "&");
        if (is_listed(before_any(parameter, "="), names)) {
            has_removed = true;
            continue;
        }
        if (has_kept)
            zl_text_put(&kept, ZL_STR("&"));
        zl_text_put(&kept, parameter);
        has_kept = true;
    }
    return !has_removed ? query : has_kept ? zl_text_since(&kept, 0) : (struct zl_str){0};
}

struct zl_str zl_cache_path_of(struct zl_str url) { return before_any(after(url, before_any(url, "/").len), "?"); }

bool zl_cache_resolve_link(struct zl_str url, struct zl_str link, struct zl_text *out) {
    struct zl_str authority = before_any(url, "/"), folder = {0};
    link = before_any(link, "#");
    if (link.len == 0)
        return false;
    struct zl_str scheme = before_any(link, ":/?");
    if (scheme.len < link.len && link.ptr[scheme.len] == ':')
        link = after(link, scheme.len + 1);
    if (zl_str_starts_with(link, ZL_STR("//"))) {
        struct zl_str other = before_any(after(link, 2), "/?");
        if (!zl_str_eq_nocase(other, authority))
            return false;
        link = after(link, 2 + other.len);
        folder = zl_str_starts_with(link, ZL_STR("/")) ? folder : ZL_STR("/");
    } else if (!zl_str_starts_with(link, ZL_STR("/"))) {
        folder = zl_cache_path_of(url);
        while (!zl_str_starts_with(link, ZL_STR("?")) && folder.len > 0 && folder.ptr[folder.len - 1] != '/')
            folder.len--;
    }
    zl_text_put(out, authority);
    zl_text_put(out, folder);
    zl_text_put(out, link);
    return !out->is_cut;
}
