/* SPDX-License-Identifier: Apache-2.0 */
/* Packets are written one behind the other into the arena of the thread's batch. */
#include "proxy/quic/output.h"

#include <string.h>

#include "base/clock.h"
#include "proxy/quic/h3_session.h"

#define SEGMENTS_BYTES 64000u /* below the largest UDP datagram */
#define SEGMENTS_MAX   64u    /* UDP_MAX_SEGMENTS of older kernels */
#define BURST_BYTES    ((size_t)64 << 10)
#define PAUSE_NS       (100 * ZL_NS_PER_MS) /* a busy client may delay its acknowledgements for so long */

void zl_quic_route_init(struct zl_quic_route *route, const struct zl_address *local, const struct zl_address *remote) {
    route->local = *local;
    route->remote = *remote;
    route->path = (ngtcp2_path){
        .local = {(ngtcp2_sockaddr *)&route->local_name, zl_address_to_kernel(local, &route->local_name)},
        .remote = {(ngtcp2_sockaddr *)&route->remote_name, zl_address_to_kernel(remote, &route->remote_name)},
    };
}

struct zl_address zl_quic_address_of(const ngtcp2_addr *address) {
    struct sockaddr_storage name;
    struct zl_address converted;
    memcpy(&name, address->addr, address->addrlen);
    zl_address_from_kernel(&name, &converted);
    return converted;
}

static void send_items(struct zl_datagrams *out, int fd, int count, const ngtcp2_path *path) {
    struct zl_address to = zl_quic_address_of(&path->remote), from = zl_quic_address_of(&path->local);
    for (int i = 0; i < count; i++)
        if (out->items[i].count <= out->items[i].segment)
            out->items[i].segment = 0;
    /* Skip an item that fails: a probe for the path's MTU may be too large for the interface. */
    for (int first = 0; first < count; first++)
        first += zl_datagrams_send(out, fd, first, count - first, &to, &from);
}

void zl_quic_send_packet(struct zl_thread *t, const struct zl_quic_port *port, const ngtcp2_path *path,
                         ngtcp2_ssize bytes) {
    struct zl_datagrams *out = &t->quic->out;
    if (bytes <= 0)
        return;
    out->items[0] = (struct zl_datagram){.bytes = out->arena, .count = (uint32_t)bytes};
    send_items(out, port->fd, 1, path);
}

/* All segments have the same length, except that the last one may be shorter. */
static bool can_append(const struct zl_datagram *item, size_t bytes) {
    return bytes <= item->segment && item->count % item->segment == 0 && item->count + bytes <= SEGMENTS_BYTES &&
           item->count / item->segment < SEGMENTS_MAX;
}

/* Two probe timeouts leave time to repeat a packet that was lost by chance. */
static size_t choose_packet_room(struct zl_quic *q, uint64_t now_ns) {
    if (zl_black_hole_check(&q->black_hole, now_ns, 2 * ngtcp2_conn_get_pto(q->conn) + PAUSE_NS))
        return NGTCP2_MAX_UDP_PAYLOAD_SIZE;
    return ngtcp2_conn_get_max_tx_udp_payload_size(q->conn);
}

void zl_quic_send_burst(struct zl_quic *q, uint64_t now_ns) {
    struct zl_datagrams *out = &q->thread->quic->out;
    ngtcp2_path_storage path, next;
    ngtcp2_path_storage_zero(&path);
    ngtcp2_path_storage_zero(&next);
    size_t room = choose_packet_room(q, now_ns), quantum = ngtcp2_conn_get_send_quantum(q->conn);
    if (quantum > BURST_BYTES)
        quantum = BURST_BYTES;
    int count = 0;
    for (size_t at = 0; at == 0 || at + room <= quantum;) {
        size_t bytes = zl_h3_write_packet(q, &next.path, out->arena + at, room, now_ns);
        if (bytes == 0)
            break;
        if (count > 0 && (count == ZL_DATAGRAM_BATCH || !ngtcp2_path_eq(&path.path, &next.path))) {
            send_items(out, q->port->fd, count, &path.path);
            count = 0;
        }
        if (count == 0)
            ngtcp2_path_copy(&path.path, &next.path);
        if (count > 0 && can_append(&out->items[count - 1], bytes))
            out->items[count - 1].count += (uint32_t)bytes;
        else
            out->items[count++] =
                (struct zl_datagram){.bytes = out->arena + at, .count = (uint32_t)bytes, .segment = (uint16_t)bytes};
        if (bytes > NGTCP2_MAX_UDP_PAYLOAD_SIZE)
            zl_black_hole_note_large_packet(&q->black_hole, now_ns);
        at += bytes;
    }
    if (count > 0)
        send_items(out, q->port->fd, count, &path.path);
    if (q->error == 0)
        ngtcp2_conn_update_pkt_tx_time(q->conn, now_ns);
}
