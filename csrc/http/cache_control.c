/* SPDX-License-Identifier: Apache-2.0 */
#include "http/cache_control.h"

#include "http/token.h"

#define IS(name, literal) zl_str_eq_nocase(name, ZL_STR(literal))

int64_t zl_seconds_parse(struct zl_str text) {
    int64_t seconds = 0;
    for (size_t i = 0; i < text.len; i++) {
        if (!zl_char_is(text.ptr[i], ZL_CHAR_DIGIT))
            return ZL_SECONDS_ABSENT;
        seconds = seconds < ZL_SECONDS_MAX ? seconds * 10 + (text.ptr[i] - '0') : seconds;
    }
    return text.len == 0 ? ZL_SECONDS_ABSENT : seconds < ZL_SECONDS_MAX ? seconds : ZL_SECONDS_MAX;
}

/* Return the closing quote of the string that starts at `p`, or `end`. */
static const uint8_t *find_closing_quote(const uint8_t *p, const uint8_t *end) {
    for (p++; p < end && *p != '"'; p++)
        if (*p == '\\' && p + 1 < end)
            p++;
    return p;
}

static void set_seconds(int64_t *seconds, struct zl_str argument) {
    int64_t number = zl_seconds_parse(argument);
    if (*seconds == ZL_SECONDS_ABSENT)
        *seconds = number == ZL_SECONDS_ABSENT ? 0 : number;
}

static void add_directive(struct zl_cache_control *c, struct zl_str name, struct zl_str argument) {
    if (IS(name, "max-age"))
        set_seconds(&c->max_age_s, argument);
    else if (IS(name, "s-maxage"))
        set_seconds(&c->s_maxage_s, argument);
    else if (IS(name, "stale-while-revalidate"))
        set_seconds(&c->stale_while_revalidate_s, argument);
    else if (IS(name, "stale-if-error"))
        set_seconds(&c->stale_if_error_s, argument);
    else if (IS(name, "private") || IS(name, "no-store"))
        c->forbids_storing = true;
    else if (IS(name, "no-cache"))
        c->is_no_cache = true;
    else if (IS(name, "must-revalidate") || IS(name, "proxy-revalidate"))
        c->must_revalidate = true;
    else if (IS(name, "public") && argument.ptr == NULL)
        c->is_public = true;
    else if (IS(name, "immutable") && argument.ptr == NULL)
        c->is_immutable = true;
}

void zl_cache_control_add(struct zl_cache_control *control, struct zl_str value) {
    if (value.len == 0)
        return;
    for (const uint8_t *p = value.ptr, *end = p + value.len; p < end;) {
        const uint8_t *start = p;
        p = zl_skip(p, end, ZL_CHAR_TOKEN);
        struct zl_str name = zl_str_of(start, (size_t)(p - start)), argument = {0};
        if (name.len == 0) {
            p++;
            continue;
        }
        if (end - p >= 2 && p[0] == '=' && p[1] == '"') {
            const uint8_t *quote = find_closing_quote(p + 1, end);
            control->forbids_storing = control->forbids_storing || quote == end;
            argument = zl_str_of(p + 2, (size_t)(quote - p) - 2);
            p = quote + (quote < end);
        } else if (p < end && *p == '=') {
            start = p + 1;
            p = zl_skip(start, end, ZL_CHAR_TOKEN);
            argument = zl_str_of(start, (size_t)(p - start));
        }
        add_directive(control, name, argument);
    }
}

static bool is_key_char(uint8_t c, bool is_first) {
    return (unsigned)c - 'a' < 26u || c == '*' ||
           (!is_first && (zl_char_is(c, ZL_CHAR_DIGIT) || c == '_' || c == '-' || c == '.'));
}

/* Return whether the text is a string, boolean, number or token. */
static bool is_item(struct zl_str text) {
    if (text.len == 0)
        return false;
    const uint8_t *p = text.ptr, *end = p + text.len;
    if (*p == '"')
        return find_closing_quote(p, end) == end - 1;
    if (*p == '?')
        return text.len == 2 && (p[1] == '0' || p[1] == '1');
    if (!is_key_char(zl_ascii_lower(*p), true)) {
        const uint8_t *digits = p + (*p == '-');
        p = zl_skip(digits, end, ZL_CHAR_DIGIT);
        return p > digits && (p == end || (*p == '.' && p + 1 < end && zl_skip(p + 1, end, ZL_CHAR_DIGIT) == end));
    }
    while (p < end && (zl_char_is(*p, ZL_CHAR_TOKEN) || *p == ':' || *p == '/'))
        p++;
    return p == end;
}

static bool is_member(struct zl_str text) {
    size_t key = 0;
    while (key < text.len && is_key_char(text.ptr[key], key == 0))
        key++;
    if (key == 0 || key == text.len)
        return key > 0;
    struct zl_str item = zl_str_of(text.ptr + key + 1, text.len - key - 1);
    if (zl_str_eq(zl_str_of(text.ptr, key), ZL_STR("max-age")) && zl_seconds_parse(item) == ZL_SECONDS_ABSENT)
        return false;
    return text.ptr[key] == '=' && is_item(item);
}

bool zl_cache_control_is_dictionary(struct zl_str value) {
    if (value.len == 0)
        return false;
    for (const uint8_t *start = value.ptr, *p = start, *end = p + value.len;; start = ++p) {
        while (p < end && *p != ',') {
            p = *p == '"' ? find_closing_quote(p, end) : p;
            p += p < end;
        }
        if (!is_member(zl_str_trim(zl_str_of(start, (size_t)(p - start)))))
            return false;
        if (p == end)
            return true;
    }
}
