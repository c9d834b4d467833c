/* SPDX-License-Identifier: Apache-2.0 */
/* OpenSSL callbacks, which tls_context.c registers. Each finds its struct zl_tls in the app data of the connection
 * object. */
#ifndef ZL_LOOP_TLS_INTERNAL_H
#define ZL_LOOP_TLS_INTERNAL_H

#include <openssl/ssl.h>

#include "loop/tls.h"

void zl_tls_on_secret(const SSL *ssl, const char *line);
void zl_tls_on_message(int is_write, int version, int type, const void *bytes, size_t count, SSL *ssl, void *arg);
int zl_tls_on_hello(SSL *ssl, int *alert, void *arg);
int zl_tls_on_name(SSL *ssl, int *alert, void *arg);
int zl_tls_on_alpn(SSL *ssl, const unsigned char **out, unsigned char *out_bytes, const unsigned char *in,
                   unsigned int in_bytes, void *arg);
int zl_tls_on_ticket(SSL *ssl, unsigned char name[16], unsigned char *iv, EVP_CIPHER_CTX *context, EVP_MAC_CTX *hmac,
                     int is_sealing);
SSL_TICKET_RETURN zl_tls_on_session(SSL *ssl, SSL_SESSION *session, const unsigned char *name, size_t name_bytes,
                                    SSL_TICKET_STATUS status, void *arg);
bool zl_tls_add_quic_extension(SSL_CTX *context); /* false: out of memory */
BIO_METHOD *zl_tls_bio_method(void);              /* the caller owns the result */

SSL_CTX *zl_tls_server_context(void); /* without a certificate; the caller owns it. NULL: out of memory */

/* Called where libssl processes the records after the handshake: it has read the header of a record, or a message that
 * starts with the byte `first`. */
void zl_tls_on_read(struct zl_tls *tls, int type, uint8_t first);
void zl_tls_free_ssl(struct zl_tls *tls); /* free tls->ssl, and leave none of its secrets in memory */

#endif
