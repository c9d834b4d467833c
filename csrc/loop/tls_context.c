/* SPDX-License-Identifier: Apache-2.0 */
/* TLS settings: only versions 1.2 and 1.3, forward secrecy and authenticated encryption; no renegotiation, compression,
 * early data or session cache (tickets hold the state). The suites are Mozilla's "intermediate" list without those that
 * need DH parameters. */
#include "loop/tls_context.h"

#include <openssl/err.h>
#include <openssl/pem.h>
#include <openssl/x509v3.h>
#include <stdlib.h>

#include "base/assert.h"
#include "loop/tls_handshake_selftest.h"
#include "loop/tls_internal.h"
#include "loop/tls_memory.h"
#include "loop/tls_selftest.h"
#include "loop/tls_ticket.h"
#include "zl/err.h"

/* AES-128 first: it is secure enough, and a fifth cheaper than AES-256. A client that prefers ChaCha20 has no AES
 * instructions, and gets ChaCha20 (SSL_OP_PRIORITIZE_CHACHA). */
#define SUITES_13 "TLS_AES_128_GCM_SHA256:TLS_AES_256_GCM_SHA384:TLS_CHACHA20_POLY1305_SHA256"
#define SUITES_12                                                                                                      \
    "ECDHE-ECDSA-AES128-GCM-SHA256:ECDHE-RSA-AES128-GCM-SHA256:ECDHE-ECDSA-AES256-GCM-SHA384:"                         \
    "ECDHE-RSA-AES256-GCM-SHA384:ECDHE-ECDSA-CHACHA20-POLY1305:ECDHE-RSA-CHACHA20-POLY1305"
/* Groups for the key exchange. The first entry is libssl's own list, which later versions extend: OpenSSL 3.5 added the
 * keyword, and key exchange that resists quantum computers. The second entry is for older versions. Their own list
 * includes finite fields of up to 8192 bits, and answering a client that requests one takes 35 ms. The third entry
 * omits groups that a FIPS provider may lack. */
static const char *const GROUPS[] = {"DEFAULT", "X25519:P-256:X448:P-521:P-384", "P-256:P-521:P-384"};

static const uint8_t PROTOCOL_H1[] = "\x08http/1.1"; /* offered to backends */

/* Free the OCSP response together with its context. */
static void free_staple(void *parent, void *ptr, CRYPTO_EX_DATA *data, int index, long arg, void *arg2) {
    (void)parent, (void)data, (void)index, (void)arg, (void)arg2;
    free(ptr);
}

static bool set_groups(SSL_CTX *context) {
    for (size_t i = 0; i < sizeof GROUPS / sizeof *GROUPS; i++)
        if (SSL_CTX_set1_groups_list(context, GROUPS[i]) == 1)
            return true;
    return false;
}

static SSL_CTX *context_new(const SSL_METHOD *method) {
    SSL_CTX *context = SSL_CTX_new(method);
    if (context == NULL)
        return NULL;
    SSL_CTX_set_options(context, SSL_OP_NO_COMPRESSION | SSL_OP_NO_RENEGOTIATION | SSL_OP_CIPHER_SERVER_PREFERENCE |
                                     SSL_OP_PRIORITIZE_CHACHA);
    SSL_CTX_set_mode(context,
                     SSL_MODE_RELEASE_BUFFERS | SSL_MODE_ENABLE_PARTIAL_WRITE | SSL_MODE_ACCEPT_MOVING_WRITE_BUFFER);
    SSL_CTX_set_session_cache_mode(context, SSL_SESS_CACHE_OFF);
    SSL_CTX_set_timeout(context, ZL_TLS_TICKET_LIFE_S);
    if (SSL_CTX_set_min_proto_version(context, TLS1_2_VERSION) != 1 ||
        SSL_CTX_set_ciphersuites(context, SUITES_13) != 1 || SSL_CTX_set_cipher_list(context, SUITES_12) != 1 ||
        !set_groups(context)) {
        SSL_CTX_free(context);
        return NULL;
    }
    SSL_CTX_set_keylog_callback(context, zl_tls_on_secret);
    SSL_CTX_set_msg_callback(context, zl_tls_on_message);
    return context;
}

SSL_CTX *zl_tls_server_context(void) {
    SSL_CTX *context = context_new(TLS_server_method());
    if (context == NULL || !zl_tls_add_quic_extension(context)) {
        SSL_CTX_free(context);
        return NULL;
    }
    SSL_CTX_set_num_tickets(
        context, 1); /* a client that opens a second connection at the same time does a full handshake for it */
    SSL_CTX_set_client_hello_cb(context, zl_tls_on_hello, NULL);
    SSL_CTX_set_tlsext_servername_callback(context, zl_tls_on_name);
    SSL_CTX_set_alpn_select_cb(context, zl_tls_on_alpn, NULL);
    SSL_CTX_set_tlsext_ticket_key_evp_cb(context, zl_tls_on_ticket);
    SSL_CTX_set_session_ticket_cb(context, NULL, zl_tls_on_session, NULL);
    return context;
}

int zl_tls_library_init(struct zl_tls_library *library) {
    *library = (struct zl_tls_library){0};
    zl_tls_memory_init();
    if (OPENSSL_init_ssl(OPENSSL_INIT_NO_LOAD_CONFIG | OPENSSL_INIT_NO_ATEXIT, NULL) != 1)
        return ZL_ENOMEM;
    library->bio = zl_tls_bio_method();
    library->server = zl_tls_server_context();
    library->client = context_new(TLS_client_method());
    library->ticket_cipher = EVP_CIPHER_fetch(NULL, "AES-256-CBC", NULL);
    library->staple_index = SSL_CTX_get_ex_new_index(0, NULL, NULL, NULL, free_staple);
    if (library->bio == NULL || library->server == NULL || library->client == NULL || library->ticket_cipher == NULL ||
        library->staple_index == -1)
        return ZL_ENOMEM;
    SSL_CTX_set_options(library->client, SSL_OP_NO_TICKET); /* connections to backends are pooled, not resumed */
    if (SSL_CTX_set_alpn_protos(library->client, PROTOCOL_H1, sizeof PROTOCOL_H1 - 1) != 0)
        return ZL_ENOMEM;
    library->has_own_records = zl_tls_selftest() && zl_tls_handshake_selftest(library);
    return ZL_OK;
}

void zl_tls_library_fini(struct zl_tls_library *library) {
    SSL_CTX_free(library->server);
    SSL_CTX_free(library->client);
    EVP_CIPHER_free(library->ticket_cipher);
    BIO_meth_free(library->bio);
    *library = (struct zl_tls_library){0};
}

/* -- certificates -- */

static int no_password(char *buffer, int size, int is_writing, void *arg) {
    (void)buffer, (void)size, (void)is_writing, (void)arg;
    return -1; /* never ask for a password at a terminal */
}

static BIO *open_bytes(struct zl_str bytes) {
    return bytes.len > INT32_MAX ? NULL : BIO_new_mem_buf(bytes.ptr, (int)bytes.len);
}

/* Return all certificates of a PEM text, in order; NULL when there is none, or one is invalid. */
static STACK_OF(X509) * parse_certificates(struct zl_str pem) {
    BIO *bio = open_bytes(pem);
    STACK_OF(X509) *found = sk_X509_new_null();
    X509 *one = NULL;
    while (bio != NULL && found != NULL && (one = PEM_read_bio_X509(bio, NULL, no_password, NULL)) != NULL)
        if (sk_X509_push(found, one) == 0) {
            X509_free(one);
            break;
        }
    unsigned long error = ERR_peek_last_error();
    bool is_end = one == NULL && ERR_GET_LIB(error) == ERR_LIB_PEM && ERR_GET_REASON(error) == PEM_R_NO_START_LINE;
    ERR_clear_error();
    BIO_free(bio);
    if (is_end && sk_X509_num(found) > 0)
        return found;
    sk_X509_pop_free(found, X509_free);
    return NULL;
}

static EVP_PKEY *parse_key(struct zl_str pem) {
    zl_tls_memory_wipe_on_free(ZL_TLS_WIPE_KEY);
    BIO *bio = open_bytes(pem);
    EVP_PKEY *key = bio == NULL ? NULL : PEM_read_bio_PrivateKey(bio, NULL, no_password, NULL);
    BIO_free(bio);
    zl_tls_memory_wipe_on_free(ZL_TLS_WIPE_NOTHING);
    return key;
}

struct staple {
    size_t bytes;
    uint8_t der[];
};

static int on_status(SSL *ssl, void *arg) {
    const struct staple *staple = arg;
    uint8_t *copy = OPENSSL_memdup(staple->der, staple->bytes); /* OpenSSL frees the copy with the connection */
    if (copy == NULL)
        return SSL_TLSEXT_ERR_NOACK;
    SSL_set_tlsext_status_ocsp_resp(ssl, copy, (long)staple->bytes);
    return SSL_TLSEXT_ERR_OK;
}

static int add_staple(const struct zl_tls_library *library, SSL_CTX *context, struct zl_str ocsp) {
    if (ocsp.len == 0)
        return ZL_OK;
    struct staple *staple = malloc(sizeof *staple + ocsp.len);
    if (staple == NULL)
        return ZL_ENOMEM;
    staple->bytes = ocsp.len;
    memcpy(staple->der, ocsp.ptr, ocsp.len);
    if (SSL_CTX_set_ex_data(context, library->staple_index, staple) != 1) {
        free(staple);
        return ZL_ENOMEM;
    }
    SSL_CTX_set_tlsext_status_cb(context, on_status);
    SSL_CTX_set_tlsext_status_arg(context, staple);
    return ZL_OK;
}

static int configure_context(const struct zl_tls_library *library, SSL_CTX *context, STACK_OF(X509) * chain,
                             EVP_PKEY *key, struct zl_str ocsp) {
    X509 *leaf = sk_X509_shift(chain);
    /* Also checks that key and certificate match, and takes its own references. */
    int error = SSL_CTX_use_cert_and_key(context, leaf, key, chain, 1) == 1 ? ZL_OK : ZL_EFORMAT;
    if (error == ZL_OK)
        error = add_staple(library, context, ocsp);
    X509_free(leaf);
    ERR_clear_error();
    return error;
}

SSL_CTX *zl_tls_context_new(const struct zl_tls_library *library, const struct zl_tls_credentials *material,
                            int *error) {
    STACK_OF(X509) *chain = parse_certificates(material->chain);
    EVP_PKEY *key = parse_key(material->key);
    SSL_CTX *context = chain == NULL || key == NULL ? NULL : zl_tls_server_context();
    *error = chain == NULL || key == NULL ? ZL_EFORMAT : context == NULL ? ZL_ENOMEM : ZL_OK;
    if (context != NULL && (*error = configure_context(library, context, chain, key, material->ocsp)) != ZL_OK) {
        SSL_CTX_free(context);
        context = NULL;
    }
    sk_X509_pop_free(chain, X509_free);
    EVP_PKEY_free(key); /* the last reference overwrites the secret part */
    ERR_clear_error();
    return context;
}

/* -- authorities -- */

static int add_certificates(struct zl_tls_authority *authority, STACK_OF(X509) * certificates) {
    for (int i = 0; i < sk_X509_num(certificates); i++) {
        X509 *one = sk_X509_value(certificates, i);
        X509_NAME *name = X509_NAME_dup(X509_get_subject_name(one));
        if (name == NULL || X509_STORE_add_cert(authority->store, one) != 1 ||
            sk_X509_NAME_push(authority->names, name) == 0) {
            X509_NAME_free(name);
            return ZL_ENOMEM;
        }
    }
    return ZL_OK;
}

struct zl_tls_authority *zl_tls_authority_new(struct zl_str pem, int *error) {
    STACK_OF(X509) *certificates = parse_certificates(pem);
    *error = certificates == NULL ? ZL_EFORMAT : ZL_OK;
    struct zl_tls_authority *authority = *error == ZL_OK ? calloc(1, sizeof *authority) : NULL;
    if (authority != NULL) {
        authority->refs = 1;
        authority->store = X509_STORE_new();
        authority->names = sk_X509_NAME_new_null();
        if (authority->store == NULL || authority->names == NULL)
            *error = ZL_ENOMEM;
        else
            *error = add_certificates(authority, certificates);
    } else if (*error == ZL_OK) {
        *error = ZL_ENOMEM;
    }
    sk_X509_pop_free(certificates, X509_free);
    ERR_clear_error();
    if (*error == ZL_OK)
        return authority;
    zl_tls_authority_unref(authority);
    return NULL;
}

struct zl_tls_authority *zl_tls_authority_ref(struct zl_tls_authority *authority) {
    authority->refs++;
    return authority;
}

void zl_tls_authority_unref(struct zl_tls_authority *authority) {
    if (authority == NULL || --authority->refs > 0)
        return;
    X509_STORE_free(authority->store); /* connections have their own references */
    sk_X509_NAME_pop_free(authority->names, X509_NAME_free);
    free(authority);
}
