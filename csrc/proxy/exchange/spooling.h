/* SPDX-License-Identifier: Apache-2.0 */
/* What the two users of a spool have in common: read_ahead.c for responses, and upload.c for requests. */
#ifndef ZL_PROXY_SPOOLING_H
#define ZL_PROXY_SPOOLING_H

#include "proxy/conn/spool.h"
#include "proxy/exchange/state.h"

/* of a body with a known length: photos, documents and most downloads, but not backups and films */
#define ZL_SPOOLED_MAX_BYTES (UINT64_C(64) << 20)

/* Does the endpoint allow buffers? */
static inline bool zl_spooling_is_allowed(const struct zl_snapshot_endpoint *endpoint) {
    return endpoint != NULL && (endpoint->flags & ZL_ENDPOINT_NO_BUFFERING) == 0;
}

/* Hash the sender's address in the record, which a trusted proxy may have named. Of an IPv6 address only the first 64
 * bits count, since a client may choose the others. */
uint64_t zl_spooling_hash_sender(const struct zl_record *record);

/* Return a spool that runs the exchange when it can continue, or NULL. The caller owns it. */
struct zl_spool *zl_spooling_new(struct zl_thread *t, struct zl_exchange *x);

#endif
