/* SPDX-License-Identifier: Apache-2.0 */
/* Answers queries from a snapshot's table of names (zl/names.h), and decides which names a client may see.
 *
 *     <service>.<deployment>.zlayer.internal                  the service's virtual address
 *     all.<service>.<deployment>.zlayer.internal              all of its healthy replicas
 *     <replica>.<service>.<deployment>.zlayer.internal        one replica, by its number, healthy or not
 *     _<endpoint>._tcp.<service>.<deployment>.zlayer.internal an SRV record with port and name of the service
 *     _<endpoint>._udp.<service>.<deployment>.zlayer.internal the same for an endpoint of UDP
 *
 * A container may shorten the names in its own deployment: it may omit everything after the service, or write `service`
 * or `global` instead. A name that a container may not reach does not exist for it. Only containers that share a
 * network with a service see its replicas; others see the service's own name, and its endpoints, if those are open to
 * the cluster.
 *
 * Names below `localhost` and `invalid` have fixed answers (RFC 6761 §6): a resolver would learn of these queries, and
 * might answer with some address. */
#include "dns/names.h"

#define ZONE       "\6zlayer\10internal"
#define ZONE_BYTES (sizeof ZONE) /* with the root label, which is the literal's NUL */

enum subject {
    IS_NONE,    /* no such name */
    IS_FOREIGN, /* not a name of the cluster: a resolver may know it */
    IS_ZONE,    /* a parent of service names: exists, but has no address */
    IS_SERVICE,
    IS_ALL,
    IS_REPLICA,
    IS_PORT,
    IS_POINTER, /* the reverse name of an address */
    IS_LOOPBACK,
};

struct name_match {
    enum subject subject;
    const struct zl_names_service *service;
    const struct zl_names_replica *replica; /* IS_REPLICA, IS_POINTER. NULL for a service's address */
    const struct zl_names_port *port;
    bool is_full; /* the name ends with ZONE */
};

static bool shares_network(const struct zl_names_client *c, const struct zl_names_service *s) {
    for (int i = 0; i < 2; i++) {
        uint32_t network = c->networks[i] & ~(uint32_t)ZL_NAMES_CLIENT_ENCLOSED;
        if (network != 0 && (network == s->networks[0] || network == s->networks[1]))
            return true;
    }
    return false;
}

static bool sees_replicas(struct zl_querier querier, const struct zl_names_service *s) {
    return querier.kind == ZL_QUERIER_MACHINE || shares_network(querier.client, s);
}

static bool sees_port(struct zl_querier querier, const struct zl_names_service *s, const struct zl_names_port *port) {
    return (port->flags & ZL_NAMES_PORT_FOR_CLUSTER) != 0 || sees_replicas(querier, s);
}

static bool sees_service(const struct zl_names *n, struct zl_querier querier, const struct zl_names_service *s) {
    if (sees_replicas(querier, s))
        return true;
    for (uint32_t i = 0; i < s->port_count; i++)
        if (sees_port(querier, s, &n->ports[s->port_first + i]))
            return true;
    return false;
}

static bool equals(struct zl_str label, const char *text) {
    return label.len == strlen(text) && memcmp(label.ptr, text, label.len) == 0;
}

/* Return the number of a replica, or 0 when the label is not a number: digits without a leading zero. */
static uint32_t parse_replica_number(struct zl_str label) {
    uint32_t number = 0;
    if (label.len == 0 || label.len > 9 || label.ptr[0] == '0')
        return 0;
    for (size_t i = 0; i < label.len; i++) {
        if (label.ptr[i] < '0' || label.ptr[i] > '9')
            return 0;
        number = 10 * number + label.ptr[i] - '0';
    }
    return number;
}

static uint32_t number_of(const struct zl_names_replica *r) {
    return r->number & ~(uint32_t)ZL_NAMES_REPLICA_UNHEALTHY;
}

static const struct zl_names_replica *replica_of(const struct zl_names *n, const struct zl_names_service *s,
                                                 uint32_t number) {
    for (uint32_t i = 0; number != 0 && i < s->replica_count; i++)
        if (number_of(&n->replicas[s->replica_first + i]) == number)
            return &n->replicas[s->replica_first + i];
    return NULL;
}

static const struct zl_names_port *port_of(const struct zl_names *n, struct zl_querier querier,
                                           const struct zl_names_service *s, struct zl_str name, bool is_udp) {
    if (name.len < 2 || name.ptr[0] != '_')
        return NULL;
    struct zl_str endpoint = zl_str_of(name.ptr + 1, name.len - 1);
    for (uint32_t i = 0; i < s->port_count; i++) {
        const struct zl_names_port *p = &n->ports[s->port_first + i];
        if (((p->flags & ZL_NAMES_PORT_UDP) != 0) == is_udp && sees_port(querier, s, p) &&
            zl_str_eq(zl_names_str(n, p->name_offset, p->name_bytes), endpoint))
            return p;
    }
    return NULL;
}

/* Look up the first `count` labels of the name, those before the service's name. */
static struct name_match find_in_service(const struct zl_names *n, struct zl_querier querier,
                                         const struct zl_names_service *s, const struct zl_dns_query *q,
                                         unsigned count) {
    struct name_match match = {.subject = IS_SERVICE, .service = s};
    if (count == 0)
        return match;
    struct zl_str last = zl_dns_label(q, count - 1);
    bool is_udp = equals(last, "_udp");
    match.subject = IS_NONE;
    if (is_udp || equals(last, "_tcp")) {
        match.port = count == 2 ? port_of(n, querier, s, zl_dns_label(q, 0), is_udp) : NULL;
        match.subject = count == 1 ? IS_ZONE : match.port != NULL ? IS_PORT : IS_NONE;
    } else if (count == 1 && sees_replicas(querier, s)) {
        match.replica = replica_of(n, s, parse_replica_number(last));
        match.subject = equals(last, "all") ? IS_ALL : match.replica != NULL ? IS_REPLICA : IS_NONE;
    }
    return match;
}

static bool is_in_zone(const struct zl_dns_query *q) {
    return q->name_bytes >= ZONE_BYTES && q->label_count >= 2 &&
           q->labels[q->label_count - 2] == q->name_bytes - ZONE_BYTES &&
           memcmp(q->name + q->name_bytes - ZONE_BYTES, ZONE, ZONE_BYTES) == 0;
}

static struct name_match find_full_name(const struct zl_names *n, struct zl_querier querier,
                                        const struct zl_dns_query *q) {
    unsigned count = q->label_count - 2u; /* labels before the zone's name */
    struct name_match match = {.subject = IS_ZONE};
    if (count == 0)
        return match;
    uint32_t deployment = zl_names_find_deployment(n, zl_dns_label(q, count - 1));
    if (count == 1 && deployment != ZL_NAMES_NONE)
        return match;
    const struct zl_names_service *s = deployment == ZL_NAMES_NONE || count < 2
                                           ? NULL
                                           : zl_names_find_service(n, zl_dns_label(q, count - 2), deployment);
    if (s != NULL && sees_service(n, querier, s))
        return find_in_service(n, querier, s, q, count - 2);
    match.subject = IS_NONE;
    return match;
}

/* Look up a short name, which ends with a service of the client's own deployment. If there is no such service, the name
 * may exist outside of the cluster. */
static struct name_match find_short_name(const struct zl_names *n, struct zl_querier querier,
                                         const struct zl_dns_query *q) {
    struct name_match match = {.subject = IS_FOREIGN};
    unsigned count = q->label_count;
    if (querier.kind != ZL_QUERIER_CONTAINER || count == 0 || count > 4)
        return match;
    if (count > 1 && (equals(zl_dns_label(q, count - 1), "service") || equals(zl_dns_label(q, count - 1), "global")))
        count--;
    const struct zl_names_service *s = zl_names_find_service(n, zl_dns_label(q, count - 1), querier.client->deployment);
    if (s == NULL || !sees_service(n, querier, s))
        return match;
    struct name_match own = find_in_service(n, querier, s, q, count - 1);
    return own.subject == IS_NONE ? match : own;
}

/* Look up an alias with dots, which the table has as one label. */
static struct name_match find_alias(const struct zl_names *n, struct zl_querier querier, const struct zl_dns_query *q) {
    const struct zl_names_service *s = NULL;
    if (querier.kind == ZL_QUERIER_CONTAINER && q->label_count > 1) /* without the first length and the root label */
        s = zl_names_find_service(n, zl_str_of(q->name + 1, q->name_bytes - 2u), querier.client->deployment);
    bool is_found = s != NULL && sees_service(n, querier, s);
    return (struct name_match){.subject = is_found ? IS_SERVICE : IS_FOREIGN, .service = s};
}

/* Look up a public host for which a resolver would answer with a loopback address (zl/names.h). */
static struct name_match find_own_host(const struct zl_names *n, const struct zl_dns_query *q) {
    const struct zl_names_service *s = NULL;
    if ((q->type == ZL_DNS_A || q->type == ZL_DNS_AAAA) && q->label_count > 1) {
        const char *reserved = q->type == ZL_DNS_A ? "_hosts4" : "_hosts6";
        uint32_t deployment = zl_names_find_deployment(n, zl_str_of((const uint8_t *)reserved, strlen(reserved)));
        if (deployment != ZL_NAMES_NONE)
            s = zl_names_find_service(n, zl_str_of(q->name + 1, q->name_bytes - 2u), deployment);
    }
    return (struct name_match){.subject = s != NULL ? IS_ALL : IS_FOREIGN, .service = s};
}

/* -- reverse names of addresses (RFC 1035 §3.5, RFC 3596 §2.5) -- */

static bool read_ip4(const struct zl_dns_query *q, uint8_t ip[16]) {
    for (unsigned i = 0; i < 4; i++) {
        struct zl_str label = zl_dns_label(q, 3 - i);
        uint32_t number = parse_replica_number(label);
        if (number > 255 || (number == 0 && !equals(label, "0")))
            return false;
        ip[i] = (uint8_t)number;
    }
    return true;
}

static bool read_ip6(const struct zl_dns_query *q, uint8_t ip[16]) {
    for (unsigned i = 0; i < 32; i++) {
        struct zl_str label = zl_dns_label(q, 31 - i);
        uint8_t c = label.ptr[0];
        bool is_digit = c >= '0' && c <= '9';
        if (label.len != 1 || !(is_digit || (c >= 'a' && c <= 'f')))
            return false;
        ip[i / 2] = (uint8_t)(ip[i / 2] << 4 | (is_digit ? c - '0' : c - 'a' + 10));
    }
    return true;
}

static struct name_match find_reverse_name(const struct zl_names *n, struct zl_querier querier,
                                           const struct zl_dns_query *q) {
    struct name_match match = {.subject = IS_FOREIGN};
    uint8_t ip[16] = {0}, family = q->label_count == 6 ? 4 : 6;
    if (q->label_count != 6 && q->label_count != 34)
        return match;
    if (!equals(zl_dns_label(q, q->label_count - 1u), "arpa") ||
        !equals(zl_dns_label(q, q->label_count - 2u), family == 4 ? "in-addr" : "ip6") ||
        !(family == 4 ? read_ip4(q, ip) : read_ip6(q, ip)) || !zl_names_is_overlay(n, ip, family))
        return match;
    match.service = zl_names_find_service_by_ip(n, ip, family);
    if (match.service != NULL && sees_service(n, querier, match.service)) {
        match.subject = IS_POINTER;
        return match;
    }
    match.replica = zl_names_find_replica_by_ip(n, ip, family, &match.service);
    match.subject = match.replica != NULL && sees_replicas(querier, match.service) ? IS_POINTER : IS_NONE;
    return match;
}

static enum subject find_reserved_name(const struct zl_dns_query *q) {
    struct zl_str last = q->label_count == 0 ? (struct zl_str){0} : zl_dns_label(q, q->label_count - 1u);
    return equals(last, "localhost") ? IS_LOOPBACK : equals(last, "invalid") ? IS_NONE : IS_FOREIGN;
}

/* -- records -- */

static struct zl_str ip_of(const uint8_t *ip4, const uint8_t *ip6, bool is_ip6) {
    static const uint8_t ZERO[16];
    const uint8_t *ip = is_ip6 ? ip6 : ip4;
    size_t bytes = is_ip6 ? 16 : 4;
    return zl_str_of(ip, memcmp(ip, ZERO, bytes) == 0 ? 0 : bytes);
}

/* Write the addresses of the requested type, or of both families for ANY. */
static void put_ips(const struct zl_names *n, struct zl_dns_writer *w, enum zl_dns_part part, uint16_t owner,
                    uint16_t type, const uint8_t *ip4, const uint8_t *ip6) {
    for (int is_ip6 = 0; is_ip6 < 2; is_ip6++) {
        uint16_t own = is_ip6 ? ZL_DNS_AAAA : ZL_DNS_A;
        struct zl_str ip = ip_of(ip4, ip6, is_ip6);
        if ((type == own || type == ZL_DNS_ANY) && ip.len > 0)
            zl_dns_write_record(w, part, owner, own, n->header->ttl_s, ip, zl_str_of(NULL, 0));
    }
}

static uint8_t *put_label(uint8_t *at, struct zl_str label) {
    *at = (uint8_t)label.len;
    memcpy(at + 1, label.ptr, label.len);
    return at + 1 + label.len;
}

/* Write the full name of the service or replica. It is not compressed: the target of an SRV record has no pointers (RFC
 * 2782). */
static struct zl_str full_name(const struct zl_names *n, const struct zl_names_service *s,
                               const struct zl_names_replica *r, uint8_t out[ZL_DNS_NAME_BYTES]) {
    const struct zl_names_deployment *d = &n->deployments[s->deployment];
    uint8_t *at = out, digits[10];
    if (r != NULL) {
        size_t first = sizeof digits;
        for (uint32_t rest = number_of(r); rest > 0 || first == sizeof digits; rest /= 10)
            digits[--first] = (uint8_t)('0' + rest % 10);
        at = put_label(at, zl_str_of(digits + first, sizeof digits - first));
    }
    at = put_label(at, zl_names_str(n, s->name_offset, s->name_bytes));
    at = put_label(at, zl_names_str(n, d->name_offset, d->name_bytes));
    memcpy(at, ZONE, ZONE_BYTES);
    return zl_str_of(out, (size_t)(at - out) + ZONE_BYTES);
}

static void put_srv(const struct zl_names *n, struct zl_dns_writer *w, const struct zl_names_service *s,
                    const struct zl_names_port *port) {
    uint8_t target[ZL_DNS_NAME_BYTES], head[6] = {0}; /* priority, weight, port */
    zl_dns_store16(head + 4, port->port);
    size_t target_at = w->at + 12 + sizeof head;
    if (zl_dns_write_record(w, ZL_DNS_ANSWERS, ZL_DNS_HEADER_BYTES, ZL_DNS_SRV, n->header->ttl_s,
                            zl_str_of(head, sizeof head), full_name(n, s, NULL, target)))
        put_ips(n, w, ZL_DNS_ADDITIONALS, (uint16_t)target_at, ZL_DNS_ANY, s->address4, s->address6);
}

/* Write an SOA record, which tells resolvers how long to cache a negative answer (RFC 2308). Its owner is the zone, if
 * the name is in it, otherwise the name without its first label. */
static void put_soa(const struct zl_names *n, struct zl_dns_writer *w, const struct zl_dns_query *q, bool is_zone,
                    enum zl_dns_part part) {
    static const uint8_t NAMES[] =
        "\2ns" ZONE "\0"
        "\12hostmaster" ZONE;  /* server and mailbox: neither exists, but the record requires them */
    uint8_t numbers[20] = {0}; /* serial, refresh, retry, expire, minimum */
    zl_dns_store32(numbers, 1);
    for (int i = 1; i < 5; i++)
        zl_dns_store32(numbers + 4 * i, n->header->ttl_s);
    size_t owner = is_zone ? q->name_bytes - ZONE_BYTES : q->label_count > 1 ? q->labels[1] : 0;
    zl_dns_write_record(w, part, (uint16_t)(ZL_DNS_HEADER_BYTES + owner), ZL_DNS_SOA, n->header->ttl_s,
                        zl_str_of(NAMES, sizeof NAMES), zl_str_of(numbers, sizeof numbers));
}

static void put_answers(const struct zl_names *n, struct zl_dns_writer *w, const struct zl_dns_query *q,
                        const struct name_match *f, uint32_t turn) {
    const struct zl_names_service *s = f->service;
    static const uint8_t LOOPBACK4[4] = {127, 0, 0, 1}, LOOPBACK6[16] = {[15] = 1};
    uint8_t name[ZL_DNS_NAME_BYTES];
    switch (f->subject) {
    case IS_SERVICE: put_ips(n, w, ZL_DNS_ANSWERS, ZL_DNS_HEADER_BYTES, q->type, s->address4, s->address6); return;
    case IS_REPLICA:
        put_ips(n, w, ZL_DNS_ANSWERS, ZL_DNS_HEADER_BYTES, q->type, f->replica->address4, f->replica->address6);
        return;
    case IS_ALL:
        for (uint32_t i = 0; i < s->replica_count; i++) {
            const struct zl_names_replica *r =
                &n->replicas[s->replica_first + (turn % s->replica_count + i) % s->replica_count];
            if ((r->number & ZL_NAMES_REPLICA_UNHEALTHY) == 0)
                put_ips(n, w, ZL_DNS_ANSWERS, ZL_DNS_HEADER_BYTES, q->type, r->address4, r->address6);
        }
        return;
    case IS_PORT:
        if (q->type == ZL_DNS_SRV || q->type == ZL_DNS_ANY)
            put_srv(n, w, s, f->port);
        return;
    case IS_POINTER:
        if (q->type == ZL_DNS_PTR || q->type == ZL_DNS_ANY)
            zl_dns_write_record(w, ZL_DNS_ANSWERS, ZL_DNS_HEADER_BYTES, ZL_DNS_PTR, n->header->ttl_s,
                                full_name(n, s, f->replica, name), zl_str_of(NULL, 0));
        return;
    case IS_LOOPBACK: put_ips(n, w, ZL_DNS_ANSWERS, ZL_DNS_HEADER_BYTES, q->type, LOOPBACK4, LOOPBACK6); return;
    case IS_ZONE:
        if (q->type == ZL_DNS_SOA && q->label_count == 2)
            put_soa(n, w, q, true, ZL_DNS_ANSWERS);
        return;
    case IS_NONE:
    case IS_FOREIGN: return;
    }
}

size_t zl_names_answer(const struct zl_names *n, struct zl_querier querier, const struct zl_dns_query *q,
                       uint8_t *message, size_t max_bytes, uint32_t turn) {
    bool is_zone = is_in_zone(q);
    bool is_enclosed =
        querier.kind == ZL_QUERIER_CONTAINER && (querier.client->networks[0] & ZL_NAMES_CLIENT_ENCLOSED) != 0;
    if (q->class != ZL_DNS_IN)
        return is_zone || is_enclosed ? zl_dns_write_error(message, q, ZL_DNS_REFUSED) : 0;
    struct name_match match = is_zone ? find_full_name(n, querier, q) : find_reverse_name(n, querier, q);
    if (match.subject == IS_FOREIGN)
        match = find_short_name(n, querier, q);
    if (match.subject == IS_FOREIGN)
        match = find_alias(n, querier, q);
    if (match.subject == IS_FOREIGN)
        match.subject = find_reserved_name(q);
    if (match.subject == IS_FOREIGN && querier.kind == ZL_QUERIER_CONTAINER && !is_enclosed)
        match = find_own_host(n, q);
    if (match.subject == IS_FOREIGN && !is_enclosed)
        return 0;
    if (match.subject == IS_FOREIGN)
        match.subject = IS_NONE;
    struct zl_dns_writer w;
    zl_dns_writer_init(&w, message, q, max_bytes);
    put_answers(n, &w, q, &match, turn);
    if (w.counts[ZL_DNS_ANSWERS] == 0 && !w.is_full)
        put_soa(n, &w, q, is_zone, ZL_DNS_AUTHORITIES);
    return zl_dns_writer_end(&w, q, match.subject == IS_NONE ? ZL_DNS_NXDOMAIN : ZL_DNS_NOERROR);
}
