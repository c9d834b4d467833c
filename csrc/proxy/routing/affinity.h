/* SPDX-License-Identifier: Apache-2.0 */
/* Session affinity: hashes the client's address, a header or a cookie, so that related requests reach the same
 * backend. With `sticky`, a cookie of the proxy has the backend's key instead, which is equal on all nodes. */
#ifndef ZL_PROXY_AFFINITY_H
#define ZL_PROXY_AFFINITY_H

#include "http/request.h"
#include "proxy/formats/snapshot.h"

/* Return a hash of 64 well-mixed bits. It is the same on every node and after every restart, so all nodes send a key to
 * the same backend. */
uint64_t zl_affinity_of_bytes(struct zl_str bytes);

/* Return the hash of a client's address: the whole IPv4 address, or the /64 network of an IPv6 address, since an IPv6
 * client may change the rest of its address at will (RFC 8981). */
uint64_t zl_affinity_of_address(const struct zl_address *address);

/* Return the hash by which `set` balances the request `r`. `client` is zl_affinity_of_address; it is returned when the
 * set hashes addresses, and when the request lacks the header or cookie, so that such clients keep their backend,
 * too. */
uint64_t zl_affinity_of_request(const struct zl_snapshot *snapshot, const struct zl_snapshot_set *set,
                                const struct zl_request *r, uint64_t client);

/* Start of the names of the sticky cookies. Each endpoint has its own, and browsers send all of a host to each. */
#define ZL_STICKY_PREFIX     "zlayer-replica-"
#define ZL_STICKY_LINE_BYTES 112

/* Return the key of the backend that the request's cookie for this endpoint names; 0: none, or the value is invalid. */
uint64_t zl_sticky_read(const struct zl_headers *request, uint64_t endpoint_key);

/* Write the Set-Cookie line that names a backend, and return its length. `is_for_other_sites`: browsers also send the
 * cookie with requests of their pages. */
size_t zl_sticky_write(uint64_t endpoint_key, uint64_t backend_key, bool is_secure, bool is_for_other_sites,
                       char out[ZL_STICKY_LINE_BYTES]);

/* Return whether the request has other cookies than sticky ones. Only those tell an app who the client is. */
bool zl_sticky_has_other_cookies(const struct zl_headers *request);

#endif
