/* SPDX-License-Identifier: Apache-2.0 */
/* The address that a backend sees of a TCP or UDP client. Pure. */
#ifndef ZL_PROXY_SOURCE_H
#define ZL_PROXY_SOURCE_H

#include "dns/names.h"
#include "loop/socket.h"
#include "zl/snapshot.h"

/* Return how to connect to `backend` for a client of a public listener. The result borrows from `client`. */
struct zl_source zl_source_of_public_client(const struct zl_names *names, const struct zl_snapshot_backend *backend,
                                            const struct zl_address *client);

#endif
