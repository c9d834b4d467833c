/* SPDX-License-Identifier: Apache-2.0 */
/* Tokens are HMACs with the node's key. The first byte of the signed text says what a token is for. */
#include "proxy/quic/stateless.h"

#include <openssl/crypto.h>
#include <string.h>

#include "base/clock.h"
#include "proxy/quic/ids.h"

#define SIGNATURE_BYTES NGTCP2_STATELESS_RESET_TOKENLEN
#define TOKEN_LIFE_NS   (10 * ZL_NS_PER_S)
#define ANSWER_NS       (ZL_NS_PER_S / 2000) /* a thread sends 2,000 answers per second */
#define ANSWER_BURST_NS ZL_NS_PER_S
#define RESET_MIN_BYTES (NGTCP2_MIN_STATELESS_RESET_RANDLEN + SIGNATURE_BYTES)
#define RESET_MAX_BYTES 43u /* looks like a packet to a client with the longest IDs (RFC 9000 §10.3) */

/* Only bytes, so there is no padding, and any address is aligned. */
struct retry_token {
    uint8_t made_ns[8];
    uint8_t first_id_bytes;
    uint8_t first_id[NGTCP2_MAX_CIDLEN];
    uint8_t signature[SIGNATURE_BYTES];
};

static bool may_answer(struct zl_thread *t) {
    uint64_t now_ns = t->loop.now_ns, *answered_ns = &t->quic->answered_ns;
    if (*answered_ns + ANSWER_BURST_NS < now_ns)
        *answered_ns = now_ns - ANSWER_BURST_NS;
    if (*answered_ns + ANSWER_NS > now_ns)
        return false;
    *answered_ns += ANSWER_NS;
    return true;
}

/* Sign the purpose, the address with its port, and `text`, which is at most a token and an ID. */
static bool sign_text(struct zl_thread *t, uint8_t purpose, const struct zl_address *address, struct zl_str text,
                      uint8_t out[SIGNATURE_BYTES]) {
    uint8_t all[4 + sizeof address->ip + sizeof(struct retry_token) + NGTCP2_MAX_CIDLEN] = {
        purpose, address->family, (uint8_t)(address->port >> 8), (uint8_t)address->port};
    uint8_t whole[32];
    memcpy(all + 4, address->ip, sizeof address->ip);
    memcpy(all + 4 + sizeof address->ip, text.ptr, text.len);
    if (!zl_quic_sign(&t->quic->crypto, zl_str_of(t->quic->key, sizeof t->quic->key),
                      zl_str_of(all, 4 + sizeof address->ip + text.len), whole))
        return false;
    memcpy(out, whole, SIGNATURE_BYTES);
    return true;
}

/* --- Retry --- */

static bool sign_token(struct zl_thread *t, const struct retry_token *token, const ngtcp2_cid *id,
                       const struct zl_address *peer, uint8_t out[SIGNATURE_BYTES]) {
    uint8_t text[offsetof(struct retry_token, signature) + ZL_QUIC_ID_BYTES];
    memcpy(text, token, offsetof(struct retry_token, signature));
    memcpy(text + offsetof(struct retry_token, signature), id->data, ZL_QUIC_ID_BYTES);
    return sign_text(t, 'R', peer, zl_str_of(text, sizeof text), out);
}

void zl_quic_send_retry(struct zl_thread *t, const struct zl_quic_port *port, const struct zl_quic_route *route,
                        const ngtcp2_pkt_hd *head) {
    struct retry_token token = {.first_id_bytes = (uint8_t)head->dcid.datalen};
    memcpy(token.made_ns, &t->loop.now_ns, sizeof token.made_ns);
    memcpy(token.first_id, head->dcid.data, head->dcid.datalen);
    ngtcp2_cid id = zl_quic_make_id(port);
    ngtcp2_crypto_aead aead = {.max_overhead = ZL_QUIC_TAG_BYTES};
    ngtcp2_crypto_aead_ctx key = {zl_quic_retry_key(&t->quic->crypto)};
    zl_count(&t->counters->h3_retries, 1);
    if (key.native_handle != NULL && sign_token(t, &token, &id, &route->remote, token.signature))
        zl_quic_send_packet(t, port, &route->path,
                            ngtcp2_pkt_write_retry(zl_quic_packet_buffer(t), NGTCP2_MAX_UDP_PAYLOAD_SIZE, head->version,
                                                   &head->scid, &id, &head->dcid, (const uint8_t *)&token, sizeof token,
                                                   zl_quic_seal, &aead, &key));
    zl_quic_key_free(key.native_handle);
}

bool zl_quic_read_token(struct zl_thread *t, const struct zl_quic_route *route, const ngtcp2_pkt_hd *head,
                        ngtcp2_cid *first_id) {
    const struct retry_token *token = (const struct retry_token *)head->token;
    uint8_t expected[SIGNATURE_BYTES];
    uint64_t made_ns;
    if (head->tokenlen != sizeof *token || head->dcid.datalen != ZL_QUIC_ID_BYTES ||
        token->first_id_bytes > sizeof token->first_id)
        return false;
    memcpy(&made_ns, token->made_ns, sizeof made_ns);
    if (!sign_token(t, token, &head->dcid, &route->remote, expected) ||
        CRYPTO_memcmp(expected, token->signature, SIGNATURE_BYTES) != 0 || made_ns + TOKEN_LIFE_NS < t->loop.now_ns)
        return false;
    ngtcp2_cid_init(first_id, token->first_id, token->first_id_bytes);
    return true;
}

/* --- other answers --- */

void zl_quic_send_refusal(struct zl_thread *t, const struct zl_quic_port *port, const struct zl_quic_route *route,
                          const ngtcp2_pkt_hd *head, uint64_t code) {
    struct zl_quic_keys open = {0}, seal = {0};
    ngtcp2_crypto_ctx suite = zl_quic_suite(ZL_TLS_AES_128_GCM_SHA256);
    if (may_answer(t) && zl_quic_keys_derive_initial(&t->quic->crypto, &head->dcid, &open, &seal))
        zl_quic_send_packet(t, port, &route->path,
                            ngtcp2_pkt_write_connection_close(zl_quic_packet_buffer(t), NGTCP2_MAX_UDP_PAYLOAD_SIZE,
                                                              head->version, &head->scid, &head->dcid, code, NULL, 0,
                                                              zl_quic_seal, &suite.aead, &seal.packet, seal.iv,
                                                              zl_quic_mask, &suite.hp, &seal.header));
    zl_quic_keys_free(&open);
    zl_quic_keys_free(&seal);
}

void zl_quic_send_versions(struct zl_thread *t, const struct zl_quic_port *port, const struct zl_quic_route *route,
                           const ngtcp2_version_cid *ids) {
    static const uint32_t VERSIONS[] = {NGTCP2_PROTO_VER_V1};
    if (may_answer(t))
        zl_quic_send_packet(t, port, &route->path,
                            ngtcp2_pkt_write_version_negotiation(zl_quic_packet_buffer(t), NGTCP2_MAX_UDP_PAYLOAD_SIZE,
                                                                 0, ids->scid, ids->scidlen, ids->dcid, ids->dcidlen,
                                                                 VERSIONS, 1));
}

/* The listener's address is signed, too. Otherwise another port, which does not know the connection, would give its
 * token to anyone who sends the ID (RFC 9000 §21.11). */
bool zl_quic_write_reset_token(struct zl_thread *t, const struct zl_quic_port *port, struct zl_str id,
                               uint8_t out[NGTCP2_STATELESS_RESET_TOKENLEN]) {
    return sign_text(t, 'S', &port->address, id, out);
}

/* A reset is shorter than its packet, so that two servers cannot answer each other for ever (§10.3.3). */
void zl_quic_send_reset(struct zl_thread *t, const struct zl_quic_port *port, const struct zl_quic_route *route,
                        struct zl_str id, size_t packet_bytes) {
    uint8_t token[SIGNATURE_BYTES], filler[RESET_MAX_BYTES];
    if (packet_bytes <= RESET_MIN_BYTES || !may_answer(t) || !zl_quic_write_reset_token(t, port, id, token))
        return;
    size_t bytes = packet_bytes > RESET_MAX_BYTES ? RESET_MAX_BYTES : packet_bytes - 1;
    zl_quic_fill_random(filler, sizeof filler);
    zl_count(&t->counters->h3_stateless_resets, 1);
    zl_quic_send_packet(
        t, port, &route->path,
        ngtcp2_pkt_write_stateless_reset(zl_quic_packet_buffer(t), bytes, token, filler, bytes - SIGNATURE_BYTES));
}
