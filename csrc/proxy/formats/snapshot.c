/* SPDX-License-Identifier: Apache-2.0 */
/* Checks a snapshot once, from the outside in: header, sections, then each record against the sections it refers to.
 * The block is sealed and mapped read-only, so the result stays valid. External numbers are added in 64 bits: all of
 * them have 32 bits or are limited, so no sum can overflow. Records may be shared, for example by two hosts with the
 * same range of routes. The total length of all such ranges is limited like the section, which bounds the work of the
 * check. */
#include "proxy/formats/snapshot.h"

#include <errno.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/stat.h>

#include "dns/names.h"

static const struct {
    uint32_t item_bytes;
    uint32_t max_count;
} SECTIONS[ZL_SECTION_COUNT] = {
    [ZL_SECTION_LISTENERS] = {sizeof(struct zl_snapshot_listener), ZL_SNAPSHOT_MAX_LISTENERS},
    [ZL_SECTION_HOSTS] = {sizeof(struct zl_snapshot_host), ZL_SNAPSHOT_MAX_HOSTS},
    [ZL_SECTION_ROUTES] = {sizeof(struct zl_snapshot_route), ZL_SNAPSHOT_MAX_ROUTES},
    [ZL_SECTION_SETS] = {sizeof(struct zl_snapshot_set), ZL_SNAPSHOT_MAX_SETS},
    [ZL_SECTION_MEMBERS] = {sizeof(struct zl_snapshot_member), ZL_SNAPSHOT_MAX_MEMBERS},
    [ZL_SECTION_BACKENDS] = {sizeof(struct zl_snapshot_backend), ZL_SNAPSHOT_MAX_BACKENDS},
    [ZL_SECTION_ENDPOINTS] = {sizeof(struct zl_snapshot_endpoint), ZL_SNAPSHOT_MAX_ENDPOINTS},
    [ZL_SECTION_STRINGS] = {1, (uint32_t)ZL_SNAPSHOT_MAX_BYTES},
    [ZL_SECTION_CERTIFICATES] = {sizeof(struct zl_snapshot_certificate), ZL_SNAPSHOT_MAX_CERTIFICATES},
    [ZL_SECTION_AUTHORITIES] = {sizeof(struct zl_snapshot_authority), ZL_SNAPSHOT_MAX_AUTHORITIES},
    [ZL_SECTION_TICKET_KEYS] = {sizeof(struct zl_snapshot_ticket_key), ZL_SNAPSHOT_MAX_TICKET_KEYS},
    [ZL_SECTION_CHALLENGES] = {sizeof(struct zl_snapshot_challenge), ZL_SNAPSHOT_MAX_CHALLENGES},
    [ZL_SECTION_PREFIXES] = {sizeof(struct zl_snapshot_prefix), ZL_SNAPSHOT_MAX_PREFIXES},
    [ZL_SECTION_NAMES] = {1, ZL_SNAPSHOT_MAX_TABLE_BYTES},
    [ZL_SECTION_PROTOCOLS] = {sizeof(struct zl_snapshot_protocol), ZL_SNAPSHOT_MAX_PROTOCOLS},
    [ZL_SECTION_HTTP_RULES] = {sizeof(struct zl_snapshot_http_rule), ZL_SNAPSHOT_MAX_HTTP_RULES},
};

/* size of the bit sets in mark_slot; the supervisor also compares slots with the actual tables */
#define MAX_SLOT 1048576u

static uint32_t crc32_add(uint32_t crc, const uint8_t *in, size_t bytes) {
    static const uint32_t NIBBLE[16] = {0x00000000, 0x1db71064, 0x3b6e20c8, 0x26d930ac, 0x76dc4190, 0x6b6b51f4,
                                        0x4db26158, 0x5005713c, 0xedb88320, 0xf00f9344, 0xd6d6a3e8, 0xcb61b38c,
                                        0x9b64c2b0, 0x86d3d2d4, 0xa00ae278, 0xbdbdf21c};
    for (size_t i = 0; i < bytes; i++) {
        crc ^= in[i];
        crc = crc >> 4 ^ NIBBLE[crc & 15];
        crc = crc >> 4 ^ NIBBLE[crc & 15];
    }
    return crc;
}

uint32_t zl_snapshot_crc32(const void *block, size_t size_bytes) {
    static const uint8_t ZERO[4];
    const uint8_t *bytes = block;
    size_t at = offsetof(struct zl_snapshot_header, crc32), after = at + sizeof(uint32_t);
    uint32_t crc = crc32_add(UINT32_MAX, bytes, at);
    crc = crc32_add(crc, ZERO, sizeof ZERO);
    return ~crc32_add(crc, bytes + after, size_bytes - after);
}

void zl_snapshot_view(struct zl_snapshot *s, const void *block) {
    const uint8_t *base = block;
    const struct zl_snapshot_header *header = block;
    const struct zl_snapshot_section *at = header->sections;
    s->header = header;
    s->listeners = (const void *)(base + at[ZL_SECTION_LISTENERS].offset);
    s->hosts = (const void *)(base + at[ZL_SECTION_HOSTS].offset);
    s->routes = (const void *)(base + at[ZL_SECTION_ROUTES].offset);
    s->sets = (const void *)(base + at[ZL_SECTION_SETS].offset);
    s->members = (const void *)(base + at[ZL_SECTION_MEMBERS].offset);
    s->backends = (const void *)(base + at[ZL_SECTION_BACKENDS].offset);
    s->endpoints = (const void *)(base + at[ZL_SECTION_ENDPOINTS].offset);
    s->strings = base + at[ZL_SECTION_STRINGS].offset;
    s->certificates = (const void *)(base + at[ZL_SECTION_CERTIFICATES].offset);
    s->authorities = (const void *)(base + at[ZL_SECTION_AUTHORITIES].offset);
    s->ticket_keys = (const void *)(base + at[ZL_SECTION_TICKET_KEYS].offset);
    s->challenges = (const void *)(base + at[ZL_SECTION_CHALLENGES].offset);
    s->prefixes = (const void *)(base + at[ZL_SECTION_PREFIXES].offset);
    s->protocols = (const void *)(base + at[ZL_SECTION_PROTOCOLS].offset);
    s->http_rules = (const void *)(base + at[ZL_SECTION_HTTP_RULES].offset);
    s->names = at[ZL_SECTION_NAMES].count == 0 ? NULL : base + at[ZL_SECTION_NAMES].offset;
}

static bool is_zero(const uint8_t *bytes, size_t count) {
    for (size_t i = 0; i < count; i++)
        if (bytes[i] != 0)
            return false;
    return true;
}

static bool is_within(uint64_t first, uint64_t count, uint64_t total) { return first + count <= total; }

static bool is_address(uint8_t family, const uint8_t address[16], uint16_t port) {
    if (port == 0)
        return false;
    return family == 6 || (family == 4 && is_zero(address + 4, 12));
}

static int compare_strings(struct zl_str a, struct zl_str b) {
    int order = memcmp(a.ptr, b.ptr, a.len < b.len ? a.len : b.len);
    return order != 0 ? order : a.len < b.len ? -1 : a.len > b.len;
}

static enum zl_snapshot_fault check_header(const struct zl_snapshot_header *header, size_t size_bytes) {
    if (header->magic != ZL_SNAPSHOT_MAGIC)
        return ZL_SNAPSHOT_BAD_MAGIC;
    if (header->version != ZL_SNAPSHOT_VERSION)
        return ZL_SNAPSHOT_BAD_VERSION;
    if (header->header_bytes != sizeof *header || header->size_bytes != size_bytes)
        return ZL_SNAPSHOT_BAD_SIZE;
    if (header->crc32 != zl_snapshot_crc32(header, size_bytes))
        return ZL_SNAPSHOT_BAD_CHECKSUM;
    if (header->flags != 0 || !is_zero(header->reserved, sizeof header->reserved))
        return ZL_SNAPSHOT_BAD_RESERVED;
    for (int id = 0; id < ZL_SECTION_COUNT; id++) {
        struct zl_snapshot_section section = header->sections[id];
        if (section.count > SECTIONS[id].max_count || section.offset % 8 != 0)
            return ZL_SNAPSHOT_BAD_SECTION;
        if (section.count == 0 ? section.offset != 0 : section.offset < sizeof *header)
            return ZL_SNAPSHOT_BAD_SECTION;
        if (!is_within(section.offset, (uint64_t)section.count * SECTIONS[id].item_bytes, size_bytes))
            return ZL_SNAPSHOT_BAD_SECTION;
    }
    for (uint32_t id = ZL_SECTION_COUNT; id < ZL_SNAPSHOT_TABLE; id++)
        if (header->sections[id].offset != 0 || header->sections[id].count != 0)
            return ZL_SNAPSHOT_BAD_RESERVED;
    return ZL_SNAPSHOT_GOOD;
}

/* Return whether `index` refers to an item of the section or is ZL_SNAPSHOT_NONE. */
static bool is_index(const struct zl_snapshot *s, uint32_t index, enum zl_snapshot_section_id id) {
    return index == ZL_SNAPSHOT_NONE || index < zl_snapshot_count(s, id);
}

static bool has_str(const struct zl_snapshot *s, uint32_t offset, uint32_t bytes, uint32_t max_bytes) {
    return bytes <= max_bytes && is_within(offset, bytes, zl_snapshot_count(s, ZL_SECTION_STRINGS));
}

/* Return whether a client could send this host name: in lower case, without a port. The spec checks whether it is a
 * valid DNS name. */
static bool is_host_name(struct zl_str name) {
    for (size_t i = 0; i < name.len; i++)
        if (name.ptr[i] <= ' ' || name.ptr[i] >= 0x7f || name.ptr[i] == '/' ||
            zl_ascii_lower(name.ptr[i]) != name.ptr[i])
            return false;
    return name.len > 0;
}

/* Return whether a header field or cookie may have this name. The name is only compared. */
static bool is_token(struct zl_str name) {
    for (size_t i = 0; i < name.len; i++)
        if (name.ptr[i] <= ' ' || name.ptr[i] >= 0x7f)
            return false;
    return true;
}

/* Check the hosts of one listener: exact, wildcard and "any" in this order, each kind sorted by name. */
static enum zl_snapshot_fault check_listener_hosts(const struct zl_snapshot *s, const struct zl_snapshot_listener *l) {
    uint64_t total = (uint64_t)l->host_exact_count + l->host_wildcard_count + l->host_any_count;
    if (l->host_any_count > 1 || !is_within(l->host_first, total, zl_snapshot_count(s, ZL_SECTION_HOSTS)))
        return ZL_SNAPSHOT_BAD_LISTENER;
    for (uint32_t i = 0; i < total; i++) {
        const struct zl_snapshot_host *host = &s->hosts[l->host_first + i];
        struct zl_str name = zl_snapshot_str(s, host->name_offset, host->name_bytes);
        if (i >= l->host_exact_count + l->host_wildcard_count) {
            if (name.len != 0)
                return ZL_SNAPSHOT_BAD_HOST;
            continue;
        }
        bool is_wildcard = i >= l->host_exact_count;
        if (!is_host_name(name) || (is_wildcard && (name.len < 2 || name.ptr[0] != '.')))
            return ZL_SNAPSHOT_BAD_HOST;
        if (i == 0 || i == l->host_exact_count)
            continue;
        if (compare_strings(zl_snapshot_str(s, host[-1].name_offset, host[-1].name_bytes), name) >= 0)
            return ZL_SNAPSHOT_BAD_HOST;
    }
    return ZL_SNAPSHOT_GOOD;
}

#define LISTENER_FLAGS                                                                                                 \
    (uint32_t)(ZL_LISTENER_FREEBIND | ZL_LISTENER_TLS | ZL_LISTENER_PROXY_IN | ZL_LISTENER_UNREADY | ZL_LISTENER_NO_BBR)
#define UDP_FAMILY 100 /* added to the family, because TCP and UDP may use the same address and port */

/* Return whether the other fields of the listener are valid for its kind. */
static bool is_listener_kind(const struct zl_snapshot *s, const struct zl_snapshot_listener *l) {
    if (l->kind > ZL_LISTENER_QUIC || !is_index(s, l->certificate, ZL_SECTION_CERTIFICATES) ||
        !is_within(l->prefix_first, l->prefix_count, zl_snapshot_count(s, ZL_SECTION_PREFIXES)))
        return false;
    if ((l->flags & ZL_LISTENER_TLS) == 0 && l->certificate != ZL_SNAPSHOT_NONE)
        return false;
    if (l->kind == ZL_LISTENER_HTTP)
        return l->route == ZL_SNAPSHOT_NONE;
    if (l->kind == ZL_LISTENER_QUIC)
        return l->route == ZL_SNAPSHOT_NONE &&
               (l->flags & (ZL_LISTENER_TLS | ZL_LISTENER_FREEBIND | ZL_LISTENER_PROXY_IN)) == ZL_LISTENER_TLS;
    bool is_dns = l->kind == ZL_LISTENER_DNS_UDP || l->kind == ZL_LISTENER_DNS_TCP;
    if (is_dns && (l->flags & ZL_LISTENER_PROXY_IN) != 0)
        return false;
    return (is_dns ? l->route == ZL_SNAPSHOT_NONE : l->route < zl_snapshot_count(s, ZL_SECTION_ROUTES)) &&
           l->host_exact_count == 0 && l->host_wildcard_count == 0 && l->host_any_count == 0 &&
           (l->flags & ZL_LISTENER_TLS) == 0 && (l->kind == ZL_LISTENER_TCP || (l->flags & ZL_LISTENER_PROXY_IN) == 0);
}

static int compare_addresses(const void *left, const void *right) {
    return memcmp(left, right, sizeof(struct zl_address));
}

static enum zl_snapshot_fault check_listeners(const struct zl_snapshot *s) {
    uint32_t count = zl_snapshot_count(s, ZL_SECTION_LISTENERS);
    uint64_t hosts = 0;
    for (uint32_t i = 0; i < count; i++)
        hosts += (uint64_t)s->listeners[i].host_exact_count + s->listeners[i].host_wildcard_count;
    if (hosts > ZL_SNAPSHOT_MAX_HOSTS)
        return ZL_SNAPSHOT_BAD_LISTENER;
    /* calloc, because padding is compared, too */
    struct zl_address *addresses = calloc(count + 1, sizeof *addresses);
    if (addresses == NULL)
        return ZL_SNAPSHOT_NO_MEMORY;
    enum zl_snapshot_fault fault = ZL_SNAPSHOT_GOOD;
    for (uint32_t i = 0; i < count && fault == ZL_SNAPSHOT_GOOD; i++) {
        const struct zl_snapshot_listener *l = &s->listeners[i];
        if (!is_zero(l->reserved, sizeof l->reserved) || (l->flags & ~LISTENER_FLAGS) != 0)
            fault = ZL_SNAPSHOT_BAD_RESERVED;
        else if (!is_address(l->family, l->address, l->port) || !is_listener_kind(s, l))
            fault = ZL_SNAPSHOT_BAD_LISTENER;
        else
            fault = check_listener_hosts(s, l);
        memcpy(addresses[i].ip, l->address, 16);
        addresses[i].port = l->port;
        addresses[i].family = (uint8_t)(zl_snapshot_is_udp(l) ? l->family + UDP_FAMILY : l->family);
    }
    qsort(addresses, count, sizeof *addresses, compare_addresses);
    for (uint32_t i = 1; i < count && fault == ZL_SNAPSHOT_GOOD; i++)
        if (compare_addresses(&addresses[i - 1], &addresses[i]) == 0)
            fault = ZL_SNAPSHOT_BAD_LISTENER;
    free(addresses);
    return fault;
}

/* Return whether the TLS settings of the host are valid. */
static bool is_host_tls(const struct zl_snapshot *s, const struct zl_snapshot_host *host) {
    bool is_redirect = (host->flags & ZL_HOST_REDIRECT_HTTPS) != 0;
    if (is_redirect != (host->redirect_port != 0) || host->client_auth > ZL_CLIENT_AUTH_REQUIRE)
        return false;
    if (host->min_tls != 0 && host->min_tls != 2 && host->min_tls != 3)
        return false;
    if (!is_index(s, host->certificate, ZL_SECTION_CERTIFICATES) ||
        (host->certificate != ZL_SNAPSHOT_NONE &&
         (s->certificates[host->certificate].flags & ZL_CERTIFICATE_CHALLENGE) != 0))
        return false;
    if (!is_index(s, host->authority, ZL_SECTION_AUTHORITIES) ||
        (host->client_auth == ZL_CLIENT_AUTH_NONE) != (host->authority == ZL_SNAPSHOT_NONE))
        return false;
    return (host->flags & ZL_HOST_PASSTHROUGH) == 0 ||
           (host->route_count == 1 && host->certificate == ZL_SNAPSHOT_NONE && !is_redirect);
}

#define OWN_FLAGS  ((1u << ZL_HTTP_RULES_SHIFT) - 1) /* the others refer to HTTP rules */
#define HOST_FLAGS (uint32_t)(ZL_HOST_REDIRECT_HTTPS | ZL_HOST_PASSTHROUGH | ZL_HOST_HSTS_SUBDOMAINS | ZL_HOST_HTTP3)

/* Return whether the host has no rule, or redirects to the canonical host that its rule names. */
static bool has_valid_canonical_host(const struct zl_snapshot *s, const struct zl_snapshot_host *host) {
    uint32_t first = host->flags >> ZL_HTTP_RULES_SHIFT;
    return first == 0 ||
           ((host->flags & ZL_HOST_REDIRECT_HTTPS) != 0 && first <= zl_snapshot_count(s, ZL_SECTION_HTTP_RULES) &&
            s->http_rules[first - 1].kind == ZL_RULE_CANONICAL_HOST);
}

static enum zl_snapshot_fault check_hosts(const struct zl_snapshot *s) {
    uint64_t routes = 0;
    for (uint32_t i = 0; i < zl_snapshot_count(s, ZL_SECTION_HOSTS); i++) {
        const struct zl_snapshot_host *host = &s->hosts[i];
        if ((host->flags & OWN_FLAGS & ~HOST_FLAGS) != 0)
            return ZL_SNAPSHOT_BAD_RESERVED;
        if (!is_host_tls(s, host) || !has_valid_canonical_host(s, host))
            return ZL_SNAPSHOT_BAD_HOST;
        if (!has_str(s, host->name_offset, host->name_bytes, ZL_SNAPSHOT_MAX_HOST_BYTES))
            return ZL_SNAPSHOT_BAD_HOST;
        routes += host->route_count;
        if (!is_within(host->route_first, host->route_count, zl_snapshot_count(s, ZL_SECTION_ROUTES)) ||
            routes > ZL_SNAPSHOT_MAX_ROUTES)
            return ZL_SNAPSHOT_BAD_HOST;
        for (uint32_t r = 1; r < host->route_count; r++) {
            const struct zl_snapshot_route *b = &s->routes[host->route_first + r], *a = b - 1;
            if (a->path_bytes < b->path_bytes)
                return ZL_SNAPSHOT_BAD_HOST;
            if (a->path_bytes == b->path_bytes &&
                compare_strings(zl_snapshot_str(s, a->path_offset, a->path_bytes),
                                zl_snapshot_str(s, b->path_offset, b->path_bytes)) >= 0)
                return ZL_SNAPSHOT_BAD_HOST;
        }
    }
    return ZL_SNAPSHOT_GOOD;
}

static bool is_timeout(uint32_t ms) { return ms > 0 && ms <= ZL_SNAPSHOT_MAX_TIMEOUT_MS; }

static bool is_path_lines(struct zl_str lines) {
    bool is_start = true;
    for (size_t at = 0; at < lines.len; at++) {
        if (is_start && lines.ptr[at] != '/')
            return false;
        is_start = lines.ptr[at] == '\n';
    }
    return is_start;
}

static enum zl_snapshot_fault check_routes(const struct zl_snapshot *s) {
    for (uint32_t i = 0; i < zl_snapshot_count(s, ZL_SECTION_ROUTES); i++) {
        const struct zl_snapshot_route *r = &s->routes[i];
        if ((r->hidden_bytes == 0 && r->hidden_offset != 0) || (r->flags & ~(uint32_t)ZL_ROUTE_STRIP_PREFIX) != 0)
            return ZL_SNAPSHOT_BAD_RESERVED;
        if (!has_str(s, r->path_offset, r->path_bytes, ZL_SNAPSHOT_MAX_PATH_BYTES) || r->path_bytes == 0)
            return ZL_SNAPSHOT_BAD_ROUTE;
        struct zl_str path = zl_snapshot_str(s, r->path_offset, r->path_bytes);
        if (path.ptr[0] != '/' || (path.len > 1 && path.ptr[path.len - 1] == '/'))
            return ZL_SNAPSHOT_BAD_ROUTE;
        for (size_t at = 0; at < path.len; at++) /* the path is sent in X-Forwarded-Prefix */
            if (path.ptr[at] <= ' ' || path.ptr[at] >= 0x7f)
                return ZL_SNAPSHOT_BAD_ROUTE;
        if (!has_str(s, r->hidden_offset, r->hidden_bytes, UINT16_MAX) ||
            !is_path_lines(zl_snapshot_str(s, r->hidden_offset, r->hidden_bytes)))
            return ZL_SNAPSHOT_BAD_ROUTE;
        if (r->set >= zl_snapshot_count(s, ZL_SECTION_SETS) ||
            r->endpoint >= zl_snapshot_count(s, ZL_SECTION_ENDPOINTS))
            return ZL_SNAPSHOT_BAD_ROUTE;
        if (!is_timeout(r->connect_ms) || !is_timeout(r->request_ms) || !is_timeout(r->idle_ms))
            return ZL_SNAPSHOT_BAD_ROUTE;
        if (r->retries > ZL_SNAPSHOT_MAX_RETRIES)
            return ZL_SNAPSHOT_BAD_ROUTE;
    }
    return ZL_SNAPSHOT_GOOD;
}

static enum zl_snapshot_fault check_sets(const struct zl_snapshot *s) {
    for (uint32_t i = 0; i < zl_snapshot_count(s, ZL_SECTION_MEMBERS); i++)
        if (s->members[i].backend >= zl_snapshot_count(s, ZL_SECTION_BACKENDS))
            return ZL_SNAPSHOT_BAD_MEMBER;
    uint64_t members = 0;
    for (uint32_t i = 0; i < zl_snapshot_count(s, ZL_SECTION_SETS); i++) {
        const struct zl_snapshot_set *set = &s->sets[i];
        if (set->lb > ZL_LB_RANDOM || set->hash_on > ZL_HASH_ON_COOKIE || set->eject_percent > 100 ||
            set->panic_percent > 100 || (set->slow_start_ms > ZL_SNAPSHOT_MAX_TIMEOUT_MS))
            return ZL_SNAPSHOT_BAD_SET;
        if (!has_str(s, set->hash_name_offset, set->hash_name_bytes, ZL_SNAPSHOT_MAX_NAME_BYTES) ||
            (set->hash_on == ZL_HASH_ON_IP) != (set->hash_name_bytes == 0) ||
            !is_token(zl_snapshot_str(s, set->hash_name_offset, set->hash_name_bytes)))
            return ZL_SNAPSHOT_BAD_SET;
        members += (uint64_t)set->member_count + set->leaving_count;
        if (members > ZL_SNAPSHOT_MAX_MEMBERS || !is_within(set->member_first, set->member_count + set->leaving_count,
                                                            zl_snapshot_count(s, ZL_SECTION_MEMBERS)))
            return ZL_SNAPSHOT_BAD_SET;
        uint64_t weight = 0;
        for (uint32_t m = 0; m < set->member_count; m++)
            weight += s->backends[s->members[set->member_first + m].backend].weight;
        if (weight != set->weight_total || weight > ZL_SNAPSHOT_MAX_SET_WEIGHT)
            return ZL_SNAPSHOT_BAD_SET;
    }
    return ZL_SNAPSHOT_GOOD;
}

/* Mark `slot` in a bit set of MAX_SLOT bits. Return false if the slot is too large or already marked. */
static bool mark_slot(uint64_t *seen, uint32_t slot) {
    if (slot >= MAX_SLOT || (seen[slot / 64] >> (slot % 64) & 1) != 0)
        return false;
    seen[slot / 64] |= UINT64_C(1) << (slot % 64);
    return true;
}

static enum zl_snapshot_fault check_backends(const struct zl_snapshot *s, uint64_t *seen) {
    for (uint32_t i = 0; i < zl_snapshot_count(s, ZL_SECTION_BACKENDS); i++) {
        const struct zl_snapshot_backend *b = &s->backends[i];
        if (b->key == 0 || !is_address(b->family, b->address, b->port) || !mark_slot(seen, b->slot))
            return ZL_SNAPSHOT_BAD_BACKEND;
        if (b->weight == 0 || b->weight > ZL_SNAPSHOT_MAX_SET_WEIGHT)
            return ZL_SNAPSHOT_BAD_BACKEND;
    }
    return ZL_SNAPSHOT_GOOD;
}

/* Return whether every byte may be part of a path, a URL or a host name, and so of a header's value. */
static bool is_url_text(struct zl_str text) {
    for (size_t i = 0; i < text.len; i++)
        if (text.ptr[i] <= ' ' || text.ptr[i] >= 0x7f)
            return false;
    return text.len > 0;
}

/* Return whether the value is empty, or exactly one header line: "Name: value\r\n" in printable ASCII. */
static bool is_field_line(struct zl_str line) {
    const uint8_t *colon = line.len > 0 ? memchr(line.ptr, ':', line.len) : NULL;
    if (colon == NULL || line.len < 4)
        return line.len == 0;
    size_t end = line.len - 2, name_bytes = (size_t)(colon - line.ptr);
    for (size_t i = 0; i < end; i++)
        if (line.ptr[i] < ' ' || line.ptr[i] >= 0x7f)
            return false;
    return name_bytes > 0 && name_bytes <= ZL_SNAPSHOT_MAX_FIELD_NAME && name_bytes + 2 <= end && colon[1] == ' ' &&
           is_token(zl_str_of(line.ptr, name_bytes)) && memcmp(line.ptr + end, "\r\n", 2) == 0;
}

/* Return whether the value has one or more header lines. */
static bool are_field_lines(struct zl_str value) {
    struct zl_str rest = value, line;
    while (zl_str_next_line(&rest, &line))
        if (rest.ptr == line.ptr + line.len || !is_field_line(zl_str_of(line.ptr, line.len + 1)))
            return false;
    return value.len > 0;
}

/* Return whether the value has one or more origins, each with a newline at its end. */
static bool are_origins(struct zl_str value) {
    struct zl_str rest = value, line;
    while (zl_str_next_line(&rest, &line))
        if (rest.ptr == line.ptr + line.len || line.len > ZL_SNAPSHOT_MAX_ORIGIN_BYTES || !is_url_text(line))
            return false;
    return value.len > 0;
}

/* Return whether the value has a slot, then names of header fields, each with a newline at its end. */
static bool is_auth_service(struct zl_str value) {
    if (value.len < sizeof(uint32_t))
        return false;
    struct zl_str rest = zl_str_of(value.ptr + sizeof(uint32_t), value.len - sizeof(uint32_t)), line;
    while (zl_str_next_line(&rest, &line))
        if (rest.ptr == line.ptr + line.len || line.len == 0 || !is_token(line))
            return false;
    return true;
}

/* Return whether the value has a cookie's name, a newline, a policy and one or more keys. */
static bool is_sign_in(struct zl_str value) {
    struct zl_str rest = value, cookie;
    return zl_str_next_line(&rest, &cookie) && cookie.len > 0 && is_token(cookie) &&
           rest.len % ZL_SNAPSHOT_DIGEST_BYTES == 0 && rest.len >= 2 * ZL_SNAPSHOT_DIGEST_BYTES;
}

static bool is_redirect_status(uint16_t status) { return status >= 301 && status <= 308; }

static bool is_prefix(const struct zl_snapshot_prefix *p) {
    if (!is_address(p->family, p->address, 1) || p->bits > (p->family == 4 ? 32 : 128))
        return false;
    for (uint32_t bit = p->bits; bit < 128; bit++)
        if ((p->address[bit / 8] >> (7 - bit % 8) & 1) != 0)
            return false;
    return true;
}

/* Return whether all addresses of `a` come before those of `b`. */
static bool is_prefix_before(const struct zl_snapshot_prefix *a, const struct zl_snapshot_prefix *b) {
    uint8_t last[sizeof a->address];
    for (uint32_t i = 0; i < sizeof last; i++) {
        unsigned host_bits = a->bits >= 8 * i + 8 ? 0 : a->bits <= 8 * i ? 0xffu : 0xffu >> (a->bits & 7u);
        last[i] = (uint8_t)(a->address[i] | host_bits);
    }
    return a->family != b->family ? a->family < b->family : memcmp(last, b->address, sizeof last) < 0;
}

/* Return whether the value has a key and digests, which are in ascending order if they are many. */
static bool is_digest_array(struct zl_str value) {
    enum { DIGEST = ZL_SNAPSHOT_DIGEST_BYTES };
    for (size_t at = 2 * DIGEST; value.len > ZL_SNAPSHOT_MAX_RULE_BYTES && at + DIGEST <= value.len; at += DIGEST)
        if (memcmp(value.ptr + at - DIGEST, value.ptr + at, DIGEST) > 0)
            return false;
    return value.len > 0 && value.len % DIGEST == 0;
}

static bool is_prefix_array(struct zl_str value) {
    static_assert(_Alignof(struct zl_snapshot_prefix) == 1, "the strings section has no alignment");
    const struct zl_snapshot_prefix *prefixes = (const void *)value.ptr;
    for (size_t i = 0; i < value.len / sizeof *prefixes; i++)
        if (!is_zero(prefixes[i].reserved, sizeof prefixes[i].reserved) || !is_prefix(&prefixes[i]) ||
            (i > 0 && value.len > ZL_SNAPSHOT_MAX_RULE_BYTES && !is_prefix_before(&prefixes[i - 1], &prefixes[i])))
            return false;
    return value.len > 0 && value.len % sizeof *prefixes == 0;
}

static bool are_purges(struct zl_str rest) {
    struct zl_snapshot_purge purge;
    while (rest.len >= sizeof purge) {
        memcpy(&purge, rest.ptr, sizeof purge);
        if (purge.kind > ZL_PURGE_PREFIX || purge.text_bytes == 0 || purge.text_bytes > rest.len - sizeof purge)
            return false;
        rest = zl_str_of(rest.ptr + sizeof purge + purge.text_bytes, rest.len - sizeof purge - purge.text_bytes);
    }
    return rest.len == 0;
}

static bool is_cache(struct zl_str value) {
    struct zl_snapshot_cache cache;
    if (value.len < sizeof cache)
        return false;
    memcpy(&cache, value.ptr, sizeof cache);
    uint64_t purges_at = sizeof cache + (uint64_t)cache.workload_count * sizeof(uint64_t) +
                         (uint64_t)cache.backend_count * sizeof(struct zl_snapshot_cache_backend);
    return is_zero(cache.reserved, sizeof cache.reserved) && purges_at <= value.len &&
           are_purges(zl_str_of(value.ptr + purges_at, value.len - purges_at));
}

static bool is_http_rule(const struct zl_snapshot *s, const struct zl_snapshot_http_rule *rule) {
    bool is_list = rule->kind == ZL_RULE_DENY || rule->kind == ZL_RULE_ALLOW || rule->kind == ZL_RULE_LOGIN ||
                   rule->kind == ZL_RULE_CACHE;
    uint32_t max_bytes = is_list                            ? ZL_SNAPSHOT_MAX_LIST_BYTES
                         : rule->kind == ZL_RULE_ERROR_PAGE ? ZL_SNAPSHOT_MAX_PAGE_BYTES
                                                            : ZL_SNAPSHOT_MAX_RULE_BYTES;
    if (!has_str(s, rule->name_offset, rule->name_bytes, ZL_SNAPSHOT_MAX_PATH_BYTES) ||
        !has_str(s, rule->value_offset, rule->value_bytes, max_bytes))
        return false;
    struct zl_str name = zl_snapshot_str(s, rule->name_offset, rule->name_bytes);
    struct zl_str value = zl_snapshot_str(s, rule->value_offset, rule->value_bytes);
    switch (rule->kind) { /* a build that does not know a kind must not serve the endpoint without it */
    case ZL_RULE_RESPONSE_FIELD:
    case ZL_RULE_RESPONSE_DEFAULT:
    case ZL_RULE_REQUEST_FIELD:    return rule->flags == 0 && name.len > 0 && is_token(name) && is_field_line(value);
    case ZL_RULE_HIDE_COOKIES:     return rule->flags == 0 && name.len > 0 && is_token(name);
    case ZL_RULE_SIGNED_IN:        return rule->flags == 0 && is_url_text(name) && is_sign_in(value);
    case ZL_RULE_DENY:
    case ZL_RULE_ALLOW:            return rule->flags == 0 && is_prefix_array(value);
    case ZL_RULE_CORS:             return (rule->flags & ~ZL_RULE_CREDENTIALS) == 0 && are_origins(value);
    case ZL_RULE_ERROR_PAGE:       return rule->flags == 0 && value.len > 0 && memchr(value.ptr, 0, value.len) == NULL;
    case ZL_RULE_PREFLIGHT:        return (rule->flags & ~ZL_RULE_ANY_FIELD) == 0 && are_field_lines(value);
    case ZL_RULE_ADD_PREFIX:
    case ZL_RULE_OPEN_PATH:        return rule->flags == 0 && is_url_text(name) && name.ptr[0] == '/';
    case ZL_RULE_LOGIN:            return rule->flags == 0 && is_digest_array(value);
    case ZL_RULE_FORWARD_AUTH:
        return rule->flags == 0 && is_url_text(name) && name.ptr[0] == '/' && is_auth_service(value);
    case ZL_RULE_REFUSE_AGENTS: return rule->flags == 0 && value.len > 0 && value.ptr[value.len - 1] == '\n';
    case ZL_RULE_MAINTENANCE:
        return rule->flags == 0 && (name.len == 0 || is_prefix_array(name)) && value.len > 0 &&
               memchr(value.ptr, 0, value.len) == NULL;
    case ZL_RULE_RESPOND:
        return rule->flags <= ZL_RULE_XML && is_url_text(name) && name.ptr[0] == '/' &&
               (value.len == 0 || memchr(value.ptr, 0, value.len) == NULL);
    case ZL_RULE_CANONICAL_HOST: return rule->flags == 0 && is_redirect_status(rule->status) && is_host_name(value);
    case ZL_RULE_REDIRECT:
        return (rule->flags & ~ZL_RULE_PREFIX) == 0 && is_redirect_status(rule->status) && is_url_text(name) &&
               name.ptr[0] == '/' && is_url_text(value);
    case ZL_RULE_CACHE: return (rule->flags & ~ZL_RULE_GUARDED) == 0 && is_cache(value);
    case ZL_RULE_CACHE_PATH:
        return (rule->flags & ~(ZL_RULE_PREFIX | ZL_RULE_PUBLIC)) == 0 && is_url_text(name) && name.ptr[0] == '/' &&
               value.len == sizeof(uint32_t);
    case ZL_RULE_COMPRESS:
    case ZL_RULE_END:      return rule->flags == 0;
    default:               return false;
    }
}

static enum zl_snapshot_fault check_http_rules(const struct zl_snapshot *s) {
    uint32_t count = zl_snapshot_count(s, ZL_SECTION_HTTP_RULES);
    for (uint32_t i = 0; i < count; i++) {
        const struct zl_snapshot_http_rule *rule = &s->http_rules[i];
        bool is_sorted = i == 0 || rule[-1].kind == ZL_RULE_END || rule[-1].kind <= rule->kind;
        if (!is_http_rule(s, rule) || !is_sorted || (i == count - 1 && rule->kind != ZL_RULE_END))
            return ZL_SNAPSHOT_BAD_HTTP_RULE;
    }
    return ZL_SNAPSHOT_GOOD;
}

/* Return whether `flags` refer to the first of some rules, or to none. */
static bool has_valid_http_rules(const struct zl_snapshot *s, uint32_t flags) {
    uint32_t first = flags >> ZL_HTTP_RULES_SHIFT;
    return first == 0 || (first <= zl_snapshot_count(s, ZL_SECTION_HTTP_RULES) &&
                          (first == 1 || s->http_rules[first - 2].kind == ZL_RULE_END));
}

#define ENDPOINT_FLAGS                                                                                                 \
    (uint32_t)(ZL_ENDPOINT_HOLD | ZL_ENDPOINT_PAUSED | ZL_ENDPOINT_TLS_INSECURE | ZL_ENDPOINT_STICKY |                 \
               ZL_ENDPOINT_NO_BUFFERING | ZL_ENDPOINT_NO_SHEDDING | ZL_ENDPOINT_GROWING)

static bool has_valid_protocol(const struct zl_snapshot *s, uint8_t upstream, uint8_t proxy_out, uint32_t name_offset,
                               uint32_t name_bytes, uint32_t authority) {
    return upstream <= ZL_UPSTREAM_TLS && proxy_out <= 2 && is_index(s, authority, ZL_SECTION_AUTHORITIES) &&
           has_str(s, name_offset, name_bytes, ZL_SNAPSHOT_MAX_HOST_BYTES) &&
           is_token(zl_snapshot_str(s, name_offset, name_bytes));
}

#define PROTOCOL_FLAGS (uint32_t)(ZL_ENDPOINT_TLS_INSECURE | ZL_PROTOCOL_OTHER_STRIP)

static enum zl_snapshot_fault check_protocols(const struct zl_snapshot *s) {
    for (uint32_t i = 0; i < zl_snapshot_count(s, ZL_SECTION_PROTOCOLS); i++) {
        const struct zl_snapshot_protocol *d = &s->protocols[i];
        if (!is_zero(d->reserved, sizeof d->reserved) || (d->flags & ~PROTOCOL_FLAGS) != 0)
            return ZL_SNAPSHOT_BAD_RESERVED;
        if (d->backend >= zl_snapshot_count(s, ZL_SECTION_BACKENDS) ||
            !has_valid_protocol(s, d->upstream, d->proxy_out, d->tls_name_offset, d->tls_name_bytes, d->authority))
            return ZL_SNAPSHOT_BAD_PROTOCOL;
    }
    return ZL_SNAPSHOT_GOOD;
}

static enum zl_snapshot_fault check_endpoints(const struct zl_snapshot *s, uint64_t *seen) {
    uint64_t protocols = 0;
    for (uint32_t i = 0; i < zl_snapshot_count(s, ZL_SECTION_ENDPOINTS); i++) {
        const struct zl_snapshot_endpoint *e = &s->endpoints[i];
        if (e->reserved0 != 0 || (e->flags & OWN_FLAGS & ~ENDPOINT_FLAGS) != 0)
            return ZL_SNAPSHOT_BAD_RESERVED;
        if (e->key == 0 || !mark_slot(seen, e->slot) || !has_valid_http_rules(s, e->flags))
            return ZL_SNAPSHOT_BAD_ENDPOINT;
        if (!has_str(s, e->name_offset, e->name_bytes, ZL_SNAPSHOT_MAX_NAME_BYTES) ||
            !has_str(s, e->monitors_offset, e->monitors_bytes, ZL_SNAPSHOT_MAX_MONITORS_BYTES) ||
            !has_valid_protocol(s, e->upstream, e->proxy_out, e->tls_name_offset, e->tls_name_bytes, e->authority))
            return ZL_SNAPSHOT_BAD_ENDPOINT;
        protocols += e->protocol_count;
        if (!is_within(e->protocol_first, e->protocol_count, zl_snapshot_count(s, ZL_SECTION_PROTOCOLS)) ||
            protocols > ZL_SNAPSHOT_MAX_PROTOCOLS || e->access_log > ZL_ACCESS_LOG_COMBINED ||
            e->hold_ms > ZL_SNAPSHOT_MAX_TIMEOUT_MS)
            return ZL_SNAPSHOT_BAD_ENDPOINT;
    }
    return ZL_SNAPSHOT_GOOD;
}

static bool has_pem(const struct zl_snapshot *s, uint32_t offset, uint32_t bytes) {
    return bytes > 0 && has_str(s, offset, bytes, ZL_SNAPSHOT_MAX_PEM_BYTES);
}

/* The PEM content is not checked. A certificate that cannot be loaded is not offered to clients. */
static enum zl_snapshot_fault check_certificates(const struct zl_snapshot *s) {
    for (uint32_t i = 0; i < zl_snapshot_count(s, ZL_SECTION_CERTIFICATES); i++) {
        const struct zl_snapshot_certificate *c = &s->certificates[i];
        if (c->reserved != 0 || (c->flags & ~(uint32_t)ZL_CERTIFICATE_CHALLENGE) != 0)
            return ZL_SNAPSHOT_BAD_RESERVED;
        if (c->key == 0 || !has_pem(s, c->chain_offset, c->chain_bytes) ||
            !has_pem(s, c->private_offset, c->private_bytes) ||
            !has_str(s, c->ocsp_offset, c->ocsp_bytes, ZL_SNAPSHOT_MAX_PEM_BYTES))
            return ZL_SNAPSHOT_BAD_CERTIFICATE;
    }
    for (uint32_t i = 0; i < zl_snapshot_count(s, ZL_SECTION_AUTHORITIES); i++) {
        const struct zl_snapshot_authority *a = &s->authorities[i];
        if (a->key == 0 || !has_pem(s, a->pem_offset, a->pem_bytes))
            return ZL_SNAPSHOT_BAD_AUTHORITY;
    }
    return ZL_SNAPSHOT_GOOD;
}

static enum zl_snapshot_fault check_challenges(const struct zl_snapshot *s) {
    for (uint32_t i = 0; i < zl_snapshot_count(s, ZL_SECTION_CHALLENGES); i++) {
        const struct zl_snapshot_challenge *c = &s->challenges[i];
        if (c->kind > ZL_CHALLENGE_TLS_ALPN_01 ||
            !has_str(s, c->host_offset, c->host_bytes, ZL_SNAPSHOT_MAX_HOST_BYTES) ||
            !has_str(s, c->token_offset, c->token_bytes, ZL_SNAPSHOT_MAX_TOKEN_BYTES) ||
            !has_str(s, c->answer_offset, c->answer_bytes, ZL_SNAPSHOT_MAX_TOKEN_BYTES) ||
            !is_host_name(zl_snapshot_str(s, c->host_offset, c->host_bytes)))
            return ZL_SNAPSHOT_BAD_CHALLENGE;
        bool is_http = c->kind == ZL_CHALLENGE_HTTP_01;
        if (is_http ? c->certificate != ZL_SNAPSHOT_NONE || c->token_bytes == 0 || c->answer_bytes == 0
                    : c->certificate >= zl_snapshot_count(s, ZL_SECTION_CERTIFICATES))
            return ZL_SNAPSHOT_BAD_CHALLENGE;
    }
    return ZL_SNAPSHOT_GOOD;
}

static enum zl_snapshot_fault check_prefixes(const struct zl_snapshot *s) {
    for (uint32_t i = 0; i < zl_snapshot_count(s, ZL_SECTION_PREFIXES); i++) {
        const struct zl_snapshot_prefix *p = &s->prefixes[i];
        if (!is_zero(p->reserved, sizeof p->reserved))
            return ZL_SNAPSHOT_BAD_RESERVED;
        if (!is_prefix(p))
            return ZL_SNAPSHOT_BAD_PREFIX;
    }
    return ZL_SNAPSHOT_GOOD;
}

enum zl_snapshot_fault zl_snapshot_check(const void *block, size_t size_bytes) {
    if (size_bytes < sizeof(struct zl_snapshot_header) || size_bytes > ZL_SNAPSHOT_MAX_BYTES || size_bytes % 8 != 0)
        return ZL_SNAPSHOT_BAD_SIZE;
    enum zl_snapshot_fault fault = check_header(block, size_bytes);
    if (fault != ZL_SNAPSHOT_GOOD)
        return fault;
    uint64_t *seen = calloc(2 * MAX_SLOT / 64, sizeof *seen);
    if (seen == NULL)
        return ZL_SNAPSHOT_NO_MEMORY;
    struct zl_snapshot s;
    zl_snapshot_view(&s, block);
    /* Each check relies on the ones before it: for example, members are checked before sets. */
    if ((fault = check_backends(&s, seen)) == ZL_SNAPSHOT_GOOD && (fault = check_protocols(&s)) == ZL_SNAPSHOT_GOOD &&
        (fault = check_http_rules(&s)) == ZL_SNAPSHOT_GOOD &&
        (fault = check_endpoints(&s, seen + MAX_SLOT / 64)) == ZL_SNAPSHOT_GOOD &&
        (fault = check_certificates(&s)) == ZL_SNAPSHOT_GOOD && (fault = check_challenges(&s)) == ZL_SNAPSHOT_GOOD &&
        (fault = check_prefixes(&s)) == ZL_SNAPSHOT_GOOD && (fault = check_sets(&s)) == ZL_SNAPSHOT_GOOD &&
        (fault = check_routes(&s)) == ZL_SNAPSHOT_GOOD && (fault = check_hosts(&s)) == ZL_SNAPSHOT_GOOD)
        fault = check_listeners(&s);
    if (fault == ZL_SNAPSHOT_GOOD && s.names != NULL &&
        !zl_names_check(s.names, zl_snapshot_count(&s, ZL_SECTION_NAMES)))
        fault = ZL_SNAPSHOT_BAD_NAMES;
    free(seen);
    return fault;
}

static struct zl_address address_of(const uint8_t ip[16], uint16_t port, uint8_t family) {
    struct zl_address address = {.port = port, .family = family};
    memcpy(address.ip, ip, sizeof address.ip);
    return address;
}

struct zl_address zl_snapshot_listener_address(const struct zl_snapshot_listener *listener) {
    struct zl_address address = address_of(listener->address, listener->port, listener->family);
    address.is_udp = zl_snapshot_is_udp(listener);
    return address;
}

struct zl_address zl_snapshot_backend_address(const struct zl_snapshot_backend *backend) {
    return address_of(backend->address, backend->port, backend->family);
}

bool zl_snapshot_has_http_rules(const struct zl_snapshot *s) { return zl_snapshot_count(s, ZL_SECTION_HTTP_RULES) > 0; }

bool zl_snapshot_has_long_rules(const struct zl_snapshot *s) {
    enum { SHORT_PAGE_BYTES = 32768 };
    for (uint32_t i = 0; i < zl_snapshot_count(s, ZL_SECTION_HTTP_RULES); i++)
        if (s->http_rules[i].value_bytes >
            (s->http_rules[i].kind == ZL_RULE_ERROR_PAGE ? SHORT_PAGE_BYTES : ZL_SNAPSHOT_MAX_RULE_BYTES))
            return true;
    return false;
}

const struct zl_snapshot_http_rule *zl_snapshot_find_cache(const struct zl_snapshot *s) {
    for (uint32_t i = 0; i < zl_snapshot_count(s, ZL_SECTION_HTTP_RULES); i++)
        if (s->http_rules[i].kind == ZL_RULE_CACHE)
            return &s->http_rules[i];
    return NULL;
}

bool zl_snapshot_suits_first_release(const struct zl_snapshot *s) {
    if (zl_snapshot_count(s, ZL_SECTION_NAMES) > 0 || zl_snapshot_count(s, ZL_SECTION_PROTOCOLS) > 0 ||
        zl_snapshot_has_http_rules(s))
        return false;
    for (uint32_t i = 0; i < zl_snapshot_count(s, ZL_SECTION_BACKENDS); i++)
        if ((s->backends[i].flags & ~ZL_BACKEND_LAST_RESORT) != 0)
            return false;
    for (uint32_t i = 0; i < zl_snapshot_count(s, ZL_SECTION_ENDPOINTS); i++)
        if (s->endpoints[i].monitors_offset != 0 || s->endpoints[i].monitors_bytes != 0)
            return false;
    return true;
}

bool zl_snapshot_has_hidden_paths(const struct zl_snapshot *s) {
    for (uint32_t i = 0; i < zl_snapshot_count(s, ZL_SECTION_ROUTES); i++)
        if (s->routes[i].hidden_bytes != 0)
            return true;
    return false;
}

bool zl_snapshot_has_backend_details(const struct zl_snapshot *s) {
    for (uint32_t i = 0; i < zl_snapshot_count(s, ZL_SECTION_BACKENDS); i++)
        if ((s->backends[i].flags & ZL_BACKEND_TRANSPARENT) != 0 || s->backends[i].workload != 0)
            return true;
    for (uint32_t i = 0; i < zl_snapshot_count(s, ZL_SECTION_SETS); i++)
        if (s->sets[i].leaving_count != 0)
            return true;
    return false;
}

uint32_t zl_snapshot_backend_slots(const struct zl_snapshot *s) {
    uint32_t slots = 0;
    for (uint32_t i = 0; i < zl_snapshot_count(s, ZL_SECTION_BACKENDS); i++)
        if (s->backends[i].slot >= slots)
            slots = s->backends[i].slot + 1;
    return slots;
}

uint32_t zl_snapshot_endpoint_slots(const struct zl_snapshot *s) {
    uint32_t slots = 0;
    for (uint32_t i = 0; i < zl_snapshot_count(s, ZL_SECTION_ENDPOINTS); i++)
        if (s->endpoints[i].slot >= slots)
            slots = s->endpoints[i].slot + 1;
    return slots;
}

enum zl_snapshot_fault zl_snapshot_map(int fd, const void **block, size_t *bytes, int *system_error) {
    struct stat status;
    *system_error = 0;
    if (fstat(fd, &status) == -1) {
        *system_error = errno;
        return ZL_SNAPSHOT_BAD_SIZE;
    }
    if (status.st_size < (off_t)sizeof(struct zl_snapshot_header) || (uint64_t)status.st_size > ZL_SNAPSHOT_MAX_BYTES)
        return ZL_SNAPSHOT_BAD_SIZE;
    size_t size = (size_t)status.st_size;
    void *map = mmap(NULL, size, PROT_READ, MAP_SHARED, fd, 0);
    if (map == MAP_FAILED) {
        *system_error = errno;
        return ZL_SNAPSHOT_BAD_SIZE;
    }
    /* excludes private keys from core dumps; if this fails, nothing is lost, because core dumps are disabled anyway */
    madvise(map, size, MADV_DONTDUMP);
    enum zl_snapshot_fault fault = zl_snapshot_check(map, size);
    if (fault != ZL_SNAPSHOT_GOOD) {
        munmap(map, size);
        return fault;
    }
    *block = map;
    *bytes = size;
    return ZL_SNAPSHOT_GOOD;
}
