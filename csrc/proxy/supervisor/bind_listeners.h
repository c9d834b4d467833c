/* SPDX-License-Identifier: Apache-2.0 */
/* Binds the addresses on which the current snapshot listens. */
#ifndef ZL_PROXY_BIND_LISTENERS_H
#define ZL_PROXY_BIND_LISTENERS_H

#include "zl/control.h"

struct zl_supervisor;

/* Listeners whose address could not be bound. */
struct zl_bind_failures {
    uint32_t count; /* may exceed the length of `first` */
    struct zl_control_failed first[ZL_CONTROL_MAX_FAILED];
};

/* Prepare for the current snapshot: assign the counters of its endpoints and backends, bind missing sockets and send
 * them to the serving worker. *bind_failures is set to the listeners that failed; they are tried again at each call. */
void zl_bind_listeners(struct zl_supervisor *supervisor, struct zl_bind_failures *bind_failures);

/* Send new QUIC clients to the serving worker, and the others to their own. Call it after workers have changed. */
void zl_steer_listeners(struct zl_supervisor *supervisor);

#endif
