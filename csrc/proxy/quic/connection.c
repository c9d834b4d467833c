/* SPDX-License-Identifier: Apache-2.0 */
/* The libraries allocate through functions that count but never refuse: limits are checked between their calls, where a
 * connection can end cleanly. */
#include "proxy/quic/connection.h"

#include <malloc.h>
#include <stdlib.h>

#include "base/assert.h"
#include "base/clock.h"
#include "proxy/quic/frontend_h3.h"
#include "proxy/quic/h3_session.h"
#include "proxy/quic/handshake.h"
#include "proxy/quic/ids.h"
#include "proxy/quic/stateless.h"
#include "proxy/routing/trusted_proxy.h"
#include "proxy/thread/listener.h"

#define HANDSHAKE_NS        (10 * ZL_NS_PER_S)
#define SILENCE_NS          (30 * ZL_NS_PER_S) /* without any packet; many NATs forget a UDP flow after this time */
#define STREAM_WINDOW_BYTES (64u << 10)        /* of an upload at its start; it grows while the backend keeps up */
#define STREAM_WINDOW_MAX   (4u << 20)
#define UNI_STREAMS_MAX     8u /* three for HTTP/3, and some of the types that clients send to test servers */
#define GOAWAY_AFTER_NS     (300 * ZL_NS_PER_S) /* from the start of a drain */
#define PAUSE_NS            ZL_NS_PER_S /* without a request; also the time between the notice and the final GOAWAY */

static uint64_t earlier_of(uint64_t a, uint64_t b) { return a < b ? a : b; }

/* --- memory of the libraries --- */

static void *count_block(void *block, void *user) {
    zl_quic_count_bytes(user, (int64_t)malloc_usable_size(block));
    return block;
}

static void *counted_malloc(size_t bytes, void *user) { return count_block(malloc(bytes), user); }

static void *counted_calloc(size_t count, size_t bytes, void *user) { return count_block(calloc(count, bytes), user); }

static void counted_free(void *block, void *user) {
    zl_quic_count_bytes(user, -(int64_t)malloc_usable_size(block));
    free(block);
}

static void *counted_realloc(void *block, size_t bytes, void *user) {
    size_t before = malloc_usable_size(block);
    void *moved = realloc(block, bytes > 0 ? bytes : 1);
    if (moved != NULL)
        zl_quic_count_bytes(user, -(int64_t)before);
    return count_block(moved, user);
}

/* --- callbacks of ngtcp2 --- */

static void fill_random(uint8_t *out, size_t bytes, const ngtcp2_rand_ctx *context) {
    (void)context;
    zl_quic_fill_random(out, bytes);
}

static int on_path_challenge(ngtcp2_conn *conn, uint8_t *out, void *user) {
    (void)conn, (void)user;
    zl_quic_fill_random(out, NGTCP2_PATH_CHALLENGE_DATALEN);
    return 0;
}

static int on_new_id(ngtcp2_conn *conn, ngtcp2_cid *id, uint8_t *reset_token, size_t bytes, void *user) {
    (void)conn;
    struct zl_quic *q = user;
    ZL_ASSERT(bytes, ==, ZL_QUIC_ID_BYTES);
    *id = zl_quic_make_id(q->port);
    bool is_added = zl_quic_write_reset_token(q->thread, q->port, zl_str_of(id->data, bytes), reset_token) &&
                    zl_quic_ids_add(q, id);
    return is_added ? 0 : NGTCP2_ERR_CALLBACK_FAILURE;
}

static int on_retired_id(ngtcp2_conn *conn, const ngtcp2_cid *id, void *user) {
    (void)conn;
    zl_quic_ids_remove(user, id);
    return 0;
}

/* Rules, rate limits and logs use a client's new address only once it has proved to receive there (RFC 9000 §9.3). */
static int on_path_validated(ngtcp2_conn *conn, uint32_t flags, const ngtcp2_path *path, const ngtcp2_path *old_path,
                             ngtcp2_path_validation_result result, void *user) {
    (void)flags, (void)old_path;
    struct zl_quic *q = user;
    struct zl_client *c = &q->client;
    if (result != NGTCP2_PATH_VALIDATION_RESULT_SUCCESS || !ngtcp2_path_eq(path, ngtcp2_conn_get_path(conn)))
        return 0;
    c->address = zl_quic_address_of(&path->remote);
    c->is_trusted = zl_trusted_proxy_matches(&q->thread->routing->snapshot, c->listener->index, &c->address);
    q->peer.local = zl_quic_address_of(&path->local);
    return 0;
}

/* --- the start --- */

static void set_parameters(ngtcp2_transport_params *params, const ngtcp2_pkt_hd *head, const ngtcp2_cid *first_id) {
    ngtcp2_transport_params_default(params);
    params->original_dcid = first_id != NULL ? *first_id : head->dcid;
    params->original_dcid_present = 1;
    params->retry_scid = head->dcid;
    params->retry_scid_present = first_id != NULL;
    params->stateless_reset_token_present = 1;
    params->initial_max_streams_bidi = ZL_QUIC_STREAMS_MAX;
    params->initial_max_streams_uni = UNI_STREAMS_MAX;
    params->initial_max_stream_data_bidi_remote = STREAM_WINDOW_BYTES;
    params->initial_max_stream_data_uni = STREAM_WINDOW_BYTES;
    params->initial_max_data = ZL_QUIC_WINDOW_BYTES;
    params->max_idle_timeout = SILENCE_NS;
}

static bool start_transport(struct zl_quic *q, const struct zl_quic_route *route, const ngtcp2_pkt_hd *head,
                            const ngtcp2_cid *first_id) {
    ngtcp2_callbacks callbacks = {.rand = fill_random,
                                  .get_new_connection_id = on_new_id,
                                  .remove_connection_id = on_retired_id,
                                  .get_path_challenge_data = on_path_challenge,
                                  .path_validation = on_path_validated};
    zl_quic_set_handshake_callbacks(&callbacks);
    zl_h3_set_callbacks(&callbacks);
    ngtcp2_settings settings;
    ngtcp2_settings_default(&settings);
    settings.initial_ts = q->thread->loop.now_ns;
    settings.handshake_timeout = HANDSHAKE_NS;
    settings.cc_algo = NGTCP2_CC_ALGO_BBR;
    settings.max_stream_window = STREAM_WINDOW_MAX;
    if (first_id != NULL) {
        settings.token = head->token;
        settings.tokenlen = head->tokenlen;
        settings.token_type = NGTCP2_TOKEN_TYPE_RETRY;
    }
    ngtcp2_transport_params params;
    set_parameters(&params, head, first_id);
    ngtcp2_cid id;
    ngtcp2_conn *conn;
    if (!zl_quic_ids_add(q, &head->dcid) ||
        on_new_id(NULL, &id, params.stateless_reset_token, ZL_QUIC_ID_BYTES, q) != 0 ||
        ngtcp2_conn_server_new(&conn, &head->scid, &id, &route->path, head->version, &callbacks, &settings, &params,
                               &q->conn_memory, q) != 0)
        return false;
    q->conn = conn;
    return true;
}

/* Count a connection, with 1, or its end, with UINT64_MAX. */
static void count_open(struct zl_thread *t, uint64_t change) {
    t->client_count += (uint32_t)change;
    zl_count(&t->counters->open_connections, change);
    zl_count(&t->counters->tls_open, change);
    zl_count(&t->counters->h3_open, change);
    atomic_fetch_add_explicit(&t->shared->open_connections, (uint32_t)change, memory_order_relaxed);
}

struct zl_quic *zl_quic_new(struct zl_thread *t, struct zl_quic_port *port, const struct zl_quic_route *route,
                            const ngtcp2_pkt_hd *head, const ngtcp2_cid *first_id) {
    struct zl_quic *q = malloc(sizeof *q);
    if (q == NULL)
        return NULL;
    *q = (struct zl_quic){
        .peer = {.client = {.listener = port->listener,
                            .address = route->remote,
                            .idle_ms = ZL_CLIENT_IDLE_MS,
                            .state = ZL_CLIENT_QUIC},
                 .local = route->local},
        .thread = t,
        .port = port,
        .conn_memory = {q, counted_malloc, counted_free, counted_calloc, counted_realloc},
        .h3_memory = {q, counted_malloc, counted_free, counted_calloc, counted_realloc},
        .stream_deadline_ns = ZL_TIMER_NEVER,
        .idle_since_ns = t->loop.now_ns,
    };
    if (!zl_deadlines_add(&t->quic->deadlines, &q->deadline)) {
        free(q);
        return NULL;
    }
    zl_conn_init(&q->client.conn, ZL_ROLE_CLIENT);
    q->client.conn.watch.fd = -1;
    zl_list_init(&q->dirty);
    zl_list_init(&q->streams);
    zl_list_init(&q->ready);
    zl_list_push_back(&t->quic->all, &q->client.conn.retired.node);
    zl_quic_count_bytes(q, sizeof *q);
    zl_quic_begin_handshake(q);
    zl_count(&t->counters->accepts, 1);
    count_open(t, 1);
    q->client.conn.tls = zl_tls_server(&t->tls, &q->client);
    if (q->client.conn.tls == NULL || !start_transport(q, route, head, first_id)) {
        zl_quic_close(q, NGHTTP3_H3_INTERNAL_ERROR);
        return NULL;
    }
    q->client.conn.tls->is_quic = true;
    if (t->is_draining)
        zl_quic_begin_drain(q);
    return q;
}

/* --- the end --- */

static void send_close(struct zl_quic *q) {
    ngtcp2_ccerr reason;
    ngtcp2_path_storage path;
    if (q->conn == NULL || q->error == NGTCP2_ERR_DRAINING || q->error == NGTCP2_ERR_IDLE_CLOSE ||
        q->error == NGTCP2_ERR_DROP_CONN || q->error == NGTCP2_ERR_RETRY)
        return;
    if (q->h3_code != 0)
        ngtcp2_ccerr_set_application_error(&reason, q->h3_code, NULL, 0);
    else if (q->error == NGTCP2_ERR_CRYPTO)
        ngtcp2_ccerr_set_tls_alert(&reason, ngtcp2_conn_get_tls_alert(q->conn), NULL, 0);
    else
        ngtcp2_ccerr_set_liberr(&reason, q->error, NULL, 0);
    ngtcp2_path_storage_zero(&path);
    ngtcp2_ssize bytes = ngtcp2_conn_write_connection_close(q->conn, &path.path, NULL, zl_quic_packet_buffer(q->thread),
                                                            NGTCP2_MAX_UDP_PAYLOAD_SIZE, &reason, zl_clock_now_ns());
    zl_quic_send_packet(q->thread, q->port, &path.path, bytes);
}

static void release_connection(struct zl_loop *loop, struct zl_retired *retired) {
    (void)loop;
    struct zl_quic *q = ZL_CONTAINER_OF(retired, struct zl_quic, client.conn.retired);
    zl_tls_free(q->client.conn.tls);
    free(q);
}

void zl_quic_close(struct zl_quic *q, uint64_t h3_code) {
    struct zl_thread *t = q->thread;
    struct zl_tls *tls = q->client.conn.tls;
    zl_quic_fail(q, h3_code);
    send_close(q);
    q->client.state = ZL_CLIENT_CLOSED;
    zl_frontend_h3_close_streams(q);
    while (q->client.logins.idle != NULL)
        zl_backend_conn_close(t, q->client.logins.idle);
    if (tls != NULL && zl_tls_has_begun(tls) && q->error != NGTCP2_ERR_RETRY) {
        zl_count(&t->counters->tls_failures, 1);
        zl_count(&t->counters->tls_client_refused, tls->is_peer_refused);
    }
    zl_quic_end_handshake(q);
    zl_quic_ids_remove_all(q);
    nghttp3_conn_del(q->h3);
    ngtcp2_conn_del(q->conn);
    zl_quic_count_bytes(q, -(int64_t)q->bytes);
    count_open(t, UINT64_MAX);
    zl_deadlines_remove(&t->quic->deadlines, &q->deadline);
    zl_list_remove(&q->dirty);
    zl_list_remove(&q->client.conn.retired.node);
    zl_loop_retire(&t->loop, &q->client.conn.retired, release_connection);
}

/* --- packets and deadlines --- */

void zl_quic_receive(struct zl_quic *q, const struct zl_quic_route *route, struct zl_str datagram, uint64_t now_ns) {
    if (q->error != 0)
        return;
    zl_quic_check(q, ngtcp2_conn_read_pkt(q->conn, &route->path, NULL, datagram.ptr, datagram.len, now_ns));
    if (q->bytes > ZL_QUIC_CONNECTION_BYTES)
        zl_quic_reject_flood(q);
}

/* A browser may fail a request that crosses GOAWAY. So after an upgrade a connection first gets time to end by its idle
 * timeout, and then GOAWAY in a pause. Without a successor, there is nothing to wait for. */
void zl_quic_begin_drain(struct zl_quic *q) {
    const struct zl_thread *t = q->thread;
    uint64_t now_ns = t->loop.now_ns, until_ns = atomic_load_explicit(&t->shared->drain_until_ns, memory_order_relaxed);
    uint64_t left_ns = t->drain_idle_ms > 0 && until_ns > now_ns ? until_ns - now_ns : 0;
    if (q->goaway != ZL_GOAWAY_NONE)
        return;
    q->goaway = ZL_GOAWAY_IN_PAUSE;
    q->goaway_ns = now_ns + earlier_of(GOAWAY_AFTER_NS, left_ns / 4);
    q->forced_goaway_ns = now_ns + earlier_of(2 * GOAWAY_AFTER_NS, left_ns / 2);
    zl_quic_schedule(q);
}

/* Return when the next step of GOAWAY is due. */
static uint64_t goaway_due_ns(const struct zl_quic *q) {
    if (q->goaway == ZL_GOAWAY_NONE || q->goaway == ZL_GOAWAY_FINAL)
        return ZL_TIMER_NEVER;
    if (q->goaway == ZL_GOAWAY_NOTICE)
        return q->goaway_ns;
    uint64_t pause_ns = q->stream_count > 0 ? ZL_TIMER_NEVER : q->idle_since_ns + PAUSE_NS;
    return earlier_of(pause_ns > q->goaway_ns ? pause_ns : q->goaway_ns, q->forced_goaway_ns);
}

/* RFC 9114 §5.2: first a notice that refuses nothing; when the client must have seen it, the last stream ID. */
static void advance_goaway(struct zl_quic *q, uint64_t now_ns) {
    if (q->h3 == NULL) {
        zl_quic_fail(q, NGHTTP3_H3_NO_ERROR);
    } else if (q->goaway == ZL_GOAWAY_IN_PAUSE) {
        q->goaway = ZL_GOAWAY_NOTICE;
        q->goaway_ns = now_ns + earlier_of(PAUSE_NS, 3 * ngtcp2_conn_get_pto(q->conn));
        zl_quic_check_h3(q, nghttp3_conn_submit_shutdown_notice(q->h3));
    } else {
        q->goaway = ZL_GOAWAY_FINAL;
        zl_quic_check_h3(q, nghttp3_conn_shutdown(q->h3));
    }
}

/* Return when the connection is closed for lack of requests, even if its client keeps it alive. */
static uint64_t idle_due_ns(const struct zl_quic *q) {
    if (q->stream_count > 0)
        return ZL_TIMER_NEVER;
    return q->goaway == ZL_GOAWAY_FINAL ? 0 : q->idle_since_ns + q->client.idle_ms * ZL_NS_PER_MS;
}

/* A request may wait longer than the connection may be silent, as with long polling and event streams. */
static void choose_keep_alive(struct zl_quic *q) {
    if (q->is_kept_alive == (q->stream_count > 0))
        return;
    q->is_kept_alive = q->stream_count > 0;
    uint64_t theirs_ns = ngtcp2_conn_get_remote_transport_params(q->conn)->max_idle_timeout;
    uint64_t silence_ns = theirs_ns == 0 ? SILENCE_NS : earlier_of(theirs_ns, SILENCE_NS);
    uint64_t every_ns = silence_ns / 2 > PAUSE_NS / 2 ? silence_ns / 2 : PAUSE_NS / 2;
    ngtcp2_conn_set_keep_alive_timeout(q->conn, q->is_kept_alive ? every_ns : UINT64_MAX);
}

void zl_quic_flush(struct zl_quic *q) {
    struct zl_thread *t = q->thread;
    uint64_t now_ns = zl_clock_now_ns();
    if (q->error == 0 && q->is_expired)
        zl_quic_check(q, ngtcp2_conn_handle_expiry(q->conn, now_ns));
    q->is_expired = false;
    if (q->error == 0 && goaway_due_ns(q) <= now_ns)
        advance_goaway(q, now_ns);
    if (q->error == 0) {
        choose_keep_alive(q);
        zl_quic_send_burst(q, now_ns);
    }
    if (q->error != 0 || idle_due_ns(q) <= now_ns) {
        zl_quic_close(q, NGHTTP3_H3_NO_ERROR);
        return;
    }
    zl_list_remove(&q->dirty);
    if (!zl_list_is_empty(&q->ready))
        zl_quic_schedule(q);
    uint64_t due_ns = earlier_of(ngtcp2_conn_get_expiry(q->conn), q->stream_deadline_ns);
    zl_deadlines_set(&t->quic->deadlines, &q->deadline,
                     earlier_of(due_ns, earlier_of(goaway_due_ns(q), idle_due_ns(q))));
}
