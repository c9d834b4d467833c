/* SPDX-License-Identifier: Apache-2.0 */
/* A pattern is compared in one pass. No target or header line has a control character, whatever the rules contain. */
#include "files/rules.h"

#define SEGMENT     1
#define ANY_TEXT    2
#define MATCHES_MAX 10
#define LINES_MAX   60 /* the proxy refuses responses with more than 100 fields */

struct rule {
    struct zl_str kind, pattern, value;
    struct zl_str matches[MATCHES_MAX];
    size_t match_count;
};

static struct zl_str after(struct zl_str s, size_t count) { return zl_str_of(s.ptr + count, s.len - count); }

/* Take the text before the separator off `rest`, without the separator. */
static struct zl_str take_before(struct zl_str *rest, uint8_t separator) {
    size_t len = 0;
    while (len < rest->len && rest->ptr[len] != separator)
        len++;
    struct zl_str part = zl_str_of(rest->ptr, len);
    *rest = after(*rest, len);
    return part;
}

static struct zl_str take_column(struct zl_str *rest, uint8_t separator) {
    struct zl_str column = take_before(rest, separator);
    *rest = after(*rest, rest->len > 0);
    return column;
}

static bool next_rule(struct zl_str *rules, struct rule *rule) {
    if (rules->len == 0)
        return false;
    rule->value = take_column(rules, '\n');
    rule->kind = take_column(&rule->value, '\t');
    rule->pattern = take_column(&rule->value, '\t');
    return true;
}

/* A slash at the end of the name does not matter. */
static bool match_name(struct rule *rule, const char *name) {
    struct zl_str rest = zl_str_of(name, strlen(name));
    rule->match_count = 0;
    for (struct zl_str pattern = rule->pattern; pattern.len > 0;) {
        uint8_t c = pattern.ptr[0];
        pattern = after(pattern, 1);
        if (c != SEGMENT && c != ANY_TEXT) {
            if (rest.len == 0 || rest.ptr[0] != c)
                return false;
            rest = after(rest, 1);
        } else if (rule->match_count == MATCHES_MAX || (c == SEGMENT && rest.len == 0)) {
            return false;
        } else if (c == SEGMENT) {
            rule->matches[rule->match_count++] = take_before(&rest, '/');
        } else {
            size_t len = rest.len > pattern.len ? rest.len - pattern.len : 0;
            rule->matches[rule->match_count++] = zl_str_of(rest.ptr, len);
            return zl_str_eq(after(rest, len), pattern);
        }
    }
    return rest.len == 0 || zl_str_eq(rest, ZL_STR("/"));
}

/* --- redirects and rewrites --- */

static void put_byte(struct zl_rules_target *target, uint8_t c) {
    if (target->len == sizeof target->text)
        target->status = 414;
    else
        target->text[target->len++] = (char)c;
}

/* The text comes from the client: it must add no query, and must not turn a path into the address of another host. */
static void put_match(struct zl_rules_target *target, struct zl_str text) {
    for (size_t i = 0; i < text.len; i++) {
        uint8_t c = text.ptr[i], lower = zl_ascii_lower(c);
        if ((lower >= 'a' && lower <= 'z') || (c >= '0' && c <= '9') || strchr("/-._~+,=", c) != NULL) {
            put_byte(target, c);
            continue;
        }
        put_byte(target, '%');
        put_byte(target, (uint8_t)"0123456789ABCDEF"[c >> 4]);
        put_byte(target, (uint8_t)"0123456789ABCDEF"[c & 15]);
    }
}

static bool write_target(const struct rule *rule, struct zl_rules_target *target) {
    target->len = 0;
    for (size_t i = 0; i < rule->value.len; i++) {
        uint8_t c = rule->value.ptr[i];
        if (c == SEGMENT && i + 1 < rule->value.len && (size_t)(rule->value.ptr[i + 1] - '0') < rule->match_count)
            put_match(target, rule->matches[rule->value.ptr[++i] - '0']);
        else if (c > ' ' && c < 0x7f)
            put_byte(target, c);
        else
            return false;
    }
    while (target->len > 1 && target->text[0] == '/' && target->text[1] == '/') /* would name a host */
        memmove(target->text, target->text + 1, --target->len);
    return target->len > 0;
}

bool zl_rules_find_target(struct zl_str rules, const char *name, bool only_forced, struct zl_rules_target *target) {
    for (struct rule rule; next_rule(&rules, &rule);) {
        struct zl_str status = take_before(&rule.kind, '!');
        if (status.len != 3 || (only_forced && rule.kind.len == 0) || !match_name(&rule, name) ||
            !zl_str_has_token(ZL_STR("200,301,302,303,307,308,404"), status))
            continue;
        target->status = (unsigned)((status.ptr[0] - '0') * 100 + status.ptr[2] - '0');
        if (write_target(&rule, target))
            return true;
    }
    return false;
}

/* --- headers --- */

static bool is_header_line(struct zl_str line) {
    for (size_t i = 0; i < line.len; i++)
        if (line.ptr[i] < ' ' || line.ptr[i] == 0x7f)
            return false;
    return line.len > 0 && line.len <= ZL_RULES_FIELDS_BYTES / 2 && memchr(line.ptr, ':', line.len) != NULL;
}

/* CDNs have their own names, such as CDN-Cache-Control (RFC 9213), which take precedence there. */
static bool is_for_caches(struct zl_str field) {
    const struct zl_str end = ZL_STR("cache-control");
    return (field.len >= end.len && zl_str_eq_nocase(zl_str_of(field.ptr + field.len - end.len, end.len), end)) ||
           zl_str_eq_nocase(field, ZL_STR("surrogate-control")) || zl_str_eq_nocase(field, ZL_STR("edge-control")) ||
           zl_str_eq_nocase(field, ZL_STR("x-accel-expires")) || zl_str_eq_nocase(field, ZL_STR("expires"));
}

void zl_rules_find_fields(struct zl_str rules, const char *name, bool is_guarded, struct zl_rules_fields *fields) {
    size_t count = 0;
    fields->type = fields->coding = fields->cache_control = ZL_STR("");
    fields->len = 0;
    for (struct rule rule; next_rule(&rules, &rule);) {
        if (!zl_str_eq(rule.kind, ZL_STR("h")) || !match_name(&rule, name) || !is_header_line(rule.value))
            continue;
        struct zl_str value = rule.value, field = take_column(&value, ':');
        if (is_guarded && is_for_caches(field))
            continue;
        if (zl_str_eq_nocase(field, ZL_STR("content-type"))) {
            fields->type = zl_str_trim(value);
        } else if (zl_str_eq_nocase(field, ZL_STR("content-encoding"))) {
            fields->coding = zl_str_trim(value);
        } else if (zl_str_eq_nocase(field, ZL_STR("cache-control"))) {
            fields->cache_control = zl_str_trim(value);
        } else if (rule.value.len + 2 <= sizeof fields->lines - fields->len && count++ < LINES_MAX) {
            memcpy(fields->lines + fields->len, rule.value.ptr, rule.value.len);
            memcpy(fields->lines + fields->len + rule.value.len, "\r\n", 2);
            fields->len += rule.value.len + 2;
        }
    }
}

bool zl_rules_serve_dot_names(struct zl_str rules) { return zl_str_starts_with(rules, ZL_STR("d\n")); }
