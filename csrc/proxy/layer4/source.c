/* SPDX-License-Identifier: Apache-2.0 */
/* Mail servers and sshd decide by the client's address, and many servers trust private networks. So a backend must
 * never take a public client for its node. It sees the client's own address where its answers can return to the proxy.
 * Otherwise the DSCP makes the backend's node replace the address by one that nobody trusts. */
#include "proxy/layer4/source.h"

/* Could packets for this address leave the node? Answers to a container would reach that container, not the proxy. */
static bool is_outside(const struct zl_names *names, const struct zl_address *client) {
    if (client->family != 4 || client->ip[0] == 0 || client->ip[0] == 127 || client->ip[0] >= 224)
        return false;
    return names->header != NULL && !zl_names_is_overlay(names, client->ip, 4);
}

struct zl_source zl_source_of_public_client(const struct zl_names *names, const struct zl_snapshot_backend *backend,
                                            const struct zl_address *client) {
    bool is_kept = (backend->flags & ZL_BACKEND_TRANSPARENT) != 0 && is_outside(names, client);
    return (struct zl_source){.ip = is_kept ? client->ip : NULL, .dscp = ZL_DSCP_PUBLIC};
}
