/* SPDX-License-Identifier: Apache-2.0 */
/* In nghttp2, a stream that has had to wait is one level less urgent than its client says. That leaves the first level
 * to the stream that gets the share. */
#include "proxy/client/h2_priority.h"

#include <netinet/in.h>
#include <netinet/tcp.h>

#include "loop/socket.h"
#include "proxy/client/client.h"

#define SHARE_EVERY_BYTES (8 * (uint32_t)ZL_H2_FRAME_BYTES)
#define KERNEL_MAX_BYTES  (16u << 20)

static void set_level(struct zl_h2_stream *s, unsigned level) {
    const nghttp2_extpri priority = {.urgency = level < ZL_URGENCIES ? level : ZL_URGENCIES - 1,
                                     .inc = s->priority.is_incremental};
    /* Fails for a closed stream; without memory, the stream stays where it is. */
    nghttp2_session_change_extpri_stream_priority(s->h2->wire.session, s->id, &priority, 1);
}

void zl_h2_priority_enqueue(struct zl_h2_stream *s) {
    s->h2->ready_counts[s->priority.urgency]++;
    s->served_at_bytes = s->h2->data_bytes;
    if (!s->has_level)
        set_level(s, s->priority.urgency + 1u);
    s->has_level = true;
}

static bool can_send(const struct zl_h2_stream *s) {
    return s->out.len > 0 && !s->is_closed &&
           nghttp2_session_get_stream_remote_window_size(s->h2->wire.session, s->id) > 0;
}

/* Return the stream whose frame has been passed over most, if that was by the bytes between two shares. */
static struct zl_h2_stream *find_starving(struct zl_h2 *h2) {
    struct zl_h2_stream *found = NULL;
    uint32_t most = SHARE_EVERY_BYTES / 2;
    zl_list_each (node, &h2->streams) {
        struct zl_h2_stream *s = ZL_CONTAINER_OF(node, struct zl_h2_stream, node);
        if (h2->data_bytes - s->served_at_bytes > most && can_send(s)) {
            most = h2->data_bytes - s->served_at_bytes;
            found = s;
        }
    }
    return found;
}

void zl_h2_priority_share(struct zl_h2 *h2) {
    struct zl_h2_stream *s = h2->favoured;
    bool is_due = h2->data_bytes - h2->shared_at_bytes >= SHARE_EVERY_BYTES;
    if (s != NULL && (is_due || (int32_t)(s->served_at_bytes - h2->shared_at_bytes) > 0)) {
        set_level(s, s->priority.urgency + 1u);
        h2->favoured = NULL;
    }
    if (!is_due)
        return;
    h2->shared_at_bytes = h2->data_bytes;
    h2->favoured = find_starving(h2);
    if (h2->favoured != NULL)
        set_level(h2->favoured, 0);
}

/* On a fast link, the least limit causes short writes, which cost 7 % more CPU time. */
void zl_h2_priority_size_socket(struct zl_h2 *h2, uint64_t now_ns) {
    int fd = h2->client->conn.watch.fd;
    uint64_t elapsed_ns = now_ns - h2->sized_ns, taken = h2->data_bytes - h2->sized_at_bytes;
    if (elapsed_ns > ZL_H2_KERNEL_NS)
        taken = taken * ZL_H2_KERNEL_NS / elapsed_ns;
    h2->sized_ns = now_ns;
    h2->sized_at_bytes = h2->data_bytes;
    uint32_t bytes = ZL_H2_KERNEL_BYTES;
    while (taken >= ZL_H2_FAST_BYTES && bytes <= taken && bytes < KERNEL_MAX_BYTES)
        bytes *= 2;
    if (bytes != h2->kernel_bytes && bytes > ZL_H2_KERNEL_BYTES && zl_socket_min_rtt_us(fd) >= ZL_SOCKET_NEAR_US)
        bytes = ZL_H2_KERNEL_BYTES;
    if (bytes != h2->kernel_bytes)
        setsockopt(fd, IPPROTO_TCP, TCP_NOTSENT_LOWAT, &bytes, sizeof bytes);
    h2->kernel_bytes = bytes;
}

bool zl_h2_priority_is_postponed(struct zl_h2_stream *s) {
    uint32_t sent = s->h2->data_bytes - s->checked_at_bytes;
    s->checked_at_bytes = s->h2->data_bytes;
    return sent >= ZL_H2_FRAME_BYTES && can_send(s);
}
