/* SPDX-License-Identifier: Apache-2.0 */
/* libssl before 3.5 has no interface for QUIC, and expects records. So the client's CRYPTO frames become records, which
 * are encrypted again where libssl expects that. libssl reports its own messages and the secrets to callbacks, and the
 * records that it writes are dropped. */
#include "proxy/quic/handshake.h"

#include <openssl/ssl.h>
#include <string.h>

#include "loop/tls_internal.h"
#include "proxy/routing/trusted_proxy.h"
#include "proxy/thread/listener.h"
#include "zl/err.h"

#define PARAMETERS_BYTES 512u /* ours have about 100 */

static struct zl_quic *connection_of(const struct zl_tls *tls) {
    return ZL_CONTAINER_OF(tls->owner, struct zl_quic, client);
}

void zl_quic_begin_handshake(struct zl_quic *q) {
    zl_list_push_back(&q->thread->quic->handshakes, &q->handshake);
    q->thread->quic->handshake_count++;
    zl_quic_count_bytes(q, ZL_QUIC_TLS_BYTES);
}

void zl_quic_end_handshake(struct zl_quic *q) {
    if (zl_list_is_empty(&q->handshake))
        return;
    zl_list_remove(&q->handshake);
    q->thread->quic->handshake_count--;
    zl_quic_count_bytes(q, -ZL_QUIC_TLS_BYTES);
    zl_tls_keys_wipe(&q->thread->tls.crypto, &q->flight_keys);
}

/* Return the result for a callback of ngtcp2. An earlier alert stays. */
static int fail_with_alert(struct zl_quic *q, uint8_t alert) {
    if (ngtcp2_conn_get_tls_alert(q->conn) == 0)
        ngtcp2_conn_set_tls_alert(q->conn, alert);
    zl_quic_check(q, NGTCP2_ERR_CRYPTO);
    return NGTCP2_ERR_CRYPTO;
}

/* --- callbacks of libssl --- */

/* Returns 0 or an error of ngtcp2, which owns the keys only after success. */
static int install_keys(struct zl_quic *q, bool is_handshake, bool is_ours, const struct zl_tls_keys *from) {
    struct zl_quic_keys k = {0};
    size_t secret_bytes = zl_quic_secret_bytes(from->suite);
    int error;
    if (!zl_quic_keys_derive(&q->thread->quic->crypto, from->suite, from->secret, is_ours, &k))
        error = NGTCP2_ERR_NOMEM;
    else if (is_handshake && is_ours)
        error = ngtcp2_conn_install_tx_handshake_key(q->conn, &k.packet, k.iv, sizeof k.iv, &k.header);
    else if (is_handshake)
        error = ngtcp2_conn_install_rx_handshake_key(q->conn, &k.packet, k.iv, sizeof k.iv, &k.header);
    else if (is_ours)
        error =
            ngtcp2_conn_install_tx_key(q->conn, from->secret, secret_bytes, &k.packet, k.iv, sizeof k.iv, &k.header);
    else
        error =
            ngtcp2_conn_install_rx_key(q->conn, from->secret, secret_bytes, &k.packet, k.iv, sizeof k.iv, &k.header);
    if (error != 0)
        zl_quic_keys_free(&k);
    return error;
}

static void on_secret(struct zl_tls *tls, bool is_handshake, bool is_ours, const struct zl_tls_keys *keys) {
    struct zl_quic *q = connection_of(tls);
    if (!q->has_parameters)
        fail_with_alert(q, SSL_AD_MISSING_EXTENSION); /* §8.2 */
    if (tls->protocol != ZL_TLS_PROTOCOL_H3)
        fail_with_alert(q, SSL_AD_NO_APPLICATION_PROTOCOL); /* §8.1 */
    if (q->error != 0)
        return;
    q->suite = keys->suite;
    ngtcp2_crypto_ctx suite = zl_quic_suite(keys->suite);
    ngtcp2_conn_set_crypto_ctx(q->conn, &suite);
    zl_quic_check(q, install_keys(q, is_handshake, is_ours, keys));
    if (is_handshake && !is_ours) {
        q->flight_keys = *keys;
        if (zl_tls_keys_derive(&tls->thread->crypto, &q->flight_keys) != ZL_OK)
            zl_quic_check(q, NGTCP2_ERR_NOMEM);
    }
}

static ngtcp2_encryption_level level_of_message(uint8_t type) {
    switch (type) {
    case SSL3_MT_SERVER_HELLO:      return NGTCP2_ENCRYPTION_LEVEL_INITIAL;
    case SSL3_MT_NEWSESSION_TICKET: return NGTCP2_ENCRYPTION_LEVEL_1RTT;
    default:                        return NGTCP2_ENCRYPTION_LEVEL_HANDSHAKE;
    }
}

static void on_written(struct zl_tls *tls, enum zl_tls_type type, struct zl_str bytes) {
    struct zl_quic *q = connection_of(tls);
    if (type == ZL_TLS_ALERT && bytes.len == 2)
        fail_with_alert(q, bytes.ptr[1]);
    else if (type == ZL_TLS_HANDSHAKE && bytes.len > 0 && q->error == 0)
        zl_quic_check(q, ngtcp2_conn_submit_crypto_data(q->conn, level_of_message(bytes.ptr[0]), bytes.ptr, bytes.len));
}

static bool read_parameters(struct zl_tls *tls, struct zl_str bytes) {
    struct zl_quic *q = connection_of(tls);
    zl_quic_check(q, ngtcp2_conn_decode_and_set_remote_transport_params(q->conn, bytes.ptr, bytes.len));
    q->has_parameters = q->error == 0;
    return q->has_parameters;
}

static struct zl_str write_parameters(struct zl_tls *tls) {
    struct zl_quic *q = connection_of(tls);
    ngtcp2_ssize bytes =
        q->error != 0 ? 0 : ngtcp2_conn_encode_local_transport_params(q->conn, q->thread->scratch, PARAMETERS_BYTES);
    return zl_str_of(q->thread->scratch, bytes > 0 ? (size_t)bytes : 0);
}

const struct zl_tls_quic zl_quic_tls = {on_secret, on_written, read_parameters, write_parameters};

/* --- callbacks of ngtcp2 --- */

/* Write at most ZL_TLS_PLAIN_MAX bytes of a CRYPTO frame as a record. Returns its length, or a zl_err. */
static int write_record(struct zl_quic *q, ngtcp2_encryption_level level, struct zl_str bytes, uint8_t *out) {
    if (level == NGTCP2_ENCRYPTION_LEVEL_HANDSHAKE)
        return zl_tls_seal(&q->thread->tls.crypto, &q->flight_keys, ZL_TLS_HANDSHAKE, bytes.ptr, bytes.len, out);
    const uint8_t head[] = {ZL_TLS_HANDSHAKE, 3, 3, (uint8_t)(bytes.len >> 8), (uint8_t)bytes.len};
    memcpy(out, head, sizeof head);
    memcpy(out + sizeof head, bytes.ptr, bytes.len);
    return (int)(sizeof head + bytes.len);
}

/* The handshake proves the client's address, so only now may it count as a trusted proxy or as a former flooder. */
static void complete_handshake(struct zl_quic *q) {
    struct zl_thread *t = q->thread;
    struct zl_client *c = &q->client;
    zl_tls_free_ssl(c->conn.tls);
    zl_quic_end_handshake(q);
    zl_handshake_count(t, c->conn.tls);
    zl_count(&t->counters->h3_connections, 1);
    c->is_trusted = zl_trusted_proxy_matches(&t->routing->snapshot, c->listener->index, &c->address);
    zl_h2_budget_init(&q->budget, zl_client_has_flooded(t, c), t->loop.now_ns);
    ngtcp2_conn_tls_handshake_completed(q->conn);
}

static int on_crypto_data(ngtcp2_conn *conn, ngtcp2_encryption_level level, uint64_t offset, const uint8_t *bytes,
                          size_t count, void *user) {
    (void)conn, (void)offset;
    struct zl_quic *q = user;
    struct zl_tls *tls = q->client.conn.tls;
    for (size_t at = 0, part, used; at < count; at += part) {
        /* Each level ends with one flight, and a client sends no TLS message after the handshake (§4.1.3, §4.4, §6). */
        bool is_level_over =
            level == NGTCP2_ENCRYPTION_LEVEL_INITIAL ? q->h3 != NULL : level != NGTCP2_ENCRYPTION_LEVEL_HANDSHAKE;
        if (tls->is_open || is_level_over)
            return fail_with_alert(q, ZL_TLS_UNEXPECTED_MESSAGE);
        part = count - at < ZL_TLS_PLAIN_MAX ? count - at : ZL_TLS_PLAIN_MAX;
        int record = write_record(q, level, zl_str_of(bytes + at, part), tls->thread->in);
        int result = record < 0 ? record : zl_tls_handshake(tls, tls->thread->in, (size_t)record, &used);
        tls->thread->out_bytes = 0;
        if (q->error != 0 || (result != ZL_OK && result != ZL_EAGAIN) || (result == ZL_OK && q->h3 == NULL))
            return fail_with_alert(q, ZL_TLS_INTERNAL_ERROR);
        if (result == ZL_OK)
            complete_handshake(q);
    }
    return 0;
}

static int on_initial(ngtcp2_conn *conn, const ngtcp2_cid *id, void *user) {
    struct zl_quic *q = user;
    struct zl_quic_keys open = {0}, seal = {0};
    ngtcp2_crypto_ctx suite = zl_quic_suite(ZL_TLS_AES_128_GCM_SHA256);
    ngtcp2_conn_set_initial_crypto_ctx(conn, &suite);
    if (zl_quic_keys_derive_initial(&q->thread->quic->crypto, id, &open, &seal) &&
        ngtcp2_conn_install_initial_key(conn, &open.packet, open.iv, &open.header, &seal.packet, seal.iv, &seal.header,
                                        ZL_QUIC_IV_BYTES) == 0)
        return 0;
    zl_quic_keys_free(&open);
    zl_quic_keys_free(&seal);
    return NGTCP2_ERR_CALLBACK_FAILURE;
}

static int on_key_update(ngtcp2_conn *conn, uint8_t *open_secret, uint8_t *seal_secret, ngtcp2_crypto_aead_ctx *open,
                         uint8_t *open_iv, ngtcp2_crypto_aead_ctx *seal, uint8_t *seal_iv, const uint8_t *former_open,
                         const uint8_t *former_seal, size_t secret_bytes, void *user) {
    (void)conn, (void)secret_bytes;
    struct zl_quic *q = user;
    struct zl_quic_crypto *crypto = &q->thread->quic->crypto;
    if (!zl_quic_keys_update(crypto, q->suite, former_open, false, open_secret, open, open_iv))
        return NGTCP2_ERR_CALLBACK_FAILURE;
    if (zl_quic_keys_update(crypto, q->suite, former_seal, true, seal_secret, seal, seal_iv))
        return 0;
    zl_quic_key_free(open->native_handle);
    open->native_handle = NULL;
    return NGTCP2_ERR_CALLBACK_FAILURE;
}

static void free_packet_key(ngtcp2_conn *conn, ngtcp2_crypto_aead_ctx *key, void *user) {
    (void)conn, (void)user;
    zl_quic_key_free(key->native_handle);
}

static void free_header_key(ngtcp2_conn *conn, ngtcp2_crypto_cipher_ctx *key, void *user) {
    (void)conn, (void)user;
    zl_quic_key_free(key->native_handle);
}

void zl_quic_set_handshake_callbacks(ngtcp2_callbacks *callbacks) {
    callbacks->recv_client_initial = on_initial;
    callbacks->recv_crypto_data = on_crypto_data;
    callbacks->encrypt = zl_quic_seal;
    callbacks->decrypt = zl_quic_open;
    callbacks->hp_mask = zl_quic_mask;
    callbacks->update_key = on_key_update;
    callbacks->delete_crypto_aead_ctx = free_packet_key;
    callbacks->delete_crypto_cipher_ctx = free_header_key;
}
