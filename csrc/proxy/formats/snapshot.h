/* SPDX-License-Identifier: Apache-2.0 */
/* Typed pointers into a checked snapshot block (zl/snapshot.h). */
#ifndef ZL_PROXY_SNAPSHOT_H
#define ZL_PROXY_SNAPSHOT_H

#include "base/str.h"
#include "loop/socket.h"
#include "zl/snapshot.h"

/* Borrows the block. All indexes and names were checked, so readers need no checks. */
struct zl_snapshot {
    const struct zl_snapshot_header *header;
    const struct zl_snapshot_listener *listeners;
    const struct zl_snapshot_host *hosts;
    const struct zl_snapshot_route *routes;
    const struct zl_snapshot_set *sets;
    const struct zl_snapshot_member *members;
    const struct zl_snapshot_backend *backends;
    const struct zl_snapshot_endpoint *endpoints;
    const uint8_t *strings;
    const struct zl_snapshot_certificate *certificates;
    const struct zl_snapshot_authority *authorities;
    const struct zl_snapshot_ticket_key *ticket_keys;
    const struct zl_snapshot_challenge *challenges;
    const struct zl_snapshot_prefix *prefixes;
    const struct zl_snapshot_protocol *protocols;
    const struct zl_snapshot_http_rule *http_rules;
    const uint8_t *names; /* table of DNS names (dns/names.h); NULL: none */
};

/* Set the pointers. The block must have passed zl_snapshot_check. */
void zl_snapshot_view(struct zl_snapshot *snapshot, const void *block);

static inline uint32_t zl_snapshot_count(const struct zl_snapshot *snapshot, enum zl_snapshot_section_id id) {
    return snapshot->header->sections[id].count;
}

static inline struct zl_str zl_snapshot_str(const struct zl_snapshot *snapshot, uint32_t offset, uint32_t bytes) {
    return zl_str_of(snapshot->strings + offset, bytes);
}

/* Return whether the listener receives datagrams. */
static inline bool zl_snapshot_is_udp(const struct zl_snapshot_listener *listener) {
    return listener->kind == ZL_LISTENER_UDP || listener->kind == ZL_LISTENER_DNS_UDP ||
           listener->kind == ZL_LISTENER_QUIC;
}

struct zl_address zl_snapshot_listener_address(const struct zl_snapshot_listener *listener);
struct zl_address zl_snapshot_backend_address(const struct zl_snapshot_backend *backend);

/* Return the protocol by which requests of this endpoint reach the backend: the backend's own if it differs from the
 * endpoint's, as it may during a rollout. */
static inline struct zl_snapshot_protocol zl_snapshot_protocol_of(const struct zl_snapshot *s,
                                                                  const struct zl_snapshot_endpoint *e,
                                                                  const struct zl_snapshot_backend *backend) {
    uint32_t index = (uint32_t)(backend - s->backends);
    for (uint32_t i = 0; i < e->protocol_count; i++)
        if (s->protocols[e->protocol_first + i].backend == index)
            return s->protocols[e->protocol_first + i];
    return (struct zl_snapshot_protocol){.backend = index,
                                         .upstream = e->upstream,
                                         .proxy_out = e->proxy_out,
                                         .flags = e->flags & ZL_ENDPOINT_TLS_INSECURE,
                                         .tls_name_offset = e->tls_name_offset,
                                         .tls_name_bytes = e->tls_name_bytes,
                                         .authority = e->authority};
}

/* Return whether a data plane of the first release accepts this snapshot. */
bool zl_snapshot_suits_first_release(const struct zl_snapshot *snapshot);

/* Return whether an endpoint has HTTP rules. */
bool zl_snapshot_has_http_rules(const struct zl_snapshot *snapshot);

/* Return whether a route has hidden paths. */
bool zl_snapshot_has_hidden_paths(const struct zl_snapshot *snapshot);

/* Return whether a rule needs ZL_LONG_RULES_VERSION. */
bool zl_snapshot_has_long_rules(const struct zl_snapshot *snapshot);

/* Return the ZL_RULE_CACHE of some endpoint, or NULL. */
const struct zl_snapshot_http_rule *zl_snapshot_find_cache(const struct zl_snapshot *snapshot);

/* Return whether a backend uses a field of ZL_BACKENDS_VERSION. */
bool zl_snapshot_has_backend_details(const struct zl_snapshot *snapshot);

/* Return the highest slot in use plus 1, or 0. */
uint32_t zl_snapshot_backend_slots(const struct zl_snapshot *snapshot);
uint32_t zl_snapshot_endpoint_slots(const struct zl_snapshot *snapshot);

/* Map the sealed memfd `fd` read-only and check it. On success, set *block and *bytes, which the caller unmaps, and
 * return ZL_SNAPSHOT_GOOD. If fstat or mmap fails, set *system_error to errno and return ZL_SNAPSHOT_BAD_SIZE;
 * otherwise *system_error is 0. */
enum zl_snapshot_fault zl_snapshot_map(int fd, const void **block, size_t *bytes, int *system_error);

#endif
