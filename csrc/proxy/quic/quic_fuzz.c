/* SPDX-License-Identifier: Apache-2.0 */
/* Property: whatever datagrams arrive, there is no invalid memory access, and all memory is released when the
 * connections are closed. An input is a list of records: kind, two bytes of count, and `count` bytes. kind % 4 is:
 *
 *   0  the bytes are a datagram
 *   1  they are the frames of an Initial packet, which is protected here, so that they reach ngtcp2 and libssl
 *   2  the same, with the ID and the token of the last Retry
 *   3  the first byte says how many handshakes may be unproven
 *
 * The upper four bits of kind select the client's ID. A turn follows each record, unless kind has the bit 8. The
 * proxy's packets go to a socket of this program on loopback. */
#include "base/clock.h"
#include "loop/tls_peer.h"
#include "proxy/quic/intake.h"
#include "proxy/quic/quic.h"
#include "proxy/worker/fuzz_plane.h"

#define PACKET_BYTES 1500u
#define TOKEN_MAX    63u /* its length takes one byte */

/* Required by tls_peer.h, since there is no test runner here. */
void zl_test_failed(const char *file, int line, const char *format, ...) {
    fprintf(stderr, "%s:%d: %s\n", file, line, format);
    abort();
}

struct client {
    ngtcp2_cid retry_id;
    uint8_t token[TOKEN_MAX];
    uint8_t token_bytes;
    uint8_t packet_number;
};

static SSL_CTX *context;
static struct zl_quic_route route;
static int client_fd;

static void choose_offer(struct zl_tls_thread *of, void *owner, const struct zl_tls_hello *hello,
                         struct zl_tls_offer *offer) {
    (void)of, (void)owner;
    offer->context = hello->name.len % 7 == 6 ? NULL : context;
}

static int bind_loopback(struct zl_address *address) {
    struct sockaddr_storage name;
    socklen_t bytes = sizeof name;
    *address = (struct zl_address){.ip = {127, 0, 0, 1}, .family = 4, .is_udp = true};
    int fd = zl_socket_listen(address, false, false, 0);
    ZL_FUZZ_REQUIRE(fd != -1 && getsockname(fd, (struct sockaddr *)&name, &bytes) == 0 &&
                    zl_address_from_kernel(&name, address));
    return fd;
}

static struct fuzz_plane *set_up(void) {
    static struct identity leaf;
    struct fuzz_plane *p = fuzz_plane_of(ZL_UPSTREAM_H1);
    struct zl_address local, remote;
    int error;
    if (context != NULL)
        return p;
    identity_make(&leaf, "www.test", "DNS:www.test", NULL);
    struct zl_tls_credentials material = material_of(&leaf);
    context = zl_tls_context_new(&p->tls, &material, &error);
    p->thread.tls.choose = choose_offer;
    p->thread.tls.tickets = (struct zl_tls_ticket_keys){&p->shared.ticket_key, 1};
    client_fd = bind_loopback(&remote);
    ZL_FUZZ_REQUIRE(context != NULL && zl_quic_open_port(&p->thread, &p->listener, bind_loopback(&local)) == ZL_OK);
    zl_quic_route_init(&route, &local, &remote);
    return p;
}

/* Write a protected Initial packet (RFC 9000 §17.2.2), and return its length. */
static size_t write_initial(struct zl_thread *t, struct client *c, const ngtcp2_cid *id, struct zl_str token,
                            struct zl_str frames, uint8_t *out) {
    uint8_t plain[PACKET_BYTES] = {0}, mask[NGTCP2_HP_SAMPLELEN];
    size_t plain_bytes = frames.len < 1200   ? 1200
                         : frames.len < 1350 ? frames.len
                                             : 1350,
           length = 1 + plain_bytes + ZL_QUIC_TAG_BYTES;
    memcpy(plain, frames.ptr, frames.len < plain_bytes ? frames.len : plain_bytes);
    uint8_t *at = mempcpy(out, (const uint8_t[]){0xc0, 0, 0, 0, 1, (uint8_t)id->datalen}, 6);
    at = mempcpy(at, id->data, id->datalen);
    at = mempcpy(at, (const uint8_t[]){0, (uint8_t)token.len}, 2); /* the client's own ID is empty */
    at = mempcpy(at, token.ptr, token.len);
    at = mempcpy(at, (const uint8_t[]){(uint8_t)(0x40 | length >> 8), (uint8_t)length, c->packet_number}, 3);
    struct zl_quic_keys keys = {0}, unused = {0};
    ZL_FUZZ_REQUIRE(zl_quic_keys_derive_initial(&t->quic->crypto, id, &keys, &unused));
    keys.iv[ZL_QUIC_IV_BYTES - 1] ^= c->packet_number++;
    /* The client's key belongs to the context that opens packets, so that one seals for a moment. */
    EVP_CIPHER_CTX *opening = t->quic->crypto.packet[false][ZL_TLS_AES_128_GCM_SHA256].context;
    ZL_FUZZ_REQUIRE(EVP_CipherInit_ex2(opening, NULL, NULL, NULL, 1, NULL) == 1);
    ZL_FUZZ_REQUIRE(zl_quic_seal(at, NULL, &keys.packet, plain, plain_bytes, keys.iv, ZL_QUIC_IV_BYTES, out,
                                 (size_t)(at - out)) == 0);
    ZL_FUZZ_REQUIRE(EVP_CipherInit_ex2(opening, NULL, NULL, NULL, 0, NULL) == 1);
    ZL_FUZZ_REQUIRE(zl_quic_mask(mask, NULL, &keys.header, at + 3) == 0);
    out[0] ^= mask[0] & 0x0f;
    at[-1] ^= mask[1];
    zl_quic_keys_free(&keys);
    zl_quic_keys_free(&unused);
    return (size_t)(at - out) + plain_bytes + ZL_QUIC_TAG_BYTES;
}

/* Read the proxy's packets, and keep the last Retry (§17.2.5) for a client with an empty ID. */
static void read_answers(struct client *c) {
    const size_t token_at = 7 + ZL_QUIC_ID_BYTES;
    uint8_t packet[PACKET_BYTES];
    for (ssize_t got; (got = recv(client_fd, packet, sizeof packet, 0)) > 0;) {
        size_t token_bytes = (size_t)got - token_at - ZL_QUIC_TAG_BYTES;
        if ((packet[0] & 0xf0) != 0xf0 || token_bytes > TOKEN_MAX || packet[5] != 0)
            continue;
        ngtcp2_cid_init(&c->retry_id, packet + 7, ZL_QUIC_ID_BYTES);
        memcpy(c->token, packet + token_at, token_bytes);
        c->token_bytes = (uint8_t)token_bytes;
    }
}

static void play_record(struct fuzz_plane *p, struct client *c, uint8_t kind, struct zl_str bytes) {
    struct zl_thread *t = &p->thread;
    uint8_t packet[PACKET_BYTES];
    ngtcp2_cid id = {8, {kind >> 4}};
    if (kind % 4 == 3) {
        t->quic->unproven_max = bytes.len > 0 ? 1u + bytes.ptr[0] % 4u : 1;
        return;
    }
    if (kind % 4 == 1)
        bytes = zl_str_of(packet, write_initial(t, c, &id, ZL_STR(""), bytes, packet));
    else if (kind % 4 == 2)
        bytes =
            zl_str_of(packet, write_initial(t, c, &c->retry_id, zl_str_of(c->token, c->token_bytes), bytes, packet));
    zl_quic_take_datagram(t, p->listener.quic, &route, bytes, zl_clock_now_ns());
}

int LLVMFuzzerTestOneInput(const uint8_t *in, size_t in_len) {
    struct fuzz_plane *p = set_up();
    struct zl_thread *t = &p->thread;
    struct client client = {0};
    t->quic->unproven_max = 4;
    while (in_len >= 3) {
        size_t count = (size_t)in[1] << 8 | in[2];
        count = count < in_len - 3 ? count : in_len - 3;
        play_record(p, &client, in[0], zl_str_of(in + 3, count));
        if ((in[0] & 8) == 0)
            zl_thread_turn(t, 0);
        read_answers(&client);
        in += 3 + count;
        in_len -= 3 + count;
    }
    zl_quic_drop_waiting(t, p->listener.quic);
    zl_quic_close_all(t);
    zl_thread_turn(t, 0);
    read_answers(&client);
    ZL_FUZZ_REQUIRE(t->quic->bytes == 0 && t->quic->ids.slab.in_use == 0 && t->quic->handshake_count == 0);
    ZL_FUZZ_REQUIRE(t->client_count == 0 && t->tls.slab.in_use == 0 && t->quic->deadlines.count == 0);
    return 0;
}
