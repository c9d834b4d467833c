/* SPDX-License-Identifier: Apache-2.0 */
/* If the addresses cannot be found, the client has left, and the header names none. */
#include "proxy/conn/origin.h"

#include <netinet/in.h>
#include <string.h>
#include <sys/socket.h>

#include "http/proxy_protocol.h"

#define ORIGINAL_DST 80 /* SO_ORIGINAL_DST, IP6T_SO_ORIGINAL_DST: their headers conflict with the C library's */

/* Find the address that the client connected to. At a virtual address, nftables has changed the port to a private one;
 * conntrack knows the original. */
static bool find_local_address(int fd, struct zl_address *local) {
    struct sockaddr_storage name;
    socklen_t name_bytes = sizeof name;
    struct zl_address original;
    if (getsockname(fd, (struct sockaddr *)&name, &name_bytes) == -1 || !zl_address_from_kernel(&name, local))
        return false;
    if (getsockopt(fd, local->family == 4 ? IPPROTO_IP : IPPROTO_IPV6, ORIGINAL_DST, &name, &name_bytes) == 0 &&
        zl_address_from_kernel(&name, &original) && memcmp(original.ip, local->ip, sizeof original.ip) == 0)
        local->port = original.port;
    return true;
}

size_t zl_origin_write_header(const struct zl_origin *origin, int fd, uint8_t version, uint8_t *out) {
    struct zl_proxy_protocol p = {.version = version};
    struct zl_address local = origin->local;
    if (local.family == 0 && !find_local_address(fd, &local))
        return zl_proxy_protocol_write(&p, out);
    const struct zl_address *addresses[2] = {&origin->client, &local};
    struct zl_proxy_peer *peers[2] = {&p.source, &p.destination};
    p.family = origin->client.family == 4 && local.family == 4 ? 4 : 6;
    for (int i = 0; i < 2; i++) {
        peers[i]->port = addresses[i]->port;
        if (addresses[i]->family == p.family) {
            memcpy(peers[i]->ip, addresses[i]->ip, 16);
        } else { /* both addresses must have the same family: write IPv4 as mapped into IPv6 (RFC 4291 §2.5.5.2) */
            peers[i]->ip[10] = peers[i]->ip[11] = 0xff;
            memcpy(peers[i]->ip + 12, addresses[i]->ip, 4);
        }
    }
    return zl_proxy_protocol_write(&p, out);
}
