/* SPDX-License-Identifier: Apache-2.0 */
/* The order in which the streams of a congested connection are sent (RFC 9218 §10).
 *
 * The kernel keeps few unsent bytes, because it cannot reorder them. Each stream has a frame ready in `out`, and
 * nghttp2 chooses among these: by urgency, and in turns among incremental streams and those without a Priority field. A
 * share goes to the stream that has waited longest, so that none starves. Streams that never wait cost nothing here. */
#ifndef ZL_PROXY_H2_PRIORITY_H
#define ZL_PROXY_H2_PRIORITY_H

#include "proxy/client/h2_stream.h"

/* The stream's `out` is no longer empty; is empty again. */
void zl_h2_priority_enqueue(struct zl_h2_stream *s);
static inline void zl_h2_priority_dequeue(struct zl_h2_stream *s) { s->h2->ready_counts[s->priority.urgency]--; }

/* Has a less urgent stream a frame ready? */
static inline bool zl_h2_priority_is_ahead(const struct zl_h2_stream *s) {
    for (unsigned urgency = s->priority.urgency + 1u; urgency < ZL_URGENCIES; urgency++)
        if (s->h2->ready_counts[urgency] > 0)
            return true;
    return false;
}

/* Give the next share if it is due. Call it after a flush while frames are ready, or a stream is `favoured`. */
void zl_h2_priority_share(struct zl_h2 *h2);

/* Limit the socket's unsent bytes. Call it at the start, and after a flush if it is due. */
static inline bool zl_h2_priority_is_sizing_due(const struct zl_h2 *h2, uint64_t now_ns) {
    return now_ns - h2->sized_ns >= ZL_H2_KERNEL_NS ||
           (h2->kernel_bytes == ZL_H2_KERNEL_BYTES && h2->data_bytes - h2->sized_at_bytes >= ZL_H2_FAST_BYTES);
}
void zl_h2_priority_size_socket(struct zl_h2 *h2, uint64_t now_ns);

/* Has the stream only waited for other streams since the last call? Then its client is not slow. */
bool zl_h2_priority_is_postponed(struct zl_h2_stream *s);

#endif
