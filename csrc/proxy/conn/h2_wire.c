/* SPDX-License-Identifier: Apache-2.0 */
/* zl_h2_flush_all sends the stages. What the kernel does not take waits in the connection; until that is sent, the
 * session is asked for no more frames, so a slow peer makes us store little. */
#include "proxy/conn/h2_wire.h"

#include <string.h>

#include "base/assert.h"
#include "loop/conn.h"
#include "zl/err.h"

int zl_h2_wires_init(struct zl_thread *t) {
    nghttp2_option *option;
    zl_list_init(&t->h2_dirty);
    if (nghttp2_option_new(&option) != 0)
        return ZL_ENOMEM;
    t->h2_option = option;
    nghttp2_option_set_no_auto_window_update(option, 1);
    nghttp2_option_set_no_closed_streams(option, 1);
    nghttp2_option_set_max_outbound_ack(option, ZL_H2_ACKS_MAX);
    nghttp2_option_set_stream_reset_rate_limit(option, UINT32_MAX, UINT32_MAX); /* client/h2_budget.h limits resets */
    nghttp2_option_set_max_settings(option, ZL_H2_SETTINGS_ENTRIES);
    nghttp2_option_set_max_continuations(option, ZL_H2_CONTINUATIONS);
    nghttp2_option_set_max_send_header_block_length(option, ZL_SCRATCH_BYTES);
    return ZL_OK;
}

void zl_h2_wires_fini(struct zl_thread *t) { nghttp2_option_del(t->h2_option); }

void zl_h2_wire_init(struct zl_h2_wire *wire, struct zl_thread *t, struct zl_conn *conn,
                     void (*after_flush)(struct zl_thread *, struct zl_h2_wire *)) {
    *wire = (struct zl_h2_wire){
        .thread = t, .conn = conn, .after_flush = after_flush, .rate.window_bytes = ZL_H2_WINDOW_BYTES};
    zl_list_init(&wire->dirty);
}

void zl_h2_wire_fini(struct zl_h2_wire *wire) {
    ZL_ASSERT(wire->is_in_session, ==, 0);
    wire->is_closing = true;
    nghttp2_session_del(wire->session);
    wire->session = NULL;
    zl_pending_drop(&wire->stage, &wire->thread->blocks);
    zl_list_remove(&wire->dirty);
}

bool zl_h2_wire_receive(struct zl_h2_wire *wire, const uint8_t *bytes, size_t count) {
    if (wire->is_terminated)
        return true;
    wire->is_in_session = true;
    ssize_t taken = nghttp2_session_mem_recv(wire->session, bytes, count);
    wire->is_in_session = false;
    zl_h2_wire_schedule_flush(wire);
    if (taken == NGHTTP2_ERR_FLOODED)
        return false;
    if (wire->is_terminated) /* the callbacks ignored the rest */
        return true;
    wire->is_broken = wire->is_broken || taken < 0;
    return true;
}

static void send_stage(struct zl_h2_wire *wire) {
    struct zl_blocks *blocks = &wire->thread->blocks;
    if (wire->stage.len == 0)
        return;
    if (zl_conn_send(wire->conn, blocks, zl_pending_first(&wire->stage), wire->stage.len, NULL) != ZL_OK)
        wire->is_broken = true;
    zl_pending_drop(&wire->stage, blocks);
}

void zl_h2_wire_stage(struct zl_h2_wire *wire) {
    if (wire->is_in_session || wire->is_closing)
        return;
    while (!wire->is_broken && !wire->is_paused && !zl_conn_has_unsent(wire->conn)) {
        const uint8_t *frame;
        wire->is_in_session = true;
        ssize_t bytes = nghttp2_session_mem_send(wire->session, &frame);
        wire->is_in_session = false;
        if (bytes < 0 || zl_pending_append(&wire->stage, &wire->thread->blocks, frame, (size_t)bytes) != ZL_OK)
            wire->is_broken = true;
        if (wire->stage.len >= ZL_H2_STAGE_BYTES / 2)
            send_stage(wire);
        else if (bytes <= 0)
            break;
    }
    zl_h2_wire_schedule_flush(wire);
}

bool zl_h2_wire_can_encode_now(struct zl_h2_wire *wire) {
    zl_h2_wire_stage(wire); /* earlier frames first, so that the head is encoded next */
    return !wire->is_in_session && !wire->is_closing && !wire->is_broken && !wire->is_paused &&
           !zl_conn_has_unsent(wire->conn);
}

uint8_t *zl_h2_wire_reserve_data(struct zl_h2_wire *wire, const uint8_t *head, size_t length, size_t available,
                                 int *result) {
    enum { HEAD_BYTES = 9 };
    *result = 0;
    if (length > available) { /* nghttp2 offers a frame that has waited again, even if a reset was submitted since */
        *result = NGHTTP2_ERR_TEMPORAL_CALLBACK_FAILURE;
        return NULL;
    }
    if (wire->stage.len > 0 && wire->stage.len + HEAD_BYTES + length > ZL_H2_STAGE_BYTES) {
        *result = NGHTTP2_ERR_WOULDBLOCK;
        return NULL;
    }
    uint8_t *to = zl_pending_reserve(&wire->stage, &wire->thread->blocks, HEAD_BYTES + length);
    if (to == NULL) {
        *result = NGHTTP2_ERR_CALLBACK_FAILURE;
        return NULL;
    }
    memcpy(to, head, HEAD_BYTES);
    wire->stage.len += (uint32_t)(HEAD_BYTES + length);
    return to + HEAD_BYTES;
}

void zl_h2_flush_all(struct zl_thread *t) {
    for (struct zl_list *node; (node = zl_list_first(&t->h2_dirty)) != NULL;) {
        struct zl_h2_wire *wire = ZL_CONTAINER_OF(node, struct zl_h2_wire, dirty);
        zl_h2_wire_stage(wire);
        send_stage(wire);
        zl_list_remove(&wire->dirty);
        wire->after_flush(t, wire);
    }
}

void zl_h2_fields_begin(struct zl_h2_fields *f, enum zl_h2_head_kind kind, uint32_t max_bytes) {
    zl_h2_head_init(&f->head, kind, max_bytes);
}

static bool grow_block(struct zl_h2_fields *f, struct zl_blocks *blocks, size_t bytes) {
    size_t capacity;
    uint8_t *base = zl_block_alloc(blocks, bytes, &capacity);
    if (base == NULL)
        return false;
    if (f->head.len > 0)
        memcpy(base, f->head.base, f->head.len);
    zl_block_free(blocks, f->head.base, f->capacity);
    f->head.base = base;
    f->head.capacity = (uint32_t)capacity;
    f->capacity = capacity;
    return true;
}

int zl_h2_fields_add(struct zl_h2_fields *f, struct zl_blocks *blocks, struct zl_str name, struct zl_str value) {
    int error = zl_h2_head_add(&f->head, name, value);
    if (error != ZL_EFULL)
        return error;
    if (!grow_block(f, blocks, zl_h2_head_needed_bytes(&f->head, name, value)))
        return ZL_ENOMEM;
    return zl_h2_head_add(&f->head, name, value);
}

int zl_h2_fields_finish(struct zl_h2_fields *f, struct zl_thread *t, struct zl_str key, struct zl_str *text) {
    int error = zl_h2_head_finish(&f->head, key, t->scratch, ZL_SCRATCH_BYTES, text);
    if (error != ZL_EFULL)
        return error;
    if (!grow_block(f, &t->blocks, zl_h2_head_finish_needed_bytes(&f->head, key)))
        return ZL_ENOMEM;
    return zl_h2_head_finish(&f->head, key, t->scratch, ZL_SCRATCH_BYTES, text);
}

void zl_h2_fields_drop(struct zl_h2_fields *f, struct zl_blocks *blocks) {
    zl_block_free(blocks, f->head.base, f->capacity);
    f->head.base = NULL;
    f->head.len = f->head.capacity = 0;
    f->capacity = 0;
}
