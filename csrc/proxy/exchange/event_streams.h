/* SPDX-License-Identifier: Apache-2.0 */
/* Closes the server-sent event streams of a backend that is told to stop. Servers such as uvicorn wait for their open
 * responses until they are killed. Only the streams of GET requests are closed: EventSource repeats those (HTML,
 * section 9.2.3), while the answer to a POST may still finish. */
#ifndef ZL_PROXY_EVENT_STREAMS_H
#define ZL_PROXY_EVENT_STREAMS_H

#include "proxy/exchange/thread_exchanges.h"

/* Is the response such a stream? */
bool zl_event_streams_match(const struct zl_exchange *x, const struct zl_response *r);

/* Track a stream whose head was relayed. The exchange leaves the list when it ends. */
void zl_event_streams_add(struct zl_thread *t, struct zl_exchange *x);

/* Let the timers of the streams expire whose backend has drained, and is no longer in the snapshot. A backend that
 * only fails its health check does not drain, and keeps its streams. */
void zl_event_streams_on_snapshot(struct zl_thread *t);

#endif
