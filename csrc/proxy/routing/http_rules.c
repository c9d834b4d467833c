/* SPDX-License-Identifier: Apache-2.0 */
/* Paths are compared by their meaning (http/path.h), so that a different spelling of a path does not bypass a rule.
 * What a redirect copies from the request stays encoded as it came: the parser has refused control characters, raw
 * backslashes and hidden dot segments, so it can neither end the header nor name another host. */
#define OPENSSL_SUPPRESS_DEPRECATED /* as in sign_in.c */
#include "proxy/routing/http_rules.h"

#include <openssl/crypto.h>
#include <openssl/sha.h>
#include <stdio.h>
#include <string.h>

#include "http/path.h"
#include "http/token.h"
#include "proxy/routing/affinity.h"
#include "proxy/routing/trusted_proxy.h"

#define AGENT_MAX_BYTES 512 /* of a User-Agent that are compared; crawlers name themselves in the first 200 */

static struct zl_str name_of(const struct zl_snapshot *s, const struct zl_snapshot_http_rule *rule) {
    return zl_snapshot_str(s, rule->name_offset, rule->name_bytes);
}

static struct zl_str value_of(const struct zl_snapshot *s, const struct zl_snapshot_http_rule *rule) {
    return zl_snapshot_str(s, rule->value_offset, rule->value_bytes);
}

static bool is_host(struct zl_str host, struct zl_str name) {
    if (host.len > 0 && host.ptr[host.len - 1] == '.') /* trailing dot of a fully qualified name */
        host.len--;
    return host.len == 0 || zl_str_eq_nocase(host, name); /* a client without a host cannot be redirected to one */
}

/* Return how many records of an ascending array are not above the key, by their first `key_bytes` bytes. */
static size_t count_up_to(struct zl_str records, size_t record_bytes, const uint8_t *key, size_t key_bytes) {
    size_t low = 0, high = records.len / record_bytes;
    while (low < high) {
        size_t middle = low + (high - low) / 2;
        if (memcmp(records.ptr + middle * record_bytes, key, key_bytes) <= 0)
            low = middle + 1;
        else
            high = middle;
    }
    return low;
}

static bool is_client_in(struct zl_str networks, const struct zl_address *client) {
    const struct zl_snapshot_prefix *prefixes = (const void *)networks.ptr;
    size_t count = networks.len / sizeof *prefixes;
    if (networks.len <= ZL_SNAPSHOT_MAX_RULE_BYTES)
        return zl_prefixes_contain(prefixes, count, client);
    size_t ip4_count = 0;
    for (size_t high = count; ip4_count < high;) {
        size_t middle = ip4_count + (high - ip4_count) / 2;
        if (prefixes[middle].family == 4)
            ip4_count = middle + 1;
        else
            high = middle;
    }
    bool is_ip4 = client->family == 4;
    prefixes += is_ip4 ? 0 : ip4_count;
    count = is_ip4 ? ip4_count : count - ip4_count;
    size_t below =
        count_up_to(zl_str_of(prefixes, count * sizeof *prefixes), sizeof *prefixes, client->ip, is_ip4 ? 4 : 16);
    return below > 0 && zl_prefixes_contain(&prefixes[below - 1], 1, client);
}

/* Return whether the path is the one of the rule, or lies below it if the rule has ZL_RULE_PREFIX. */
static bool matches_path(struct zl_str path, struct zl_str name, bool is_prefix) {
    if (!zl_path_has_prefix(path, name))
        return false;
    bool ends_alike = (path.ptr[path.len - 1] == '/') == (name.ptr[name.len - 1] == '/');
    return is_prefix || (ends_alike && zl_path_below_prefix(path, name).len == 0);
}

/* Return whether User-Agent contains one of the lines, which are in lower case. */
static bool is_refused_agent(const struct zl_request *r, struct zl_str lines) {
    const struct zl_header *agent = zl_headers_find_name(&r->fields, ZL_STR("user-agent"));
    uint8_t lower[AGENT_MAX_BYTES];
    size_t bytes = agent == NULL ? 0 : agent->value.len < sizeof lower ? agent->value.len : sizeof lower;
    for (size_t i = 0; i < bytes; i++)
        lower[i] = zl_ascii_lower(agent->value.ptr[i]);
    struct zl_str line;
    while (zl_str_next_line(&lines, &line))
        if (line.len > 0 && memmem(lower, bytes, line.ptr, line.len) != NULL)
            return true;
    return false;
}

const struct zl_snapshot_http_rule *zl_http_rules_find_refusal(const struct zl_snapshot *s,
                                                               const struct zl_snapshot_http_rule *first,
                                                               const struct zl_request *r,
                                                               const struct zl_address *client) {
    for (const struct zl_snapshot_http_rule *rule = first; rule->kind < ZL_RULE_CANONICAL_HOST; rule++) {
        struct zl_str value = value_of(s, rule);
        if (rule->kind == ZL_RULE_REFUSE_AGENTS && is_refused_agent(r, value))
            return rule;
        if ((rule->kind == ZL_RULE_DENY || rule->kind == ZL_RULE_ALLOW) &&
            is_client_in(value, client) == (rule->kind == ZL_RULE_DENY))
            return rule;
    }
    return NULL;
}

/* Return whether a browser asks which requests a page of another origin may send (Fetch standard §3.2.2). */
static bool is_preflight(const struct zl_request *r) {
    return r->method_id == ZL_METHOD_OPTIONS && zl_headers_find_name(&r->fields, ZL_STR("origin")) != NULL &&
           zl_headers_find_name(&r->fields, ZL_STR("access-control-request-method")) != NULL;
}

const struct zl_snapshot_http_rule *zl_http_rules_find_reply(const struct zl_snapshot *s,
                                                             const struct zl_snapshot_http_rule *first,
                                                             const struct zl_request *r,
                                                             const struct zl_address *client) {
    for (const struct zl_snapshot_http_rule *rule = first; rule->kind != ZL_RULE_END; rule++) {
        if (rule->kind == ZL_RULE_CANONICAL_HOST && !is_host(r->host, value_of(s, rule)))
            return rule;
        if ((rule->kind == ZL_RULE_REDIRECT || rule->kind == ZL_RULE_RESPOND) && r->path.len > 0 &&
            matches_path(r->path, name_of(s, rule), rule->kind == ZL_RULE_REDIRECT && rule->flags == ZL_RULE_PREFIX))
            return rule;
        if (rule->kind == ZL_RULE_MAINTENANCE && !is_client_in(name_of(s, rule), client))
            return rule;
        if (rule->kind == ZL_RULE_PREFLIGHT && is_preflight(r))
            return rule;
        if (rule->kind == ZL_RULE_OPEN_PATH && r->path.len > 0 && zl_path_has_prefix(r->path, name_of(s, rule)))
            return NULL;
        if (rule->kind == ZL_RULE_LOGIN || rule->kind == ZL_RULE_FORWARD_AUTH)
            return rule;
    }
    return NULL;
}

struct zl_str zl_http_rules_basic_credentials(const struct zl_request *r) {
    const struct zl_header *field = zl_headers_find(&r->fields, ZL_HEADER_AUTHORIZATION);
    if (field == NULL || field->value.len < 7 || !zl_str_eq_nocase(zl_str_of(field->value.ptr, 6), ZL_STR("Basic ")))
        return (struct zl_str){0};
    return zl_str_trim(zl_str_of(field->value.ptr + 6, field->value.len - 6));
}

bool zl_http_rules_know_login(const struct zl_snapshot *s, const struct zl_snapshot_http_rule *rule,
                              const struct zl_request *r) {
    enum { KEY = ZL_SNAPSHOT_DIGEST_BYTES };
    static_assert(KEY == SHA256_DIGEST_LENGTH, "digests are SHA-256");
    struct zl_str value = value_of(s, rule), credentials = zl_http_rules_basic_credentials(r);
    uint8_t digest[KEY];
    SHA256_CTX context;
    if (credentials.len == 0)
        return false;
    SHA256_Init(&context);
    SHA256_Update(&context, value.ptr, KEY);
    SHA256_Update(&context, credentials.ptr, credentials.len);
    SHA256_Final(digest, &context);
    if (value.len > ZL_SNAPSHOT_MAX_RULE_BYTES) { /* the time of the search is of no use without the key */
        size_t below = count_up_to(zl_str_of(value.ptr + KEY, value.len - KEY), KEY, digest, KEY);
        return below > 0 && CRYPTO_memcmp(value.ptr + below * KEY, digest, KEY) == 0;
    }
    bool is_known = false;
    for (size_t at = KEY; at < value.len; at += KEY) /* compares all, so that the time tells nothing */
        is_known |= CRYPTO_memcmp(value.ptr + at, digest, KEY) == 0;
    return is_known;
}

/* An output buffer that ends when it is full. */
struct text {
    char *out;
    size_t len, capacity;
};

static void put(struct text *t, struct zl_str part) {
    if (part.len > t->capacity - t->len) {
        t->len = t->capacity; /* full: nothing is added any more */
    } else if (part.len > 0) {
        memcpy(t->out + t->len, part.ptr, part.len);
        t->len += part.len;
    }
}

/* Do CGI, WSGI and PHP replace the character by '_' in names of variables? */
static bool is_separator(uint8_t c) { return c == '-' || c == '_' || c == '.'; }

/* Compare names as programs do for which X_User, X-User and (in PHP) X.User are the same variable. */
static bool is_same_field(struct zl_str a, struct zl_str b) {
    if (a.len != b.len)
        return false;
    for (size_t i = 0; i < a.len; i++)
        if (zl_ascii_lower(a.ptr[i]) != zl_ascii_lower(b.ptr[i]) && !(is_separator(a.ptr[i]) && is_separator(b.ptr[i])))
            return false;
    return true;
}

static bool is_closing_rule(const struct zl_snapshot *s, const struct zl_snapshot_http_rule *rule) {
    return rule->kind == ZL_RULE_REQUEST_FIELD && zl_str_eq(name_of(s, rule), ZL_STR("connection"));
}

bool zl_http_rules_close_connection(const struct zl_snapshot *s, const struct zl_snapshot_http_rule *first) {
    for (const struct zl_snapshot_http_rule *rule = first; rule->kind <= ZL_RULE_REQUEST_FIELD; rule++)
        if (is_closing_rule(s, rule))
            return true;
    return false;
}

static size_t change_fields(const struct zl_snapshot *s, const struct zl_snapshot_http_rule *first, bool is_request,
                            struct zl_headers *h, char *out, size_t capacity) {
    struct text t = {.out = out, .capacity = capacity};
    for (const struct zl_snapshot_http_rule *rule = first; rule->kind <= ZL_RULE_REQUEST_FIELD; rule++) {
        struct zl_str name = name_of(s, rule), line = value_of(s, rule);
        bool is_present = false;
        if ((rule->kind == ZL_RULE_REQUEST_FIELD) != is_request || is_closing_rule(s, rule))
            continue;
        for (uint32_t i = 0; i < h->count; i++)
            if (h->headers[i].id != ZL_HEADER_REMOVED && is_same_field(h->headers[i].name, name)) {
                is_present = true;
                if (rule->kind != ZL_RULE_RESPONSE_DEFAULT)
                    zl_headers_remove(h, i);
            }
        if ((rule->kind != ZL_RULE_RESPONSE_DEFAULT || !is_present) && line.len <= capacity - t.len)
            put(&t, line);
    }
    return t.len;
}

size_t zl_http_rules_change_request(const struct zl_snapshot *s, const struct zl_snapshot_http_rule *first,
                                    struct zl_headers *h, char *out, size_t capacity) {
    return change_fields(s, first, true, h, out, capacity);
}

size_t zl_http_rules_change_response(const struct zl_snapshot *s, const struct zl_snapshot_http_rule *first,
                                     struct zl_headers *h, char *out, size_t capacity) {
    return change_fields(s, first, false, h, out, capacity);
}

/* Return the rule of this kind, or NULL. Rules are in ascending order of kinds. */
static const struct zl_snapshot_http_rule *find_kind(const struct zl_snapshot_http_rule *first,
                                                     enum zl_http_rule_kind kind) {
    while (first->kind < kind)
        first++;
    return first->kind == kind ? first : NULL;
}

/* Add the cookies of one field, without sticky ones and those whose names start with `hidden`. */
static void put_cookies(struct text *t, struct zl_str rest, struct zl_str hidden) {
    while (rest.len > 0) {
        const uint8_t *semicolon = memchr(rest.ptr, ';', rest.len);
        size_t len = semicolon != NULL ? (size_t)(semicolon - rest.ptr) : rest.len, step = len + (semicolon != NULL);
        struct zl_str pair = zl_str_trim(zl_str_of(rest.ptr, len)),
                      lead = t->len > 0 ? ZL_STR("; ") : ZL_STR("Cookie: ");
        bool is_hidden = zl_str_starts_with(pair, hidden) || zl_str_starts_with(pair, ZL_STR(ZL_STICKY_PREFIX));
        if (pair.len > 0 && !is_hidden && lead.len + pair.len + 2 <= t->capacity - t->len) {
            put(t, lead);
            put(t, pair);
        }
        rest = zl_str_of(rest.ptr + step, rest.len - step);
    }
}

static size_t hide_cookies(struct zl_str hidden, struct zl_headers *h, char *out, size_t capacity) {
    struct text t = {.out = out, .capacity = capacity};
    for (uint32_t i = 0; i < h->count; i++)
        if (h->headers[i].id == ZL_HEADER_COOKIE) {
            put_cookies(&t, h->headers[i].value, hidden);
            zl_headers_remove(h, i);
        }
    if (t.len > 0)
        put(&t, ZL_STR("\r\n"));
    return t.len;
}

size_t zl_http_rules_hide_cookies(const struct zl_snapshot *s, const struct zl_snapshot_http_rule *first,
                                  struct zl_headers *h, char *out, size_t capacity) {
    const struct zl_snapshot_http_rule *rule = find_kind(first, ZL_RULE_HIDE_COOKIES);
    return rule == NULL ? 0 : hide_cookies(name_of(s, rule), h, out, capacity);
}

static const struct zl_str SESSION_PREFIX = ZL_STR_INIT("__Host-zlayer"); /* COOKIE_PREFIX of model/http_rules.py */

bool zl_http_rules_has_session(struct zl_str cookies) {
    static const struct zl_str COMMON = ZL_STR_INIT("zlayer"); /* in both prefixes, so that one search suffices */
    if (cookies.len == 0 || memmem(cookies.ptr, cookies.len, COMMON.ptr, COMMON.len) == NULL)
        return false;
    return memmem(cookies.ptr, cookies.len, SESSION_PREFIX.ptr, SESSION_PREFIX.len) != NULL ||
           memmem(cookies.ptr, cookies.len, ZL_STICKY_PREFIX, sizeof ZL_STICKY_PREFIX - 1) != NULL;
}

size_t zl_http_rules_hide_sessions(struct zl_headers *h, char *out, size_t capacity) {
    return hide_cookies(SESSION_PREFIX, h, out, capacity);
}

size_t zl_http_rules_write_other_cookies(struct zl_str cookies, char *out, size_t capacity) {
    struct text t = {.out = out, .capacity = capacity};
    put_cookies(&t, cookies, SESSION_PREFIX);
    if (t.len > 0)
        put(&t, ZL_STR("\r\n"));
    return t.len;
}

bool zl_http_rules_use_gate(const struct zl_snapshot_http_rule *first) {
    return find_kind(first, ZL_RULE_HIDE_COOKIES) != NULL;
}

const struct zl_snapshot_http_rule *zl_http_rules_find_page(const struct zl_snapshot_http_rule *first,
                                                            uint16_t status) {
    const struct zl_snapshot_http_rule *page = NULL, *rule = find_kind(first, ZL_RULE_ERROR_PAGE);
    for (; rule != NULL && rule->kind == ZL_RULE_ERROR_PAGE; rule++) {
        if (rule->status == status)
            return rule;
        if (rule->status == status / 100)
            page = rule;
    }
    return page;
}

const struct zl_snapshot_http_rule *zl_http_rules_find_auth(const struct zl_snapshot_http_rule *first) {
    return find_kind(first, ZL_RULE_FORWARD_AUTH);
}

uint32_t zl_http_rules_auth_slot(const struct zl_snapshot *s, const struct zl_snapshot_http_rule *rule) {
    uint32_t slot;
    memcpy(&slot, value_of(s, rule).ptr, sizeof slot);
    return slot;
}

struct zl_str zl_http_rules_auth_names(const struct zl_snapshot *s, const struct zl_snapshot_http_rule *rule) {
    struct zl_str value = value_of(s, rule), address = zl_http_rules_sign_in_address(s, rule);
    size_t skipped = sizeof(uint32_t) + (address.ptr != NULL ? address.len + 2 : 0);
    return zl_str_of(value.ptr + skipped, value.len - skipped);
}

struct zl_str zl_http_rules_sign_in_address(const struct zl_snapshot *s, const struct zl_snapshot_http_rule *rule) {
    struct zl_str value = value_of(s, rule), line;
    struct zl_str rest = zl_str_of(value.ptr + sizeof(uint32_t), value.len - sizeof(uint32_t));
    if (rest.len == 0 || rest.ptr[0] != '>' || !zl_str_next_line(&rest, &line))
        return (struct zl_str){0};
    return zl_str_of(line.ptr + 1, line.len - 1);
}

void zl_http_rules_find_user(const struct zl_snapshot *s, const struct zl_snapshot_http_rule *first,
                             const struct zl_request *r, uint64_t now_s, struct zl_sign_in_keys *keys,
                             struct zl_sign_in_user *user) {
    const struct zl_snapshot_http_rule *rule = find_kind(first, ZL_RULE_SIGNED_IN);
    user->bytes = 0;
    if (rule == NULL || r->path.len == 0)
        return;
    struct zl_str name = name_of(s, rule), secrets = value_of(s, rule), cookie;
    zl_str_next_line(&secrets, &cookie);
    struct zl_str value = zl_headers_cookie(&r->fields, cookie);
    if (value.len > 0 && memmem(r->path.ptr, r->path.len, name.ptr, name.len) == NULL)
        zl_sign_in_read(keys, value, secrets, r->authority, now_s, user);
}

size_t zl_http_rules_write_user(const struct zl_snapshot *s, const struct zl_snapshot_http_rule *first,
                                const struct zl_sign_in_user *user, char *out, size_t capacity) {
    const struct zl_snapshot_http_rule *rule = find_kind(first, ZL_RULE_FORWARD_AUTH);
    struct zl_str rest = rule == NULL ? (struct zl_str){0} : zl_http_rules_auth_names(s, rule), name;
    struct text t = {.out = out, .capacity = capacity};
    while (zl_str_next_line(&rest, &name)) {
        put(&t, name);
        put(&t, ZL_STR(": "));
        put(&t, zl_str_of(user->text, user->bytes));
        put(&t, ZL_STR("\r\n"));
    }
    return t.len < capacity ? t.len : 0;
}

bool zl_http_rules_concern_paths(const struct zl_snapshot_http_rule *first) {
    for (const struct zl_snapshot_http_rule *rule = first; rule->kind != ZL_RULE_END; rule++)
        if (rule->kind == ZL_RULE_ADD_PREFIX || rule->kind == ZL_RULE_REDIRECT || rule->kind == ZL_RULE_RESPOND ||
            rule->kind == ZL_RULE_OPEN_PATH || rule->kind == ZL_RULE_FORWARD_AUTH)
            return true;
    return false;
}

bool zl_http_rules_compress(const struct zl_snapshot_http_rule *first) {
    return find_kind(first, ZL_RULE_COMPRESS) != NULL;
}

struct zl_str zl_http_rules_added_prefix(const struct zl_snapshot *s, const struct zl_snapshot_http_rule *first) {
    const struct zl_snapshot_http_rule *rule = find_kind(first, ZL_RULE_ADD_PREFIX);
    return rule != NULL ? name_of(s, rule) : (struct zl_str){0};
}

static const struct zl_str ANY_ORIGIN = ZL_STR_INIT("*");

static const uint8_t *find_wildcard(struct zl_str origin) {
    return origin.len > 1 ? memchr(origin.ptr, '*', origin.len) : NULL;
}

/* Return whether the origin is the pattern with one or more labels of a host name in place of its '*'. */
static bool matches_pattern(struct zl_str pattern, const uint8_t *wildcard, struct zl_str origin) {
    size_t start = (size_t)(wildcard - pattern.ptr), end = pattern.len - start - 1;
    if (origin.len < pattern.len || origin.len > ZL_SNAPSHOT_MAX_ORIGIN_BYTES ||
        memcmp(origin.ptr, pattern.ptr, start) != 0 || memcmp(origin.ptr + origin.len - end, wildcard + 1, end) != 0)
        return false;
    for (size_t i = start; i < origin.len - end; i++)
        if (!zl_char_is(origin.ptr[i], ZL_CHAR_HOST))
            return false;
    return true;
}

uint16_t zl_http_rules_match_origin(const struct zl_snapshot *s, const struct zl_snapshot_http_rule *first,
                                    const struct zl_request *r, struct zl_str *matched) {
    const struct zl_snapshot_http_rule *rule = find_kind(first, ZL_RULE_CORS);
    *matched = (struct zl_str){0};
    if (rule == NULL)
        return 0;
    const struct zl_header *asking = zl_headers_find_name(&r->fields, ZL_STR("origin"));
    struct zl_str rest = value_of(s, rule), origin;
    for (uint16_t place = 1; zl_str_next_line(&rest, &origin); place++) {
        const uint8_t *wildcard = asking != NULL ? find_wildcard(origin) : NULL;
        if (wildcard != NULL && matches_pattern(origin, wildcard, asking->value)) {
            *matched = asking->value;
            return place;
        }
        if (zl_str_eq(origin, ANY_ORIGIN) || (asking != NULL && wildcard == NULL && zl_str_eq(origin, asking->value)))
            return place;
    }
    return 0;
}

/* Remove the app's own CORS fields, since a browser refuses a response that has two. Returns whether the response says
 * already that it depends on the origin. */
static bool remove_cors_fields(struct zl_headers *h) {
    bool has_vary = false;
    for (uint32_t i = 0; i < h->count; i++) {
        struct zl_str name = h->headers[i].name;
        if (zl_str_eq_nocase(name, ZL_STR("access-control-allow-origin")) ||
            zl_str_eq_nocase(name, ZL_STR("access-control-allow-credentials")))
            zl_headers_remove(h, i);
        else if (zl_str_eq_nocase(name, ZL_STR("vary")) && h->headers[i].id != ZL_HEADER_REMOVED)
            has_vary = has_vary || zl_str_has_token(h->headers[i].value, ZL_STR("origin"));
    }
    return has_vary;
}

bool zl_http_rules_allow_credentials(const struct zl_snapshot_http_rule *first) {
    const struct zl_snapshot_http_rule *rule = find_kind(first, ZL_RULE_CORS);
    return rule != NULL && (rule->flags & ZL_RULE_CREDENTIALS) != 0;
}

size_t zl_http_rules_write_cors(const struct zl_snapshot *s, const struct zl_snapshot_http_rule *first, uint16_t place,
                                struct zl_headers *h, char out[ZL_CORS_FIELDS_BYTES]) {
    const struct zl_snapshot_http_rule *rule = find_kind(first, ZL_RULE_CORS);
    if (rule == NULL)
        return 0;
    struct text t = {.out = out, .capacity = ZL_CORS_FIELDS_BYTES};
    struct zl_str rest = value_of(s, rule), origin;
    bool has_vary = h != NULL && remove_cors_fields(h);
    for (uint16_t at = 1; zl_str_next_line(&rest, &origin); at++) {
        has_vary = has_vary || zl_str_eq(origin, ANY_ORIGIN); /* the same response for all origins */
        if (at != place)
            continue;
        if (find_wildcard(origin) == NULL) {
            put(&t, ZL_STR("Access-Control-Allow-Origin: "));
            put(&t, origin);
            put(&t, ZL_STR("\r\n"));
        }
        if ((rule->flags & ZL_RULE_CREDENTIALS) != 0)
            put(&t, ZL_STR("Access-Control-Allow-Credentials: true\r\n"));
    }
    if (!has_vary) /* caches must not give this response to pages of other origins */
        put(&t, ZL_STR("Vary: Origin\r\n"));
    return t.len;
}

static void put_query(struct text *t, const struct zl_request *r) {
    if (r->query.ptr == NULL)
        return;
    put(t, ZL_STR("?"));
    put(t, r->query);
}

static struct zl_str before(struct zl_str s, char end) {
    const uint8_t *at = s.len > 0 ? memchr(s.ptr, end, s.len) : NULL;
    return at == NULL ? s : zl_str_of(s.ptr, (size_t)(at - s.ptr));
}

/* Write the target of a redirect: with the rest of the path in place of '*', and with the request's query unless the
 * target has its own. */
static void put_target(struct text *t, struct zl_str target, struct zl_str prefix, const struct zl_request *r) {
    struct zl_str url = before(target, '#'), start = before(url, '*');
    put(t, start);
    if (start.len < url.len) {
        struct zl_str rest = zl_path_below_prefix(r->path, prefix);
        while (rest.len > 0 && rest.ptr[0] == '/' && start.ptr[start.len - 1] == '/') /* "//host" is another site */
            rest = zl_str_of(rest.ptr + 1, rest.len - 1);
        put(t, rest);
        put(t, zl_str_of(url.ptr + start.len + 1, url.len - start.len - 1));
    }
    if (before(url, '?').len == url.len)
        put_query(t, r);
    put(t, zl_str_of(target.ptr + url.len, target.len - url.len));
}

size_t zl_http_rules_write_location(const struct zl_snapshot *s, const struct zl_snapshot_http_rule *rule,
                                    const struct zl_request *r, struct zl_str scheme, uint16_t port, char *out,
                                    size_t capacity) {
    struct text t = {.out = out, .capacity = capacity};
    if (rule->kind == ZL_RULE_REDIRECT) {
        put_target(&t, value_of(s, rule), name_of(s, rule), r);
        return t.len < capacity ? t.len : 0;
    }
    char port_text[8];
    int port_bytes = port == 0 ? 0 : snprintf(port_text, sizeof port_text, ":%u", port);
    put(&t, scheme);
    put(&t, ZL_STR("://"));
    put(&t, value_of(s, rule));
    put(&t, zl_str_of(port_text, (size_t)port_bytes));
    put(&t, r->path.len > 0 ? r->path : ZL_STR("/"));
    put_query(&t, r);
    return t.len < capacity ? t.len : 0;
}

/* Write the text as the value of a query's parameter (RFC 3986 §2.3). */
static void put_encoded(struct text *t, struct zl_str text) {
    static const char HEX[] = "0123456789ABCDEF";
    for (size_t i = 0; i < text.len; i++) {
        const char escape[] = {'%', HEX[text.ptr[i] >> 4], HEX[text.ptr[i] & 15]};
        put(t, zl_char_is(text.ptr[i], ZL_CHAR_HOST) ? zl_str_of(text.ptr + i, 1) : zl_str_of(escape, sizeof escape));
    }
}

static struct zl_str field_value(const struct zl_headers *h, struct zl_str name) {
    const struct zl_header *field = zl_headers_find_name(h, name);
    return field != NULL ? field->value : ZL_STR("");
}

size_t zl_http_rules_write_sign_in(struct zl_str address, const struct zl_headers *question, char *out,
                                   size_t capacity) {
    struct zl_str uri = field_value(question, ZL_STR("x-forwarded-uri")), start = before(address, '*');
    struct zl_str accept = field_value(question, ZL_STR("accept"));
    struct text t = {.out = out, .capacity = capacity};
    bool is_path = address.ptr[0] == '/';
    if (memmem(accept.ptr, accept.len, "text/html", sizeof "text/html" - 1) == NULL)
        return 0;
    if (is_path && zl_str_eq(before(uri, '?'), before(address, '?'))) /* the sign-in page itself is refused */
        return 0;
    put(&t, start);
    if (start.len < address.len) {
        if (!is_path) {
            put_encoded(&t, field_value(question, ZL_STR("x-forwarded-proto")));
            put_encoded(&t, ZL_STR("://"));
            put_encoded(&t, field_value(question, ZL_STR("x-forwarded-host")));
        }
        while (is_path && zl_str_starts_with(uri, ZL_STR("//"))) /* "//host" is another site */
            uri = zl_str_of(uri.ptr + 1, uri.len - 1);
        put_encoded(&t, uri);
        put(&t, zl_str_of(start.ptr + start.len + 1, address.len - start.len - 1));
    }
    return t.len < capacity ? t.len : 0;
}
