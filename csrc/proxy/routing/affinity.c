/* SPDX-License-Identifier: Apache-2.0 */
/* FNV-1a followed by one round of splitmix64, so that each bit of the hash depends on every input bit. The hash has no
 * secret seed: a client can search for keys that map to one backend, but gains no more than by sending that many
 * requests to it at random. */
#include "proxy/routing/affinity.h"

#include <string.h>

#include "base/random.h"

uint64_t zl_affinity_of_bytes(struct zl_str bytes) {
    uint64_t hash = UINT64_C(0xcbf29ce484222325);
    for (size_t i = 0; i < bytes.len; i++)
        hash = (hash ^ bytes.ptr[i]) * UINT64_C(0x100000001b3);
    return zl_random_next(&hash);
}

uint64_t zl_affinity_of_address(const struct zl_address *address) {
    return zl_affinity_of_bytes(zl_str_of(address->ip, address->family == 4 ? 4 : 8));
}

uint64_t zl_affinity_of_request(const struct zl_snapshot *s, const struct zl_snapshot_set *set,
                                const struct zl_request *r, uint64_t client) {
    struct zl_str name = zl_snapshot_str(s, set->hash_name_offset, set->hash_name_bytes), value = {0};
    switch ((enum zl_hash_on)set->hash_on) {
    case ZL_HASH_ON_IP:     return client;
    case ZL_HASH_ON_HEADER: {
        const struct zl_header *field = zl_headers_find_name(&r->fields, name);
        value = field != NULL ? field->value : value;
        break;
    }
    case ZL_HASH_ON_COOKIE: value = zl_headers_cookie(&r->fields, name); break;
    }
    return value.len > 0 ? zl_affinity_of_bytes(value) : client;
}

#define NAME_DIGITS  8
#define VALUE_DIGITS 16

static char *put_text(char *out, struct zl_str text) { return (char *)memcpy(out, text.ptr, text.len) + text.len; }

static char *put_hex(char *out, uint64_t number, unsigned digits) {
    while (digits-- > 0)
        *out++ = "0123456789abcdef"[number >> 4 * digits & 15];
    return out;
}

static char *put_name(char *out, uint64_t endpoint_key) {
    return put_hex(put_text(out, ZL_STR(ZL_STICKY_PREFIX)), endpoint_key, NAME_DIGITS);
}

uint64_t zl_sticky_read(const struct zl_headers *request, uint64_t endpoint_key) {
    char name[sizeof ZL_STICKY_PREFIX + NAME_DIGITS];
    struct zl_str value = zl_headers_cookie(request, zl_str_of(name, (size_t)(put_name(name, endpoint_key) - name)));
    uint64_t key = 0;
    for (size_t i = 0; value.len == VALUE_DIGITS && i < VALUE_DIGITS; i++) {
        uint8_t c = value.ptr[i];
        bool is_digit = c >= '0' && c <= '9';
        if (!is_digit && (c < 'a' || c > 'f'))
            return 0;
        key = key << 4 | (uint64_t)(is_digit ? c - '0' : c - 'a' + 10);
    }
    return key;
}

size_t zl_sticky_write(uint64_t endpoint_key, uint64_t backend_key, bool is_secure, bool is_for_other_sites,
                       char out[ZL_STICKY_LINE_BYTES]) {
    char *end = put_name(put_text(out, ZL_STR("Set-Cookie: ")), endpoint_key);
    end = put_hex(put_text(end, ZL_STR("=")), backend_key, VALUE_DIGITS);
    end = put_text(end, ZL_STR("; Path=/; HttpOnly; SameSite="));
    end = put_text(end, is_for_other_sites && is_secure ? ZL_STR("None") : ZL_STR("Lax")); /* None needs Secure */
    return (size_t)(put_text(end, is_secure ? ZL_STR("; Secure\r\n") : ZL_STR("\r\n")) - out);
}

bool zl_sticky_has_other_cookies(const struct zl_headers *request) {
    if ((request->known & ZL_HEADER_BIT(ZL_HEADER_COOKIE)) == 0)
        return false;
    for (uint32_t i = 0; i < request->count; i++) {
        struct zl_str rest = request->headers[i].value;
        while (request->headers[i].id == ZL_HEADER_COOKIE && rest.len > 0) {
            const uint8_t *semicolon = memchr(rest.ptr, ';', rest.len);
            size_t step = semicolon != NULL ? (size_t)(semicolon - rest.ptr) + 1 : rest.len;
            if (!zl_str_starts_with(zl_str_trim(zl_str_of(rest.ptr, step)), ZL_STR(ZL_STICKY_PREFIX)))
                return true;
            rest = zl_str_of(rest.ptr + step, rest.len - step);
        }
    }
    return false;
}
