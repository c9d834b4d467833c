/* SPDX-License-Identifier: Apache-2.0 */
/* Layer-4 connections that wait for a backend. */
#ifndef ZL_PROXY_TCP_WAIT_QUEUE_H
#define ZL_PROXY_TCP_WAIT_QUEUE_H

#include <stdbool.h>

#include "zl/counters.h"

struct zl_tcp;
struct zl_thread;

/* Let the connection wait for a backend. Returns ZL_REASON_NONE, or the reason why it may not wait. */
enum zl_reason zl_tcp_enqueue(struct zl_thread *t, struct zl_tcp *l);

/* Take a waiting connection out of the queue. */
void zl_tcp_dequeue(struct zl_thread *t, struct zl_tcp *l);

/* There is a new snapshot: launch the connections whose endpoint has a backend now. */
void zl_tcp_on_snapshot(struct zl_thread *t);

/* Return whether the connection must wait: its endpoint is paused, or has no backend and expects one. */
bool zl_tcp_is_held(const struct zl_thread *t, const struct zl_tcp *l);

#endif
