/* SPDX-License-Identifier: Apache-2.0 */
/* The queue of TLS handshakes of one thread. A handshake costs some hundred times as much CPU time as a request. So
 * handshakes wait in a queue, and per turn of the loop get at most as much time as everything else took. During a
 * flood, a request still waits for at least one handshake in each turn. */
#ifndef ZL_PROXY_HANDSHAKE_H
#define ZL_PROXY_HANDSHAKE_H

#include <stdbool.h>
#include <stdint.h>

#include "base/list.h"
#include "loop/tls.h"
#include "proxy/routing/missing_certificates.h"

struct zl_client;
struct zl_thread;

/* Which list of zl_handshakes a client is in. */
enum zl_handshake_place { ZL_HANDSHAKE_NONE, ZL_HANDSHAKE_WAITING, ZL_HANDSHAKE_BEGUN };

struct zl_handshakes {
    struct zl_list waiting; /* clients (their `ready`) with unread input, oldest first */
    struct zl_list begun;   /* clients that must send their next flight, oldest first */
    uint32_t waiting_count, begun_count;
    struct zl_missing_certificates missing_certificates;
};

void zl_handshakes_init(struct zl_handshakes *h, uint64_t seed); /* `seed` must be random */

/* Choose certificate and client authentication by the server name. The callback zl_tls_thread.choose; `owner` is the
 * struct zl_client. */
void zl_handshake_choose_certificate(struct zl_tls_thread *thread, void *owner, const struct zl_tls_hello *hello,
                                     struct zl_tls_offer *offer);

/* After an event on a client in ZL_CLIENT_HANDSHAKE: put it into the queue. */
void zl_handshake_wake(struct zl_thread *t, struct zl_client *c);

/* Count a complete handshake. */
void zl_handshake_count(struct zl_thread *t, const struct zl_tls *tls);

/* Count the handshake as failed, and close its client. */
void zl_handshake_fail(struct zl_thread *t, struct zl_client *c);

/* Return the time until which handshakes may run in this turn, if they start now. */
uint64_t zl_handshakes_share_end_ns(const struct zl_thread *t);

/* At the end of a turn: continue as many handshakes as the time allows. */
void zl_handshakes_run(struct zl_thread *t);

static inline bool zl_handshakes_are_waiting(const struct zl_handshakes *h) { return h->waiting_count > 0; }

/* Do more wait than a few turns can process? Then new clients should stay in the listener's queue. */
static inline bool zl_handshakes_have_backlog(const struct zl_handshakes *h) { return h->waiting_count >= 4; }

#endif
