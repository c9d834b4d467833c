/* SPDX-License-Identifier: Apache-2.0 */
/* Detects that a path has stopped delivering large packets (RFC 8899 §4.3), as when a phone enters a tunnel with a
 * smaller MTU. ngtcp2 only ever raises a path's packet size, and would repeat such packets until the connection ends.
 *
 * ngtcp2 does not report which packets have arrived. So after a large packet, as many bytes of streams must be
 * acknowledged as had been sent until then. A loss of signal looks the same, and costs only the larger packets. */
#ifndef ZL_PROXY_QUIC_BLACK_HOLE_H
#define ZL_PROXY_QUIC_BLACK_HOLE_H

#include <stdbool.h>
#include <stdint.h>

struct zl_black_hole {
    uint64_t sent_bytes, acked_bytes; /* of all streams; a repetition does not count */
    uint64_t awaited_bytes;           /* `sent_bytes` at the large packet that is being watched */
    uint64_t awaited_since_ns;
    bool is_found; /* for the rest of the connection */
};

static inline void zl_black_hole_note_large_packet(struct zl_black_hole *hole, uint64_t now_ns) {
    if (hole->acked_bytes < hole->awaited_bytes)
        return;
    hole->awaited_bytes = hole->sent_bytes;
    hole->awaited_since_ns = now_ns;
}

/* Call this when no stream is open: the bytes of cancelled streams are never acknowledged. */
static inline void zl_black_hole_settle(struct zl_black_hole *hole) {
    hole->sent_bytes = hole->awaited_bytes = hole->acked_bytes;
}

/* Return whether packets must have the size that every path delivers. */
static inline bool zl_black_hole_check(struct zl_black_hole *hole, uint64_t now_ns, uint64_t patience_ns) {
    if (hole->acked_bytes < hole->awaited_bytes && now_ns - hole->awaited_since_ns > patience_ns)
        hole->is_found = true;
    return hole->is_found;
}

#endif
