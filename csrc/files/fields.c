/* SPDX-License-Identifier: Apache-2.0 */
#include "files/fields.h"

#include "http/token.h"

static bool has_hidden_segment(const char *name) {
    bool starts_hidden = name[0] == '.' && !zl_files_is_below(name, ".well-known");
    return starts_hidden || strstr(name, "/.") != NULL;
}

static bool has_dot_segment(const char *name) {
    for (size_t len; *name != '\0'; name += len + (name[len] == '/')) {
        len = strcspn(name, "/");
        if (len <= 2 && strspn(name, ".") == len)
            return true;
    }
    return false;
}

bool zl_files_decode_dot_name(struct zl_str path, char name[ZL_FILE_NAME_MAX_BYTES]) {
    size_t len = 0;
    for (size_t at = 0; at < path.len; at++) {
        uint8_t c = path.ptr[at];
        if (c == '/' && (len == 0 || name[len - 1] == '/'))
            continue;
        if (c == '%') {
            if (path.len - at < 3 || zl_skip(path.ptr + at + 1, path.ptr + at + 3, ZL_CHAR_HEX) != path.ptr + at + 3)
                return false;
            c = (uint8_t)(zl_hex_value(path.ptr[at + 1]) << 4 | zl_hex_value(path.ptr[at + 2]));
            at += 2;
            if (c == '/')
                return false;
        }
        if (c == '\0' || len == ZL_FILE_NAME_MAX_BYTES - 1)
            return false;
        name[len++] = (char)c;
    }
    name[len] = '\0';
    return !has_dot_segment(name);
}

bool zl_files_decode_name(struct zl_str path, char name[ZL_FILE_NAME_MAX_BYTES]) {
    return zl_files_decode_dot_name(path, name) && !has_hidden_segment(name);
}

bool zl_files_is_below(const char *name, const char *folder) {
    folder += strspn(folder, "/");
    size_t len = strlen(folder);
    while (len > 0 && folder[len - 1] == '/')
        len--;
    return len == 0 || (strncmp(name, folder, len) == 0 && (name[len] == '/' || name[len] == '\0'));
}

/* Take the text before the separator off `rest`, with the separator. */
static struct zl_str take_until(struct zl_str *rest, uint8_t separator) {
    size_t len = 0;
    while (len < rest->len && rest->ptr[len] != separator)
        len++;
    struct zl_str part = zl_str_of(rest->ptr, len);
    len += len < rest->len;
    *rest = zl_str_of(rest->ptr + len, rest->len - len);
    return zl_str_trim(part);
}

static bool has_weight_zero(struct zl_str parameters) {
    while (parameters.len > 0) {
        struct zl_str value = take_until(&parameters, ';');
        if (!zl_str_eq_nocase(take_until(&value, '='), ZL_STR("q")))
            continue;
        while (value.len > 0 && (value.ptr[0] == '0' || value.ptr[0] == '.'))
            value.ptr++, value.len--;
        return value.len == 0;
    }
    return false;
}

bool zl_files_accepts(const struct zl_headers *h, struct zl_str field_name, struct zl_str item) {
    for (const struct zl_header *field = h->headers; field < h->headers + h->count; field++)
        for (struct zl_str rest = field->value, element;
             zl_str_eq_nocase(field->name, field_name) && zl_str_next_token(&rest, &element);)
            if (zl_str_eq_nocase(take_until(&element, ';'), item))
                return !has_weight_zero(element);
    return false;
}

/* Saturates: a position beyond every file is valid at the end of a range. */
static bool read_position(struct zl_str text, uint64_t *position) {
    *position = 0;
    for (size_t i = 0; i < text.len; i++) {
        if (!zl_char_is(text.ptr[i], ZL_CHAR_DIGIT))
            return false;
        *position = *position >= UINT64_MAX / 10 ? UINT64_MAX : *position * 10 + (uint64_t)(text.ptr[i] - '0');
    }
    return text.len > 0;
}

/* RFC 9110 §14.1.2. An invalid field is ignored. */
static struct zl_file_part read_range(struct zl_str value, uint64_t size_bytes) {
    const struct zl_file_part whole = {200, 0, size_bytes}, beyond = {416, 0, 0};
    if (size_bytes == 0 || !zl_str_eq_nocase(take_until(&value, '='), ZL_STR("bytes")) ||
        memchr(value.ptr, '-', value.len) == NULL)
        return whole;
    struct zl_str from = take_until(&value, '-');
    uint64_t first, last = UINT64_MAX;
    if ((value.len > 0 || from.len == 0) && !read_position(value, &last))
        return whole;
    if (from.len == 0)
        return last == 0 ? beyond : (struct zl_file_part){206, last < size_bytes ? size_bytes - last : 0, size_bytes};
    if (!read_position(from, &first) || first > last)
        return whole;
    return first >= size_bytes ? beyond : (struct zl_file_part){206, first, last < size_bytes ? last + 1 : size_bytes};
}

static bool lists_tag(struct zl_str list, struct zl_str etag, bool may_be_weak) {
    for (struct zl_str tag; zl_str_next_token(&list, &tag);) {
        if (may_be_weak && zl_str_starts_with(tag, ZL_STR("W/")))
            tag = zl_str_of(tag.ptr + 2, tag.len - 2);
        if (zl_str_eq(tag, ZL_STR("*")) || zl_str_eq(tag, etag))
            return true;
    }
    return false;
}

struct zl_file_part zl_files_choose_part(const struct zl_request *r, struct zl_str etag, uint64_t size_bytes) {
    const struct zl_header *field = zl_headers_find_name(&r->fields, ZL_STR("if-match"));
    if (field != NULL && !lists_tag(field->value, etag, false))
        return (struct zl_file_part){.status = 412};
    field = zl_headers_find_name(&r->fields, ZL_STR("if-none-match"));
    if (field != NULL && lists_tag(field->value, etag, true))
        return (struct zl_file_part){.status = 304};
    const struct zl_header *range = zl_headers_find_name(&r->fields, ZL_STR("range"));
    field = zl_headers_find_name(&r->fields, ZL_STR("if-range"));
    if (range == NULL || r->method_id != ZL_METHOD_GET || (field != NULL && !zl_str_eq(field->value, etag)))
        return (struct zl_file_part){200, 0, size_bytes};
    return read_range(range->value, size_bytes);
}
