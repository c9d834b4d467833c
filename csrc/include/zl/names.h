/* SPDX-License-Identifier: Apache-2.0
 * names.h: the names that a node's DNS service answers, and which clients may see them. This is one section of a
 * snapshot.
 *
 * The section is a header, then arrays without gaps, in the order of their counts in the header, then the strings. All
 * numbers are little-endian, and unused fields are 0. Another process writes the section. zl_names_check (dns/names.h)
 * validates it once; afterwards every index and string can be used without a check. Strings are single labels in lower
 * case. In a service's name, a length byte may separate further labels, as in a query.
 *
 * The deployments `_hosts4` and `_hosts6` are reserved. Each of their services is a public host, and its replicas are
 * the A or AAAA records that containers get in place of a resolver's answer. */
#ifndef ZL_NAMES_H
#define ZL_NAMES_H

#include <assert.h>
#include <stdint.h>

#define ZL_NAMES_VERSION 1u

/* Limits for input from outside: about ten times the needs of the largest planned cluster. */
#define ZL_NAMES_MAX_RESOLVERS   8u
#define ZL_NAMES_MAX_CLIENTS     65536u /* containers of one node */
#define ZL_NAMES_MAX_DEPLOYMENTS 65536u
#define ZL_NAMES_MAX_SERVICES    65536u
#define ZL_NAMES_MAX_PORTS       262144u
#define ZL_NAMES_MAX_REPLICAS    262144u
#define ZL_NAMES_MAX_LABEL_BYTES 63u /* RFC 1035 §2.3.4 */

/* struct: '<8I16s16s4s4s4BI' = 80 bytes */
struct zl_names_header {
    uint32_t version;
    uint32_t resolver_count;
    uint32_t client_count;
    uint32_t deployment_count;
    uint32_t service_count;
    uint32_t port_count;
    uint32_t replica_count;
    uint32_t string_bytes;
    uint8_t overlay6[16];    /* address range of all containers and services of the cluster */
    uint8_t containers6[16]; /* address range of this node's containers */
    uint8_t overlay4[4];
    uint8_t containers4[4];
    uint8_t overlay6_bits;
    uint8_t containers6_bits;
    uint8_t overlay4_bits;
    uint8_t containers4_bits;
    uint32_t ttl_s; /* time to live of answers from this table */
};

/* struct: '<16sHBx' = 20 bytes. A resolver for all other names; the preferred one is first. */
struct zl_names_resolver {
    uint8_t address[16]; /* network order; IPv4 in the first 4 bytes, the rest 0 */
    uint16_t port;       /* host order */
    uint8_t family;      /* 4 or 6 */
    uint8_t reserved[1];
};

enum {
    ZL_NAMES_CLIENT_ENCLOSED = 0x40000000, /* added to the first network: no query goes to a resolver */
};

/* struct: '<III4s16s' = 32 bytes. A container of this node. A network is identified by a number; 0: none. */
struct zl_names_client {
    uint32_t deployment; /* index of the deployment whose services have short names for this container */
    uint32_t networks[2];
    uint8_t address4[4]; /* address 0 means "no address" in every struct of this header */
    uint8_t address6[16];
};

/* struct: '<II' = 8 bytes. */
struct zl_names_deployment {
    uint32_t name_offset; /* offset from the start of the strings */
    uint32_t name_bytes;
};

/* struct: '<9I4s16s' = 56 bytes. Visible to containers that share a network with the service. Ports that are open to
 * the cluster are visible to all. */
struct zl_names_service {
    uint32_t name_offset;
    uint32_t name_bytes;
    uint32_t deployment;
    uint32_t networks[2];
    uint32_t port_first;
    uint32_t port_count;
    uint32_t replica_first;
    uint32_t replica_count;
    uint8_t address4[4];
    uint8_t address6[16];
};

enum {
    ZL_NAMES_PORT_UDP = 1,
    ZL_NAMES_PORT_FOR_CLUSTER = 2,
};

/* struct: '<IIHH' = 12 bytes. An endpoint of a service. */
struct zl_names_port {
    uint32_t name_offset;
    uint32_t name_bytes;
    uint16_t port;
    uint16_t flags; /* ZL_NAMES_PORT_* */
};

enum {
    ZL_NAMES_REPLICA_UNHEALTHY = 0x40000000, /* added to the number: the name `all` leaves the replica out */
};

/* struct: '<I4s16s' = 24 bytes. A replica that runs, and is not being stopped. */
struct zl_names_replica {
    uint32_t number;
    uint8_t address4[4];
    uint8_t address6[16];
};

static_assert(sizeof(struct zl_names_header) == 80, "another process writes it");
static_assert(sizeof(struct zl_names_resolver) == 20, "another process writes it");
static_assert(sizeof(struct zl_names_client) == 32, "another process writes it");
static_assert(sizeof(struct zl_names_deployment) == 8, "another process writes it");
static_assert(sizeof(struct zl_names_service) == 56, "another process writes it");
static_assert(sizeof(struct zl_names_port) == 12, "another process writes it");
static_assert(sizeof(struct zl_names_replica) == 24, "another process writes it");

#endif
