/* SPDX-License-Identifier: Apache-2.0 */
/* Which deadline applies depends on whose turn it is. The backend has the route's request time-out to start a response.
 * Otherwise the idle time-out limits silence, and a client whose turn it is must also keep a minimum speed
 * (routing/pace.h). */
#include "proxy/exchange/timeouts.h"

#include <netinet/in.h>
#include <netinet/tcp.h>
#include <sys/socket.h>

#include "base/assert.h"
#include "proxy/exchange/failure.h"
#include "proxy/exchange/read_ahead.h"
#include "proxy/exchange/tunnel.h"

/* Has the client taken everything that was sent? Bytes may also wait in the pipe of a large response (response.c), or
 * in a spool. */
static bool has_client_taken_all(const struct zl_exchange *x) {
    return zl_exchange_response_room(x) > 0 && (x->tunnel == NULL || x->tunnel->down.bytes == 0) &&
           (x->ahead == NULL || x->ahead->spool->len == 0);
}

/* Return what the client must make progress with now: take the response, or send the request's body. */
static enum zl_pace_source expected_progress(const struct zl_exchange *x) {
    if (has_client_taken_all(x))
        return ZL_PACE_BODY;
    return x->client.stream == NULL || zl_conn_has_unsent(x->client.conn) ? ZL_PACE_CONNECTION : ZL_PACE_STREAM;
}

/* Return how many bytes of that kind the client has moved. Bytes taken by our socket are no measure for sent ones: its
 * buffer becomes writable only after megabytes were acknowledged. */
static uint64_t progress_of(const struct zl_exchange *x, enum zl_pace_source of) {
    switch (of) {
    case ZL_PACE_NOTHING:    return 0;
    case ZL_PACE_BODY:       return x->request.body.bytes;
    case ZL_PACE_CONNECTION: return zl_socket_acked_bytes(x->client.conn->watch.fd);
    case ZL_PACE_STREAM:     return x->response.body.bytes - x->frontend->unsent_bytes(x);
    }
    ZL_UNREACHABLE();
}

uint64_t zl_timeout_client_deadline(struct zl_thread *t, struct zl_exchange *x, uint64_t deadline_ns) {
    enum zl_pace_source of = expected_progress(x);
    if (x->client.pace.source != of)
        zl_pace_start(&x->client.pace, of, progress_of(x, of), t->loop.now_ns);
    if (of == ZL_PACE_BODY) {
        zl_pace_record(&x->client.pace, x->request.body.bytes, t->loop.now_ns);
        deadline_ns -= t->loop.now_ns - x->client.pace.last_byte_ns;
    }
    uint64_t until_ns = zl_pace_deadline_ns(&x->client.pace);
    return until_ns < deadline_ns ? until_ns : deadline_ns;
}

bool zl_timeout_is_client_slow(struct zl_thread *t, struct zl_exchange *x) {
    enum zl_pace_source of = (enum zl_pace_source)x->client.pace.source;
    if (of == ZL_PACE_NOTHING)
        return true; /* no speed is measured: the deadline was for silence */
    if (of == ZL_PACE_BODY && zl_thread_has_spare_capacity(t) &&
        t->loop.now_ns < x->client.pace.last_byte_ns + x->route.idle_ms * ZL_NS_PER_MS) {
        zl_pace_restart_window(&x->client.pace, t->loop.now_ns);
        return false;
    }
    if (of == ZL_PACE_STREAM && x->frontend->is_postponed(x)) {
        zl_pace_stop(&x->client.pace); /* the next deadline starts a new window */
        return false;
    }
    return of == expected_progress(x) &&
           zl_pace_is_slow(&x->client.pace, progress_of(x, of), x->route.min_rate_bytes, t->loop.now_ns);
}

/* Does the client wait for a 100 before it sends its body? */
static bool is_client_awaiting_continue(const struct zl_exchange *x) {
    return x->request.expects_continue && x->request.body.bytes == 0;
}

/* Is it the client's turn, to send more of its body or to take what was sent? */
static bool is_clients_turn(const struct zl_exchange *x) {
    if (zl_exchange_is_tunnel(x))
        return false;
    bool owes_body =
        !x->request.body.is_done && x->phase.request != ZL_REQUEST_STOPPED && !is_client_awaiting_continue(x);
    return !has_client_taken_all(x) || (owes_body && !zl_conn_has_unsent(&x->backend.conn->conn));
}

/* May the client pause? Once there is a response, either side may be silent for as long as it likes; gRPC streams are
 * like that from the start. */
static bool can_client_pause(const struct zl_exchange *x) {
    return has_client_taken_all(x) &&
           (x->route.min_rate_bytes == 0 || zl_phase_is_answered(x->phase) || x->request.is_grpc);
}

/* Return how long nothing may pass. WebSockets and event streams are quiet for long, while a client that does not take
 * its response only occupies buffers. */
static uint32_t idle_limit_ms(const struct zl_exchange *x) {
    bool is_stream = zl_phase_is_answered(x->phase) && has_client_taken_all(x);
    return is_stream && x->route.idle_ms == ZL_IDLE_DEFAULT_MS ? ZL_IDLE_STREAM_MS : x->route.idle_ms;
}

/* Return the time until the response is read ahead; 0 or less: it is due. */
static int32_t read_ahead_in_ms(const struct zl_thread *t, const struct zl_exchange *x) {
    return (int32_t)(x->response.ahead_at_ms - zl_read_ahead_now_ms(t));
}

/* Return the deadline, or the time at which reading ahead starts if that is earlier. */
static uint64_t limit_to_read_ahead(struct zl_thread *t, struct zl_exchange *x, uint64_t deadline_ns) {
    int32_t in_ms = read_ahead_in_ms(t, x);
    uint64_t at_ns = t->loop.now_ns + (uint64_t)(in_ms > 0 ? in_ms + 1 : 1) * ZL_NS_PER_MS;
    x->response.is_timer_for_ahead = at_ns < deadline_ns && !has_client_taken_all(x);
    return x->response.is_timer_for_ahead ? at_ns : deadline_ns;
}

void zl_timeout_renew(struct zl_thread *t, struct zl_exchange *x) {
    if (x->backend.is_stopping)
        return;
    bool is_waiting = !zl_phase_is_answered(x->phase) && (x->request.body.is_done || is_client_awaiting_continue(x)) &&
                      !zl_conn_has_unsent(&x->backend.conn->conn);
    uint64_t deadline_ns = t->loop.now_ns + (is_waiting ? x->route.request_ms : idle_limit_ms(x)) * ZL_NS_PER_MS;
    if (is_clients_turn(x) && !can_client_pause(x))
        deadline_ns = zl_timeout_client_deadline(t, x, deadline_ns);
    else
        zl_pace_stop(&x->client.pace);
    if (is_waiting && zl_timeout_has_early_check(t, x))
        deadline_ns = t->loop.now_ns + ZL_EARLY_CHECK_MS * ZL_NS_PER_MS;
    if (x->response.ahead_at_ms != 0)
        deadline_ns = limit_to_read_ahead(t, x, deadline_ns);
    zl_timer_set(&t->loop.wheel, &x->backend.conn->conn.timer, deadline_ns);
}

/* Has the backend's machine acknowledged nothing of the request, though the kernel has retransmitted it? The kernel of
 * a live machine acknowledges even if the program is slow. */
static bool is_backend_unreachable(const struct zl_backend_conn *bc) {
    struct tcp_info info;
    socklen_t size = sizeof info;
    return getsockopt(bc->conn.watch.fd, IPPROTO_TCP, TCP_INFO, &info, &size) == 0 && info.tcpi_unacked > 0 &&
           info.tcpi_retransmits > 1;
}

/* Does either side of a tunnel still take bytes? Measured only if the tunnel has both connections to itself. */
static bool is_tunnel_moving(struct zl_exchange *x) {
    return zl_exchange_is_tunnel(x) && x->client.stream == NULL && !x->backend.conn->is_stream &&
           zl_socket_has_either_acked_more(x->client.conn->watch.fd, x->backend.conn->conn.watch.fd,
                                           &x->client.pace.last_bytes);
}

struct zl_verdict zl_timeout_judge(struct zl_thread *t, struct zl_exchange *x) {
    if (x->backend.is_stopping) {
        zl_exchange_set_reason(x, ZL_REASON_DRAINING);
        return zl_verdict(ZL_NEXT_ABORT, 0);
    }
    if (x->response.ahead_at_ms != 0 && x->response.is_timer_for_ahead) {
        x->frontend->schedule(t, x);
        zl_timeout_renew(t, x);
        return zl_verdict(ZL_NEXT_WAIT, 0);
    }
    if (is_clients_turn(x) && zl_timeout_is_client_slow(t, x))
        return zl_verdict(ZL_NEXT_TIME_OUT_CLIENT, 0);
    if (is_clients_turn(x) || is_tunnel_moving(x)) {
        zl_timeout_renew(t, x);
        return zl_verdict(ZL_NEXT_WAIT, 0);
    }
    if (zl_phase_is_answered(x->phase)) { /* the backend is silent, or the tunnel idle */
        zl_count(&x->route.counters->timeouts, 1);
        zl_exchange_set_reason(x, ZL_REASON_BACKEND_IDLE);
        zl_exchange_count_failure(x, ZL_REASON_BACKEND_IDLE);
        return zl_verdict(ZL_NEXT_ABORT, 0);
    }
    uint64_t deadline_ns = x->backend.sent_ns + x->route.request_ms * ZL_NS_PER_MS;
    if (t->loop.now_ns >= deadline_ns)
        return zl_verdict(ZL_NEXT_HANDLE_FAILURE, ZL_FAILURE_TIMEOUT);
    if (is_backend_unreachable(x->backend.conn)) /* this was the deadline of the early check */
        return zl_verdict(ZL_NEXT_HANDLE_FAILURE, ZL_FAILURE_CONNECT_TIMEOUT);
    zl_timer_set(&t->loop.wheel, &x->backend.conn->conn.timer, deadline_ns);
    return zl_verdict(ZL_NEXT_WAIT, 0);
}
