/* SPDX-License-Identifier: Apache-2.0 */
/* Compares the protection of packets with RFC 9001, appendix A, with the libcrypto of this machine. keys_test.c has
 * further vectors. */
#include <openssl/crypto.h>
#include <openssl/err.h>
#include <string.h>

#include "proxy/quic/keys.h"
#include "proxy/quic/quic.h"
#include "zl/err.h"

#define VECTOR_BYTES 48

static size_t from_hex(uint8_t out[VECTOR_BYTES], const char *hex) {
    size_t bytes = 0;
    OPENSSL_hexstr2buf_ex(out, VECTOR_BYTES, &bytes, hex, 0);
    return bytes;
}

static bool matches_hex(const uint8_t *bytes, const char *hex) {
    uint8_t expected[VECTOR_BYTES];
    size_t count = from_hex(expected, hex);
    return count > 0 && memcmp(bytes, expected, count) == 0;
}

static bool matches_mask(const struct zl_quic_keys *keys, const char *sample_hex, const char *mask_hex) {
    uint8_t sample[VECTOR_BYTES], mask[NGTCP2_HP_SAMPLELEN];
    from_hex(sample, sample_hex);
    return zl_quic_mask(mask, NULL, &keys->header, sample) == 0 && matches_hex(mask, mask_hex);
}

/* A.1 to A.3 */
static bool are_initial_keys_right(struct zl_quic_crypto *crypto) {
    static const ngtcp2_cid ID = {8, {0x83, 0x94, 0xc8, 0xf0, 0x3e, 0x51, 0x57, 0x08}};
    struct zl_quic_keys open = {0}, seal = {0};
    bool is_right = zl_quic_keys_derive_initial(crypto, &ID, &open, &seal) &&
                    matches_hex(open.iv, "fa044b2f42a3fd3b46fb255c") &&
                    matches_hex(seal.iv, "0ac1493ca1905853b0bba03e") &&
                    matches_mask(&open, "d1b1c98dd7689fb8ec11d242b123dc9b", "437b9aec36") &&
                    matches_mask(&seal, "2cd0991cd25b0aac406a5816b6394100", "2ec0d8356a");
    zl_quic_keys_free(&open);
    zl_quic_keys_free(&seal);
    return is_right;
}

/* A.4 */
static bool is_retry_tag_right(struct zl_quic_crypto *crypto) {
    uint8_t packet[VECTOR_BYTES], nonce[VECTOR_BYTES], tag[ZL_QUIC_TAG_BYTES];
    size_t bytes = from_hex(packet, "088394c8f03e515708ff000000010008f067a5502a4262b5746f6b656e");
    from_hex(nonce, "461599d35d632bf2239825bb");
    ngtcp2_crypto_aead_ctx key = {zl_quic_retry_key(crypto)};
    bool is_right = key.native_handle != NULL &&
                    zl_quic_seal(tag, NULL, &key, NULL, 0, nonce, ZL_QUIC_IV_BYTES, packet, bytes) == 0 &&
                    matches_hex(tag, "04a265ba2eff4d829058fb3f0f2496ba");
    zl_quic_key_free(key.native_handle);
    return is_right;
}

/* A.5 */
static bool is_chacha_right(struct zl_quic_crypto *crypto) {
    static const uint8_t HEAD[] = {0x42, 0x00, 0xbf, 0xf4}, PING[] = {0x01};
    uint8_t secret[VECTOR_BYTES], nonce[VECTOR_BYTES], sealed[sizeof PING + ZL_QUIC_TAG_BYTES];
    struct zl_quic_keys keys = {0};
    from_hex(secret, "9ac312a7f877468ebe69422748ad00a15443f18203a07d6060f688f30f21632b");
    from_hex(nonce, "e0459b3474bdd0e46d417eb0");
    bool is_right =
        zl_quic_keys_derive(crypto, ZL_TLS_CHACHA20_POLY1305_SHA256, secret, true, &keys) &&
        zl_quic_seal(sealed, NULL, &keys.packet, PING, sizeof PING, nonce, ZL_QUIC_IV_BYTES, HEAD, sizeof HEAD) == 0 &&
        matches_hex(sealed, "655e5cd55c41f69080575d7999c25a5bfb") &&
        matches_mask(&keys, "5e5cd55c41f69080575d7999c25a5bfb", "aefefe7d03");
    zl_quic_keys_free(&keys);
    return is_right;
}

bool zl_quic_selftest(void) {
    struct zl_tls_crypto tls;
    struct zl_quic_crypto crypto = {0};
    bool is_right = zl_tls_crypto_init(&tls) == ZL_OK && tls.ciphers[ZL_TLS_AES_128_GCM_SHA256] != NULL &&
                    zl_quic_crypto_init(&crypto, &tls) && are_initial_keys_right(&crypto) &&
                    is_retry_tag_right(&crypto) &&
                    (tls.ciphers[ZL_TLS_CHACHA20_POLY1305_SHA256] == NULL || is_chacha_right(&crypto));
    zl_quic_crypto_fini(&crypto);
    zl_tls_crypto_fini(&tls);
    ERR_clear_error();
    return is_right;
}
