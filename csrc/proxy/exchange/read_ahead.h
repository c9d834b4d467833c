/* SPDX-License-Identifier: Apache-2.0 */
/* Reads a response faster than its client takes it, so that a slow client does not occupy the backend. Nothing is held
 * back: each byte goes to the client as soon as the client has room, and only the rest waits in a spool. */
#ifndef ZL_PROXY_READ_AHEAD_H
#define ZL_PROXY_READ_AHEAD_H

#include "proxy/exchange/spooling.h"

/* of a body of unknown length, which may be a live stream that needs its back-pressure */
#define ZL_READ_AHEAD_STREAM_BYTES (UINT64_C(1) << 20)

struct zl_read_ahead {
    struct zl_spool *spool; /* owned; the body as the backend has framed it */
    struct zl_body source;  /* the backend's side; x->response.body is the client's */
    uint8_t broken_by;      /* enum zl_reason: why the response breaks off behind the spool's bytes */
};

/* Return whether the response with this final head may be read ahead. */
bool zl_read_ahead_is_allowed(const struct zl_thread *t, const struct zl_exchange *x, const struct zl_response *r);

/* The client has no room for more of a response with `may_read_ahead`. Set x->ahead if the client counts as slow;
 * otherwise perhaps x->response.ahead_at_ms, the time for the next call. */
void zl_read_ahead_consider(struct zl_thread *t, struct zl_exchange *x);

/* Return how many bytes of the backend may be appended to the spool now. */
size_t zl_read_ahead_room(struct zl_thread *t, struct zl_exchange *x);

/* Free x->ahead. */
void zl_read_ahead_end(struct zl_thread *t, struct zl_exchange *x);

/* Return the loop's clock as in x->response.ahead_at_ms. Never 0. */
static inline uint32_t zl_read_ahead_now_ms(const struct zl_thread *t) {
    return (uint32_t)(t->loop.now_ns / UINT64_C(1000000)) | 1;
}

#endif
