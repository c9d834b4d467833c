/* SPDX-License-Identifier: Apache-2.0 */
/* Answering a ClientHello costs some hundred times as much as another packet. So its datagrams wait in a queue, which
 * gets a share of each turn as the handshakes of TCP do (client/handshake.h).
 *
 * The sender of a first packet may be forged. With many handshakes, new clients must therefore answer a Retry, which
 * needs no state. Those that do may displace the oldest handshake. */
#include "proxy/quic/intake.h"

#include <string.h>

#include "base/clock.h"
#include "proxy/quic/connection.h"
#include "proxy/quic/ids.h"
#include "proxy/quic/stateless.h"

#define WAITING_UNPROVEN_MAX 64u   /* with more waiting datagrams, a new client must prove its address */
#define WAITING_MAX          512u  /* further ones are dropped, and their clients repeat them */
#define INITIAL_MAX_BYTES    1900u /* above any MTU of the internet; with its entry, it fits into the smallest block */
#define LONG_HEADER          0x80u

struct waiting {
    struct zl_list node;
    struct zl_quic_port *port;
    struct zl_address local, remote;
    uint32_t len, capacity;
    uint8_t bytes[];
};

static void free_waiting(struct zl_thread *t, struct waiting *w) {
    zl_list_remove(&w->node);
    t->quic->waiting_count--;
    t->quic->bytes -= w->capacity;
    zl_block_free(&t->blocks, w, w->capacity);
}

static void add_waiting(struct zl_thread *t, struct zl_quic_port *port, const struct zl_quic_route *route,
                        struct zl_str datagram) {
    size_t capacity;
    bool has_room = t->quic->waiting_count < WAITING_MAX && datagram.len <= INITIAL_MAX_BYTES;
    struct waiting *w = has_room ? zl_block_alloc(&t->blocks, sizeof *w + datagram.len, &capacity) : NULL;
    if (w == NULL) {
        zl_count(&t->counters->h3_refused, 1);
        return;
    }
    *w = (struct waiting){.port = port,
                          .local = route->local,
                          .remote = route->remote,
                          .len = (uint32_t)datagram.len,
                          .capacity = (uint32_t)capacity};
    memcpy(w->bytes, datagram.ptr, datagram.len);
    zl_list_push_back(&t->quic->waiting, &w->node);
    t->quic->waiting_count++;
    t->quic->bytes += capacity;
}

void zl_quic_drop_waiting(struct zl_thread *t, const struct zl_quic_port *port) {
    zl_list_each (node, &t->quic->waiting) {
        struct waiting *w = ZL_CONTAINER_OF(node, struct waiting, node);
        if (w->port == port)
            free_waiting(t, w);
    }
}

/* --- new clients --- */

/* A refused client uses TCP, so QUIC leaves a quarter of the connections, and half of its memory to the open ones. */
static bool has_room_for_client(const struct zl_thread *t) {
    uint32_t open = atomic_load_explicit(&t->shared->open_connections, memory_order_relaxed);
    return t->pressure < ZL_PRESSURE_REFUSE && open < t->shared->max_connections - t->shared->max_connections / 4 &&
           !zl_quic_uses_quarters(t, 2) && t->loop.now_ns < t->quic->accept_until_ns;
}

/* Return whether the client may get a connection; otherwise it was answered. `is_busy`: only with a proven address.
 * first_id->datalen is 0 unless the address is proven. */
static bool admit_client(struct zl_thread *t, struct zl_quic_port *port, const struct zl_quic_route *route,
                         const ngtcp2_pkt_hd *head, bool is_busy, ngtcp2_cid *first_id) {
    first_id->datalen = 0;
    bool is_proven = zl_quic_read_token(t, route, head, first_id);
    /* Other tokens come from an earlier server at this address, and count as none (RFC 9000 §8.1.3). */
    if (!is_proven && head->dcid.datalen < NGTCP2_MIN_INITIAL_DCIDLEN) {
        zl_quic_send_refusal(t, port, route, head, NGTCP2_INVALID_TOKEN);
        return false;
    }
    if (!has_room_for_client(t)) {
        zl_count(&t->counters->h3_refused, 1);
        zl_quic_send_refusal(t, port, route, head, NGTCP2_CONNECTION_REFUSED);
        return false;
    }
    if (!is_proven && (is_busy || t->quic->handshake_count >= t->quic->unproven_max)) {
        zl_quic_send_retry(t, port, route, head);
        return false;
    }
    return true;
}

static struct zl_quic *accept_client(struct zl_thread *t, struct zl_quic_port *port, const struct zl_quic_route *route,
                                     const ngtcp2_pkt_hd *head) {
    ngtcp2_cid first_id;
    if (!admit_client(t, port, route, head, false, &first_id))
        return NULL;
    if (t->quic->handshake_count >= 2 * t->quic->unproven_max)
        zl_quic_close(ZL_CONTAINER_OF(zl_list_first(&t->quic->handshakes), struct zl_quic, handshake),
                      NGHTTP3_H3_EXCESSIVE_LOAD);
    return zl_quic_new(t, port, route, head, first_id.datalen > 0 ? &first_id : NULL);
}

static void take_initial(struct zl_thread *t, struct zl_quic_port *port, const struct zl_quic_route *route,
                         struct zl_str datagram) {
    ngtcp2_pkt_hd head;
    if (ngtcp2_accept(&head, datagram.ptr, datagram.len) != 0)
        return;
    struct zl_quic *q = zl_quic_ids_find(&t->quic->ids, port, zl_str_of(head.dcid.data, head.dcid.datalen));
    if (q == NULL && (q = accept_client(t, port, route, &head)) == NULL)
        return;
    zl_quic_receive(q, route, datagram, zl_clock_now_ns());
    if (q->error == NGTCP2_ERR_RETRY) /* the start of a long ClientHello is missing, and ngtcp2 stores no such rest */
        zl_quic_send_retry(t, port, route, &head);
    if (q->error != 0) /* at once, or a damaged packet would take the place of its repetition in this turn */
        zl_quic_close(q, NGHTTP3_H3_NO_ERROR);
}

void zl_quic_take_waiting(struct zl_thread *t) {
    struct waiting *w = ZL_CONTAINER_OF(zl_list_first(&t->quic->waiting), struct waiting, node);
    struct zl_quic_route route;
    zl_quic_route_init(&route, &w->local, &w->remote);
    take_initial(t, w->port, &route, zl_str_of(w->bytes, w->len));
    free_waiting(t, w);
}

/* --- each datagram --- */

void zl_quic_take_datagram(struct zl_thread *t, struct zl_quic_port *port, const struct zl_quic_route *route,
                           struct zl_str datagram, uint64_t now_ns) {
    ngtcp2_version_cid ids;
    ngtcp2_pkt_hd head;
    ngtcp2_cid first_id;
    if (datagram.len == 0 || route->remote.port == 0)
        return;
    int result = ngtcp2_pkt_decode_version_cid(&ids, datagram.ptr, datagram.len, ZL_QUIC_ID_BYTES);
    if (result != 0 && result != NGTCP2_ERR_VERSION_NEGOTIATION)
        return;
    bool is_long = (datagram.ptr[0] & LONG_HEADER) != 0;
    if (is_long && ids.version != NGTCP2_PROTO_VER_V1) {
        if (ids.version != 0 && datagram.len >= NGTCP2_MAX_UDP_PAYLOAD_SIZE) /* RFC 9000 §5.2.2 */
            zl_quic_send_versions(t, port, route, &ids);
        return;
    }
    struct zl_str id = zl_str_of(ids.dcid, ids.dcidlen);
    struct zl_quic *q = zl_quic_ids_find(&t->quic->ids, port, id);
    bool awaits_hello = q == NULL || q->h3 == NULL;
    if (is_long && awaits_hello && ngtcp2_accept(&head, datagram.ptr, datagram.len) == 0) {
        if (q != NULL || admit_client(t, port, route, &head, t->quic->waiting_count >= WAITING_UNPROVEN_MAX, &first_id))
            add_waiting(t, port, route, datagram);
    } else if (!awaits_hello) {
        zl_quic_receive(q, route, datagram, now_ns);
    } else if (q == NULL && !is_long) {
        zl_quic_send_reset(t, port, route, id, datagram.len);
    }
}
