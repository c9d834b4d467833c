/* SPDX-License-Identifier: Apache-2.0 */
/* Derives the keys of QUIC version 1, and protects packets with them (RFC 9001 §5, §6). As in loop/tls_record.h, a
 * thread has the cipher contexts, and a connection only the bytes of its keys. */
#ifndef ZL_PROXY_QUIC_KEYS_H
#define ZL_PROXY_QUIC_KEYS_H

#include <ngtcp2/ngtcp2.h>

#include "base/str.h"
#include "loop/tls_record.h"

#define ZL_QUIC_IV_BYTES  12
#define ZL_QUIC_TAG_BYTES 16

struct zl_quic_key;

struct zl_quic_crypto {
    struct zl_tls_crypto *tls; /* borrowed: its ciphers and HMAC contexts */
    struct zl_quic_cipher {
        EVP_CIPHER_CTX *context;
        const struct zl_quic_key *loaded;                 /* the key that is set in the context; NULL: none */
    } packet[2][ZL_TLS_SUITES], header[2][ZL_TLS_SUITES]; /* by whether they seal */
};

/* The keys of one direction at one level. ngtcp2 owns them once they are installed. */
struct zl_quic_keys {
    ngtcp2_crypto_aead_ctx packet;
    ngtcp2_crypto_cipher_ctx header;
    uint8_t iv[ZL_QUIC_IV_BYTES];
};

/* Returns false when out of memory. Call zl_quic_crypto_fini in both cases, after all keys were freed. */
bool zl_quic_crypto_init(struct zl_quic_crypto *crypto, struct zl_tls_crypto *tls);
void zl_quic_crypto_fini(struct zl_quic_crypto *crypto);

static inline size_t zl_quic_secret_bytes(uint8_t suite) { return suite == ZL_TLS_AES_256_GCM_SHA384 ? 48 : 32; }

/* Return the limits of a suite (§6.6). */
ngtcp2_crypto_ctx zl_quic_suite(uint8_t suite);

/* The following four functions return false when out of memory. */

/* Write HMAC-SHA-256, 32 bytes. */
bool zl_quic_sign(struct zl_quic_crypto *crypto, struct zl_str key, struct zl_str text, uint8_t *out);

/* Derive the keys of a traffic secret (§5.1). `keys` must be zero; the caller frees them, also after a failure. */
bool zl_quic_keys_derive(struct zl_quic_crypto *crypto, uint8_t suite, const uint8_t *secret, bool is_sealing,
                         struct zl_quic_keys *keys);

/* The same for a server's Initial packets, from the client's destination ID (§5.2). */
bool zl_quic_keys_derive_initial(struct zl_quic_crypto *crypto, const ngtcp2_cid *id, struct zl_quic_keys *open,
                                 struct zl_quic_keys *seal);

/* Derive the next secret with its packet key and IV; the key for headers does not change (§6.1). */
bool zl_quic_keys_update(struct zl_quic_crypto *crypto, uint8_t suite, const uint8_t *secret, bool is_sealing,
                         uint8_t *next_secret, ngtcp2_crypto_aead_ctx *packet, uint8_t *iv);

/* Return the constant key of Retry packets (§5.8); the caller frees it. */
struct zl_quic_key *zl_quic_retry_key(struct zl_quic_crypto *crypto);
void zl_quic_key_free(struct zl_quic_key *key);
void zl_quic_keys_free(struct zl_quic_keys *keys);

/* Callbacks of ngtcp2. */
int zl_quic_seal(uint8_t *out, const ngtcp2_crypto_aead *aead, const ngtcp2_crypto_aead_ctx *key, const uint8_t *in,
                 size_t in_bytes, const uint8_t *nonce, size_t nonce_bytes, const uint8_t *head, size_t head_bytes);
int zl_quic_open(uint8_t *out, const ngtcp2_crypto_aead *aead, const ngtcp2_crypto_aead_ctx *key, const uint8_t *in,
                 size_t in_bytes, const uint8_t *nonce, size_t nonce_bytes, const uint8_t *head, size_t head_bytes);
int zl_quic_mask(uint8_t *out, const ngtcp2_crypto_cipher *cipher, const ngtcp2_crypto_cipher_ctx *key,
                 const uint8_t *sample);

#endif
