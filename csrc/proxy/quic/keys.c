/* SPDX-License-Identifier: Apache-2.0 */
/* A context changes its key only when the thread turns to another connection. The initial keys and the key of Retry are
 * public: they protect against corruption, not against an attacker. */
#include "proxy/quic/keys.h"

#include <openssl/core_names.h>
#include <openssl/err.h>
#include <stdlib.h>
#include <string.h>

struct zl_quic_key {
    struct zl_quic_cipher *cipher;
    uint8_t suite;
    bool is_public;
    uint8_t bytes[32];
};

static const struct {
    const char *mask;
    size_t key_bytes;
    int seal_bits, failure_bits; /* a key seals so many packets, and survives so many forged ones: powers of 2 */
} SUITES[ZL_TLS_SUITES] = {
    [ZL_TLS_AES_128_GCM_SHA256] = {"AES-128-ECB", 16, 23, 52},
    [ZL_TLS_AES_256_GCM_SHA384] = {"AES-256-ECB", 32, 23, 52},
    [ZL_TLS_CHACHA20_POLY1305_SHA256] = {"ChaCha20", 32, 62, 36},
};

static bool init_cipher(struct zl_quic_cipher *cipher, const EVP_CIPHER *type, int is_sealing) {
    *cipher = (struct zl_quic_cipher){.context = EVP_CIPHER_CTX_new()};
    return cipher->context != NULL && EVP_CipherInit_ex2(cipher->context, type, NULL, NULL, is_sealing, NULL) == 1;
}

/* A suite that libcrypto lacks, as ChaCha20 under FIPS, is never negotiated. */
bool zl_quic_crypto_init(struct zl_quic_crypto *crypto, struct zl_tls_crypto *tls) {
    bool is_ready = true;
    *crypto = (struct zl_quic_crypto){.tls = tls};
    for (int suite = 0; suite < ZL_TLS_SUITES; suite++) {
        if (tls->ciphers[suite] == NULL)
            continue;
        EVP_CIPHER *mask = EVP_CIPHER_fetch(NULL, SUITES[suite].mask, NULL);
        for (int is_sealing = 0; is_sealing < 2; is_sealing++)
            is_ready = is_ready && init_cipher(&crypto->packet[is_sealing][suite], tls->ciphers[suite], is_sealing) &&
                       init_cipher(&crypto->header[is_sealing][suite], mask, 1);
        EVP_CIPHER_free(mask);
    }
    ERR_clear_error();
    return is_ready;
}

void zl_quic_crypto_fini(struct zl_quic_crypto *crypto) {
    for (int suite = 0; suite < ZL_TLS_SUITES; suite++)
        for (int is_sealing = 0; is_sealing < 2; is_sealing++) {
            EVP_CIPHER_CTX_free(crypto->packet[is_sealing][suite].context);
            EVP_CIPHER_CTX_free(crypto->header[is_sealing][suite].context);
        }
}

ngtcp2_crypto_ctx zl_quic_suite(uint8_t suite) {
    return (ngtcp2_crypto_ctx){.aead.max_overhead = ZL_QUIC_TAG_BYTES,
                               .max_encryption = UINT64_C(1) << SUITES[suite].seal_bits,
                               .max_decryption_failure = UINT64_C(1) << SUITES[suite].failure_bits};
}

/* --- derive --- */

static bool sign(struct zl_quic_crypto *crypto, uint8_t suite, struct zl_str key, struct zl_str text, uint8_t *out) {
    EVP_MAC_CTX *hmac = crypto->tls->hmac[suite];
    size_t bytes;
    return EVP_MAC_init(hmac, key.ptr, key.len, NULL) == 1 && EVP_MAC_update(hmac, text.ptr, text.len) == 1 &&
           EVP_MAC_final(hmac, out, &bytes, zl_quic_secret_bytes(suite)) == 1;
}

bool zl_quic_sign(struct zl_quic_crypto *crypto, struct zl_str key, struct zl_str text, uint8_t *out) {
    return sign(crypto, ZL_TLS_AES_128_GCM_SHA256, key, text, out);
}

/* HKDF-Expand-Label (RFC 8446 §7.1), for at most one block. */
static bool expand(struct zl_quic_crypto *crypto, uint8_t suite, const uint8_t *secret, const char *label, uint8_t *out,
                   size_t out_bytes) {
    size_t label_bytes = strlen(label);
    uint8_t info[32] = {0, (uint8_t)out_bytes, (uint8_t)(6 + label_bytes), 't', 'l', 's', '1', '3', ' '};
    uint8_t block[ZL_TLS_SECRET_MAX];
    memcpy(info + 9, label, label_bytes);
    info[10 + label_bytes] = 1;
    bool is_done =
        sign(crypto, suite, zl_str_of(secret, zl_quic_secret_bytes(suite)), zl_str_of(info, 11 + label_bytes), block);
    memcpy(out, block, is_done ? out_bytes : 0);
    explicit_bzero(block, sizeof block);
    return is_done;
}

static struct zl_quic_key *derive_key(struct zl_quic_crypto *crypto, uint8_t suite, const uint8_t *secret,
                                      const char *label, struct zl_quic_cipher *cipher) {
    struct zl_quic_key *key = malloc(sizeof *key);
    if (key == NULL)
        return NULL;
    *key = (struct zl_quic_key){.cipher = cipher, .suite = suite};
    if (expand(crypto, suite, secret, label, key->bytes, SUITES[suite].key_bytes))
        return key;
    free(key);
    return NULL;
}

/* The context has a copy of the key, which another key must overwrite. */
void zl_quic_key_free(struct zl_quic_key *key) {
    static const uint8_t NONE[sizeof key->bytes];
    if (key == NULL)
        return;
    if (key->cipher->loaded == key) {
        key->cipher->loaded = NULL;
        if (!key->is_public)
            EVP_CipherInit_ex2(key->cipher->context, NULL, NONE, NULL, -1, NULL);
    }
    explicit_bzero(key, sizeof *key);
    free(key);
}

void zl_quic_keys_free(struct zl_quic_keys *keys) {
    zl_quic_key_free(keys->packet.native_handle);
    zl_quic_key_free(keys->header.native_handle);
    *keys = (struct zl_quic_keys){0};
}

bool zl_quic_keys_derive(struct zl_quic_crypto *crypto, uint8_t suite, const uint8_t *secret, bool is_sealing,
                         struct zl_quic_keys *keys) {
    keys->packet.native_handle = derive_key(crypto, suite, secret, "quic key", &crypto->packet[is_sealing][suite]);
    keys->header.native_handle = derive_key(crypto, suite, secret, "quic hp", &crypto->header[is_sealing][suite]);
    return keys->packet.native_handle != NULL && keys->header.native_handle != NULL &&
           expand(crypto, suite, secret, "quic iv", keys->iv, ZL_QUIC_IV_BYTES);
}

bool zl_quic_keys_derive_initial(struct zl_quic_crypto *crypto, const ngtcp2_cid *id, struct zl_quic_keys *open,
                                 struct zl_quic_keys *seal) {
    static const uint8_t SALT[] = {0x38, 0x76, 0x2c, 0xf7, 0xf5, 0x59, 0x34, 0xb3, 0x4d, 0x17,
                                   0x9a, 0xe6, 0xa4, 0xc8, 0x0c, 0xad, 0xcc, 0xbb, 0x7f, 0x0a}; /* §5.2 */
    const uint8_t suite = ZL_TLS_AES_128_GCM_SHA256;
    uint8_t both[32], client[32], server[32];
    bool is_derived = sign(crypto, suite, zl_str_of(SALT, sizeof SALT), zl_str_of(id->data, id->datalen), both) &&
                      expand(crypto, suite, both, "client in", client, sizeof client) &&
                      expand(crypto, suite, both, "server in", server, sizeof server) &&
                      zl_quic_keys_derive(crypto, suite, client, false, open) &&
                      zl_quic_keys_derive(crypto, suite, server, true, seal);
    struct zl_quic_key *all[] = {open->packet.native_handle, open->header.native_handle, seal->packet.native_handle,
                                 seal->header.native_handle};
    for (size_t i = 0; is_derived && i < sizeof all / sizeof *all; i++)
        all[i]->is_public = true;
    return is_derived;
}

bool zl_quic_keys_update(struct zl_quic_crypto *crypto, uint8_t suite, const uint8_t *secret, bool is_sealing,
                         uint8_t *next_secret, ngtcp2_crypto_aead_ctx *packet, uint8_t *iv) {
    return expand(crypto, suite, secret, "quic ku", next_secret, zl_quic_secret_bytes(suite)) &&
           expand(crypto, suite, next_secret, "quic iv", iv, ZL_QUIC_IV_BYTES) &&
           (packet->native_handle =
                derive_key(crypto, suite, next_secret, "quic key", &crypto->packet[is_sealing][suite])) != NULL;
}

struct zl_quic_key *zl_quic_retry_key(struct zl_quic_crypto *crypto) {
    struct zl_quic_key *key = malloc(sizeof *key);
    if (key != NULL)
        *key = (struct zl_quic_key){
            .cipher = &crypto->packet[true][ZL_TLS_AES_128_GCM_SHA256],
            .is_public = true,
            .bytes = {0xbe, 0x0c, 0x69, 0x0b, 0x9f, 0x66, 0x57, 0x5a, 0x1d, 0x76, 0x6b, 0x54, 0xe3, 0x68, 0xc8, 0x4e}};
    return key;
}

/* --- protect --- */

/* Return the context with this key and IV, or NULL. */
static EVP_CIPHER_CTX *load_key(const struct zl_quic_key *key, const uint8_t *iv) {
    struct zl_quic_cipher *cipher = key->cipher;
    bool is_loaded = cipher->loaded == key;
    if (is_loaded && iv == NULL)
        return cipher->context;
    bool is_set = EVP_CipherInit_ex2(cipher->context, NULL, is_loaded ? NULL : key->bytes, iv, -1, NULL) == 1;
    cipher->loaded = is_set ? key : NULL;
    return is_set ? cipher->context : NULL;
}

int zl_quic_seal(uint8_t *out, const ngtcp2_crypto_aead *aead, const ngtcp2_crypto_aead_ctx *key, const uint8_t *in,
                 size_t in_bytes, const uint8_t *nonce, size_t nonce_bytes, const uint8_t *head, size_t head_bytes) {
    (void)aead, (void)nonce_bytes;
    EVP_CIPHER_CTX *context = load_key(key->native_handle, nonce);
    OSSL_PARAM tag[] = {OSSL_PARAM_octet_string(OSSL_CIPHER_PARAM_AEAD_TAG, out + in_bytes, ZL_QUIC_TAG_BYTES),
                        OSSL_PARAM_END};
    int written;
    return context != NULL && EVP_EncryptUpdate(context, NULL, &written, head, (int)head_bytes) == 1 &&
                   (in_bytes == 0 || EVP_EncryptUpdate(context, out, &written, in, (int)in_bytes) == 1) &&
                   EVP_EncryptFinal_ex(context, out + in_bytes, &written) == 1 &&
                   EVP_CIPHER_CTX_get_params(context, tag) == 1
               ? 0
               : NGTCP2_ERR_CALLBACK_FAILURE;
}

int zl_quic_open(uint8_t *out, const ngtcp2_crypto_aead *aead, const ngtcp2_crypto_aead_ctx *key, const uint8_t *in,
                 size_t in_bytes, const uint8_t *nonce, size_t nonce_bytes, const uint8_t *head, size_t head_bytes) {
    (void)aead, (void)nonce_bytes;
    if (in_bytes < ZL_QUIC_TAG_BYTES)
        return NGTCP2_ERR_DECRYPT;
    size_t bytes = in_bytes - ZL_QUIC_TAG_BYTES;
    EVP_CIPHER_CTX *context = load_key(key->native_handle, nonce);
    OSSL_PARAM tag[] = {
        OSSL_PARAM_octet_string(OSSL_CIPHER_PARAM_AEAD_TAG, (void *)(uintptr_t)(in + bytes), ZL_QUIC_TAG_BYTES),
        OSSL_PARAM_END};
    int written;
    return context != NULL && EVP_CIPHER_CTX_set_params(context, tag) == 1 &&
                   EVP_DecryptUpdate(context, NULL, &written, head, (int)head_bytes) == 1 &&
                   EVP_DecryptUpdate(context, out, &written, in, (int)bytes) == 1 &&
                   EVP_DecryptFinal_ex(context, out + bytes, &written) == 1
               ? 0
               : NGTCP2_ERR_DECRYPT;
}

/* AES encrypts the sample (§5.4.3); ChaCha20 takes it as counter and nonce, and encrypts zeros (§5.4.4). */
int zl_quic_mask(uint8_t *out, const ngtcp2_crypto_cipher *cipher, const ngtcp2_crypto_cipher_ctx *key,
                 const uint8_t *sample) {
    static const uint8_t ZEROS[NGTCP2_HP_SAMPLELEN];
    (void)cipher;
    const struct zl_quic_key *own = key->native_handle;
    bool is_chacha = own->suite == ZL_TLS_CHACHA20_POLY1305_SHA256;
    EVP_CIPHER_CTX *context = load_key(own, is_chacha ? sample : NULL);
    int written;
    return context != NULL &&
                   EVP_EncryptUpdate(context, out, &written, is_chacha ? ZEROS : sample, NGTCP2_HP_SAMPLELEN) == 1
               ? 0
               : NGTCP2_ERR_CALLBACK_FAILURE;
}
