/* SPDX-License-Identifier: Apache-2.0 */
/* In nghttp2, a stream that has had to wait is one level less urgent than its client says. That leaves the first level
 * to the stream that gets the share. */
#include "proxy/client/h2_priority.h"

#define SHARE_EVERY_BYTES (8 * (uint32_t)ZL_H2_FRAME_BYTES)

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

bool zl_h2_priority_is_postponed(struct zl_h2_stream *s) {
    uint32_t sent = s->h2->data_bytes - s->checked_at_bytes;
    s->checked_at_bytes = s->h2->data_bytes;
    return sent >= ZL_H2_FRAME_BYTES && can_send(s);
}
