/* SPDX-License-Identifier: Apache-2.0 */
/* From a client's complete head to the request for the backend. */
#ifndef ZL_PROXY_REQUEST_H
#define ZL_PROXY_REQUEST_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

struct zl_client;
struct zl_exchange;
struct zl_frontend;
struct zl_request;
struct zl_thread;

/* Start an exchange for a request on HTTP/1. `rest` is what follows the head in the receive buffer. head_deadline_ns:
 * the deadline that the head had; ZL_TIMER_NEVER if it arrived in one piece. */
void zl_client_take_request(struct zl_thread *t, struct zl_client *c, struct zl_request *r, const uint8_t *rest,
                            size_t rest_bytes, uint64_t head_deadline_ns);

/* --- the steps of zl_client_take_request, for HTTP/2 and HTTP/3 --- */

/* Return a new exchange of this client, or NULL if memory ran out. */
struct zl_exchange *zl_exchange_new(struct zl_thread *t, struct zl_client *c, const struct zl_frontend *frontend,
                                    uint64_t head_deadline_ns);

/* Fill in x->request from the parsed head. */
void zl_exchange_set_request(struct zl_exchange *x, const struct zl_request *r);

/* Find the request's route, check its limits, write the head for the backend and launch the exchange; or reply. `body`:
 * its first bytes, framed for the backend; `finish`: CRLF follows them. */
void zl_exchange_route_request(struct zl_thread *t, struct zl_exchange *x, struct zl_request *r, const uint8_t *body,
                               size_t body_bytes, bool finish);

#endif
