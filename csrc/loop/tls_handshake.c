/* SPDX-License-Identifier: Apache-2.0 */
/* Performs the handshake with OpenSSL, which reads and writes the thread's buffers. A server's handshake starts only
 * when the first record is complete, so a silent client needs no memory. With TLS 1.3, both traffic secrets are stored
 * as soon as OpenSSL reports them (RFC 8446 §7.1). After the handshake, only they are kept, unless libssl continues to
 * process the records. */
#define OPENSSL_API_COMPAT 30000 /* allows SSL_SESSION_set_time, whose successor is only in 3.3 and later */
#include <limits.h>
#include <openssl/err.h>
#include <openssl/x509v3.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>

#include "base/assert.h"
#include "loop/tls.h"
#include "loop/tls_internal.h"
#include "loop/tls_memory.h"
#include "zl/err.h"

#define QUIC_EXTENSION 0x39 /* quic_transport_parameters (RFC 9001 §8.2) */

static const uint8_t PROTOCOL_ACME[] =
    "\x0a"
    "acme-tls/1"; /* separate literals: "a" would become a part of the escape sequence */

/* -- between OpenSSL and the thread's buffers -- */

static int bio_read(BIO *bio, char *into, int most) {
    struct zl_tls_thread *thread = BIO_get_data(bio);
    BIO_clear_retry_flags(bio);
    size_t count = most < 0 ? 0 : (size_t)most < thread->window_bytes ? (size_t)most : thread->window_bytes;
    if (count == 0) {
        BIO_set_retry_read(bio);
        return -1;
    }
    memcpy(into, thread->window, count);
    thread->window += count;
    thread->window_bytes -= count;
    return (int)count;
}

static int bio_write(BIO *bio, const char *bytes, int count) {
    struct zl_tls_thread *thread = BIO_get_data(bio);
    if (count < 0 || (size_t)count > ZL_TLS_BUFFER_BYTES - thread->out_bytes)
        return -1; /* the chain of certificates is longer than the buffer */
    memcpy(thread->out + thread->out_bytes, bytes, (size_t)count);
    thread->out_bytes += (size_t)count;
    return count;
}

static long bio_ctrl(BIO *bio, int command, long number, void *pointer) {
    (void)bio, (void)number, (void)pointer;
    return command == BIO_CTRL_FLUSH;
}

BIO_METHOD *zl_tls_bio_method(void) {
    BIO_METHOD *method = BIO_meth_new(BIO_get_new_index() | BIO_TYPE_SOURCE_SINK, "zlayer");
    if (method == NULL)
        return NULL;
    BIO_meth_set_read(method, bio_read);
    BIO_meth_set_write(method, bio_write);
    BIO_meth_set_ctrl(method, bio_ctrl);
    return method;
}

/* -- callbacks of OpenSSL -- */

static bool copy_secret(struct zl_tls_keys *keys, const char *hex) {
    size_t bytes = strlen(hex) / 2;
    if (bytes != 32 && bytes != ZL_TLS_SECRET_MAX)
        return false;
    for (size_t i = 0; i < bytes; i++) {
        int high = OPENSSL_hexchar2int((unsigned char)hex[2 * i]);
        int low = OPENSSL_hexchar2int((unsigned char)hex[2 * i + 1]);
        if (high < 0 || low < 0)
            return false;
        keys->secret[i] = (uint8_t)(high << 4 | low);
    }
    return true;
}

/* Return the negotiated TLS 1.3 suite, or -1 when tls_record.c does not support it. */
static int find_suite(const SSL *ssl) {
    switch (SSL_CIPHER_get_protocol_id(SSL_get_current_cipher(ssl))) {
    case 0x1301: return ZL_TLS_AES_128_GCM_SHA256;
    case 0x1302: return ZL_TLS_AES_256_GCM_SHA384;
    case 0x1303: return ZL_TLS_CHACHA20_POLY1305_SHA256;
    default:     return -1;
    }
}

/* Report the line's secret, unless it is one that QUIC does not use, such as the exporter's. */
static void report_quic_secret(const SSL *ssl, struct zl_tls *tls, const char *line) {
    const char *kind = line + sizeof "CLIENT" - 1; /* or "SERVER" */
    bool is_handshake = strncmp(kind, "_HANDSHAKE_TRAFFIC_SECRET ", 26) == 0;
    if (!is_handshake && strncmp(kind, "_TRAFFIC_SECRET_0 ", 18) != 0)
        return;
    int suite = find_suite(ssl);
    struct zl_tls_keys keys = {.suite = (uint8_t)suite};
    if (suite >= 0 && copy_secret(&keys, strrchr(line, ' ') + 1))
        tls->thread->quic->on_secret(tls, is_handshake, line[0] == 'S', &keys);
    OPENSSL_cleanse(&keys, sizeof keys);
}

/* Over TCP the extension is ignored, like any unknown one. */
static int read_quic_extension(SSL *ssl, unsigned type, unsigned context, const unsigned char *in, size_t bytes,
                               X509 *certificate, size_t index, int *alert, void *arg) {
    (void)type, (void)context, (void)certificate, (void)index, (void)arg;
    struct zl_tls *tls = SSL_get_app_data(ssl);
    *alert = SSL_AD_ILLEGAL_PARAMETER;
    return !tls->is_quic || tls->thread->quic->read_parameters(tls, zl_str_of(in, bytes));
}

static int write_quic_extension(SSL *ssl, unsigned type, unsigned context, const unsigned char **out, size_t *bytes,
                                X509 *certificate, size_t index, int *alert, void *arg) {
    (void)type, (void)context, (void)certificate, (void)index, (void)arg;
    struct zl_tls *tls = SSL_get_app_data(ssl);
    if (!tls->is_quic)
        return 0;
    struct zl_str parameters = tls->thread->quic->write_parameters(tls);
    *out = parameters.ptr;
    *bytes = parameters.len;
    *alert = SSL_AD_INTERNAL_ERROR;
    return parameters.len > 0 ? 1 : -1;
}

bool zl_tls_add_quic_extension(SSL_CTX *context) {
    return SSL_CTX_add_custom_ext(context, QUIC_EXTENSION, SSL_EXT_CLIENT_HELLO | SSL_EXT_TLS1_3_ENCRYPTED_EXTENSIONS,
                                  write_quic_extension, NULL, NULL, read_quic_extension, NULL) == 1;
}

/* Store a traffic secret. The line has the NSS key log format: "LABEL client_random secret". */
void zl_tls_on_secret(const SSL *ssl, const char *line) {
    struct zl_tls *tls = SSL_get_app_data(ssl);
    if (tls->is_quic) {
        report_quic_secret(ssl, tls, line);
        return;
    }
    bool is_clients = strncmp(line, "CLIENT_TRAFFIC_SECRET_0 ", 24) == 0;
    if (!is_clients && strncmp(line, "SERVER_TRAFFIC_SECRET_0 ", 24) != 0)
        return;
    const char *hex = strrchr(line, ' ') + 1;
    bool is_ours = is_clients != tls->is_server;
    if (is_ours) {
        tls->has_seal_secret = copy_secret(&tls->seal_keys, hex);
        tls->seal_keys.records = 0; /* zl_tls_on_message counts the records from here on */
    } else {
        tls->has_open_secret = copy_secret(&tls->open_keys, hex);
    }
}

/* Count the records that OpenSSL encrypts with our first traffic key, such as those with session tickets. tls.c counts
 * the records that are read after the handshake. */
void zl_tls_on_message(int is_write, int version, int type, const void *bytes, size_t count, SSL *ssl, void *arg) {
    (void)version, (void)arg;
    struct zl_tls *tls = SSL_get_app_data(ssl);
    if (is_write && tls->is_quic && (type == SSL3_RT_HANDSHAKE || type == SSL3_RT_ALERT))
        tls->thread->quic->on_written(tls, (enum zl_tls_type)type, zl_str_of(bytes, count));
    else if (is_write && type == SSL3_RT_HEADER)
        tls->seal_keys.records++;
    else if (!is_write && tls->is_open && count > 0)
        zl_tls_on_read(tls, type, *(const uint8_t *)bytes);
}

/* Return the name of a server_name extension (RFC 6066 §3) in lower case, without a trailing dot. Returns an empty
 * string when there is none, or it is too long. OpenSSL refuses malformed extensions later. */
static struct zl_str read_server_name(SSL *ssl, uint8_t into[ZL_TLS_NAME_MAX]) {
    const unsigned char *ext;
    size_t bytes;
    if (SSL_client_hello_get0_ext(ssl, TLSEXT_TYPE_server_name, &ext, &bytes) != 1 || bytes < 5 ||
        ext[2] != TLSEXT_NAMETYPE_host_name)
        return zl_str_of(into, 0);
    size_t len = (size_t)ext[3] << 8 | ext[4];
    if (len > bytes - 5 || len > ZL_TLS_NAME_MAX)
        return zl_str_of(into, 0);
    for (size_t i = 0; i < len; i++)
        into[i] = zl_ascii_lower(ext[5 + i]);
    if (len > 0 && into[len - 1] == '.')
        len--;
    return zl_str_of(into, len);
}

/* Return whether the client offers acme-tls/1 and nothing else. */
static bool is_challenge(SSL *ssl) {
    const unsigned char *ext;
    size_t bytes;
    return SSL_client_hello_get0_ext(ssl, TLSEXT_TYPE_application_layer_protocol_negotiation, &ext, &bytes) == 1 &&
           bytes > 2 && zl_str_eq(zl_str_of(ext + 2, bytes - 2), zl_str_of(PROTOCOL_ACME, sizeof PROTOCOL_ACME - 1));
}

/* Bind session tickets to the requested name and to the requirements for client certificates. So a client that has
 * shown no certificate cannot resume its session where one is required. */
static bool bind_session(SSL *ssl, struct zl_str name, const struct zl_tls_offer *offer) {
    uint64_t hash = UINT64_C(0xcbf29ce484222325); /* FNV-1a; the requirements are stored in full behind it */
    for (size_t i = 0; i < name.len; i++)
        hash = (hash ^ name.ptr[i]) * UINT64_C(0x100000001b3);
    uint64_t authority_key = offer->verify == ZL_TLS_VERIFY_NONE ? 0 : offer->authority_key;
    uint8_t id[17] = {offer->verify};
    memcpy(id + 1, &hash, 8);
    memcpy(id + 9, &authority_key, 8);
    return SSL_set_session_id_context(ssl, id, sizeof id) == 1;
}

static bool demand_certificate(SSL *ssl, const struct zl_tls_offer *offer) {
    STACK_OF(X509_NAME) *names = SSL_dup_CA_list(offer->authority->names);
    if (names == NULL)
        return false;
    SSL_set0_CA_list(ssl, names);
    SSL_set_verify(
        ssl, SSL_VERIFY_PEER | (offer->verify == ZL_TLS_VERIFY_REQUIRE ? SSL_VERIFY_FAIL_IF_NO_PEER_CERT : 0), NULL);
    return SSL_set1_verify_cert_store(ssl, offer->authority->store) == 1;
}

int zl_tls_on_hello(SSL *ssl, int *alert, void *arg) {
    (void)arg;
    struct zl_tls *tls = SSL_get_app_data(ssl);
    uint8_t name[ZL_TLS_NAME_MAX];
    struct zl_tls_hello hello = {.name = read_server_name(ssl, name), .is_challenge = is_challenge(ssl)};
    struct zl_tls_offer offer = {0};
    tls->thread->choose(tls->thread, tls->owner, &hello, &offer);
    if (offer.context == NULL) {
        *alert = SSL_AD_UNRECOGNIZED_NAME;
        return SSL_CLIENT_HELLO_ERROR;
    }
    tls->is_challenge = hello.is_challenge;
    tls->has_name = hello.name.len > 0;
    tls->has_h2 = offer.has_h2;
    tls->authority_key = offer.verify == ZL_TLS_VERIFY_NONE ? 0 : offer.authority_key;
    if (SSL_set_SSL_CTX(ssl, offer.context) != NULL && bind_session(ssl, hello.name, &offer) &&
        (offer.verify == ZL_TLS_VERIFY_NONE || demand_certificate(ssl, &offer)) &&
        (offer.min_version != 3 || SSL_set_min_proto_version(ssl, TLS1_3_VERSION) == 1))
        return SSL_CLIENT_HELLO_SUCCESS;
    *alert = SSL_AD_INTERNAL_ERROR;
    return SSL_CLIENT_HELLO_ERROR;
}

/* Confirm to the client that its server_name was used (RFC 6066 §3); zl_tls_on_hello has selected the context by it. */
int zl_tls_on_name(SSL *ssl, int *alert, void *arg) {
    (void)ssl, (void)alert, (void)arg;
    return SSL_TLSEXT_ERR_OK;
}

/* Return the protocol, starting at its length byte, or NULL when the client does not offer it. */
static const uint8_t *find_protocol(const uint8_t *list, size_t list_bytes, const char *protocol) {
    size_t wanted = strlen(protocol);
    for (size_t at = 0; at < list_bytes && at + 1 + list[at] <= list_bytes; at += 1 + (size_t)list[at])
        if (list[at] == wanted && memcmp(list + at + 1, protocol, wanted) == 0)
            return list + at;
    return NULL;
}

int zl_tls_on_alpn(SSL *ssl, const unsigned char **out, unsigned char *out_bytes, const unsigned char *in,
                   unsigned int in_bytes, void *arg) {
    (void)arg;
    struct zl_tls *tls = SSL_get_app_data(ssl);
    static const struct {
        const char *name;
        enum zl_tls_protocol protocol;
    } PREFERRED[] = {{"acme-tls/1", ZL_TLS_PROTOCOL_ACME},
                     {"h3", ZL_TLS_PROTOCOL_H3},
                     {"h2", ZL_TLS_PROTOCOL_H2},
                     {"http/1.1", ZL_TLS_PROTOCOL_H1},
                     {"http/1.0", ZL_TLS_PROTOCOL_H1}};
    for (size_t i = 0; i < sizeof PREFERRED / sizeof *PREFERRED; i++) {
        enum zl_tls_protocol protocol = PREFERRED[i].protocol;
        if ((protocol == ZL_TLS_PROTOCOL_ACME) != tls->is_challenge ||
            (protocol == ZL_TLS_PROTOCOL_H3) != tls->is_quic || (protocol == ZL_TLS_PROTOCOL_H2 && !tls->has_h2))
            continue;
        const uint8_t *found = find_protocol(in, in_bytes, PREFERRED[i].name);
        if (found == NULL)
            continue;
        tls->protocol = (uint8_t)protocol;
        *out = found + 1;
        *out_bytes = found[0];
        return SSL_TLSEXT_ERR_OK;
    }
    return SSL_TLSEXT_ERR_ALERT_FATAL; /* no_application_protocol (RFC 7301 §3.2) */
}

int zl_tls_on_ticket(SSL *ssl, unsigned char name[16], unsigned char *iv, EVP_CIPHER_CTX *context, EVP_MAC_CTX *hmac,
                     int is_sealing) {
    const struct zl_tls_thread *thread = ((struct zl_tls *)SSL_get_app_data(ssl))->thread;
    const EVP_CIPHER *cipher = thread->library->ticket_cipher;
    if (is_sealing)
        return zl_tls_ticket_seal(&thread->tickets, cipher, name, iv, context, hmac);
    int result = zl_tls_ticket_open(&thread->tickets, cipher, name, iv, context, hmac);
    return result == 1 && SSL_version(ssl) == TLS1_3_VERSION
               ? 2
               : result; /* 2: give the client a new ticket, since a ticket should be used only once (§C.4) */
}

/* Limit the lifetime of resumed sessions. With TLS 1.3, each resumption gives a new ticket with a new start time, so
 * the elapsed time is subtracted from the remaining one. A session ends when its first handshake is too long ago (RFC
 * 8446 §4.6.1), or when its client's certificate expires. */
SSL_TICKET_RETURN zl_tls_on_session(SSL *ssl, SSL_SESSION *session, const unsigned char *name, size_t name_bytes,
                                    SSL_TICKET_STATUS status, void *arg) {
    (void)ssl, (void)name, (void)name_bytes, (void)arg;
    if (status != SSL_TICKET_SUCCESS && status != SSL_TICKET_SUCCESS_RENEW)
        return SSL_TICKET_RETURN_IGNORE_RENEW;
    const X509 *peer = SSL_SESSION_get0_peer(session);
    long now = (long)time(NULL), begun = SSL_SESSION_get_time(session);
    long left =
        SSL_SESSION_get_timeout(session) - (now > begun ? now - begun : 0); /* another node's clock may be ahead */
    if (left <= 0 || (peer != NULL && X509_cmp_current_time(X509_get0_notAfter(peer)) <= 0))
        return SSL_TICKET_RETURN_IGNORE_RENEW;
    SSL_SESSION_set_time(session, now);
    SSL_SESSION_set_timeout(session, left);
    return status == SSL_TICKET_SUCCESS ? SSL_TICKET_RETURN_USE : SSL_TICKET_RETURN_USE_RENEW;
}

/* -- before the handshake -- */

/* Return ZL_OK when the input starts with a complete record that may contain a ClientHello; otherwise the result of
 * zl_tls_handshake. */
static int check_first_record(const uint8_t *in, size_t in_bytes) {
    if (in_bytes == 0)
        return ZL_EAGAIN;
    if (in[0] >= 'A' && in[0] <= 'Z') /* an HTTP method; no record type has such a value */
        return ZL_EVERSION;
    if (in[0] != ZL_TLS_HANDSHAKE)
        return ZL_EPROTO;
    size_t record = zl_tls_record_bytes(in, in_bytes);
    if (record > ZL_TLS_RECORD_MAX)
        return ZL_EPROTO;
    return record == 0 || record > in_bytes ? ZL_EAGAIN : ZL_OK;
}

static SSL *new_ssl(struct zl_tls *tls, SSL_CTX *context) {
    SSL *ssl = SSL_new(context);
    BIO *bio = BIO_new(tls->thread->library->bio);
    if (ssl == NULL || bio == NULL || SSL_set_app_data(ssl, tls) != 1) {
        SSL_free(ssl);
        BIO_free(bio);
        return NULL;
    }
    BIO_set_data(bio, tls->thread);
    BIO_set_init(bio, 1);
    SSL_set_bio(ssl, bio, bio);
    return ssl;
}

static struct zl_tls *new_connection(struct zl_tls_thread *thread, void *owner, bool is_server) {
    struct zl_tls *tls = zl_slab_alloc(&thread->slab);
    if (tls != NULL)
        *tls = (struct zl_tls){.thread = thread, .owner = owner, .is_server = is_server};
    return tls;
}

struct zl_tls *zl_tls_server(struct zl_tls_thread *thread, void *owner) { return new_connection(thread, owner, true); }

/* Set the name that the backend's certificate must have. An IP address is never sent as SNI (RFC 6066 §3). */
static bool expect_name(SSL *ssl, struct zl_str name, bool is_verified) {
    char text[ZL_TLS_NAME_MAX + 1];
    if (name.len > ZL_TLS_NAME_MAX)
        return false;
    memcpy(text, name.ptr, name.len);
    text[name.len] = 0;
    ASN1_OCTET_STRING *ip = a2i_IPADDRESS(text);
    bool is_ip = ip != NULL;
    ASN1_OCTET_STRING_free(ip);
    if (!is_ip && SSL_set_tlsext_host_name(ssl, text) != 1)
        return false;
    if (!is_verified)
        return true;
    return is_ip ? X509_VERIFY_PARAM_set1_ip_asc(SSL_get0_param(ssl), text) == 1 : SSL_set1_host(ssl, text) == 1;
}

struct zl_tls *zl_tls_client(struct zl_tls_thread *thread, struct zl_str name,
                             const struct zl_tls_authority *authority) {
    struct zl_tls *tls = new_connection(thread, NULL, false);
    if (tls == NULL)
        return NULL;
    tls->ssl = new_ssl(tls, thread->library->client);
    bool is_ready = tls->ssl != NULL && expect_name(tls->ssl, name, authority != NULL);
    if (is_ready && authority != NULL) {
        SSL_set_verify(tls->ssl, SSL_VERIFY_PEER, NULL);
        is_ready = SSL_set1_verify_cert_store(tls->ssl, authority->store) == 1;
    }
    if (is_ready) {
        SSL_set_connect_state(tls->ssl);
        return tls;
    }
    ERR_clear_error();
    zl_tls_free(tls);
    return NULL;
}

/* -- after the handshake -- */

static void print_fingerprint(const X509 *certificate, char out[ZL_TLS_FINGERPRINT_HEX]) {
    static const char HEX[] = "0123456789abcdef";
    uint8_t digest[32] = {0};
    unsigned bytes = 0;
    X509_digest(certificate, EVP_sha256(), digest, &bytes);
    for (size_t i = 0; i < sizeof digest; i++) {
        out[2 * i] = HEX[digest[i] >> 4];
        out[2 * i + 1] = HEX[digest[i] & 15];
    }
}

/* Return the end of the certificate's validity in Unix seconds; 0 when it cannot be read. */
static int64_t read_expiry(const X509 *certificate) {
    struct tm end;
    return ASN1_TIME_to_tm(X509_get0_notAfter(certificate), &end) == 1 ? timegm(&end) : 0;
}

/* Store the client's certificate. Returns false when out of memory. */
static bool store_peer(struct zl_tls *tls) {
    X509 *certificate = SSL_get1_peer_certificate(tls->ssl);
    if (certificate == NULL)
        return true; /* the certificate was optional and not shown; an invalid one fails the handshake */
    BIO *text = BIO_new(BIO_s_mem());
    char *subject = NULL;
    long bytes = 0;
    if (text != NULL && X509_NAME_print_ex(text, X509_get_subject_name(certificate), 0, XN_FLAG_RFC2253) >= 0)
        bytes = BIO_get_mem_data(text, &subject);
    size_t kept = bytes < 0 ? 0 : bytes > ZL_TLS_SUBJECT_MAX ? ZL_TLS_SUBJECT_MAX : (size_t)bytes;
    struct zl_tls_peer *peer = text == NULL ? NULL : malloc(sizeof *peer + kept);
    if (peer != NULL) {
        peer->authority_key = tls->authority_key;
        peer->ends_at = read_expiry(certificate);
        peer->subject_bytes = (uint16_t)kept;
        print_fingerprint(certificate, peer->fingerprint);
        for (size_t i = 0; i < kept; i++) /* the subject will be the value of a header */
            peer->subject[i] = (char)(subject[i] >= ' ' && subject[i] < 0x7f ? subject[i] : '?');
    }
    BIO_free(text);
    X509_free(certificate);
    tls->peer = peer;
    return peer != NULL;
}

/* Return whether tls_record.c can process the records from here on. It only writes records of full size, so libssl
 * keeps connections with a shorter maximum (RFC 6066 §4), and those with unknown suites. libssl reads record by record
 * (no read-ahead), so its object has no unprocessed data. */
static bool can_take_over(const struct zl_tls *tls) {
    return tls->thread->library->has_own_records && SSL_version(tls->ssl) == TLS1_3_VERSION &&
           find_suite(tls->ssl) >= 0 && tls->has_open_secret && tls->has_seal_secret && !SSL_has_pending(tls->ssl) &&
           SSL_SESSION_get_max_fragment_length(SSL_get_session(tls->ssl)) == TLSEXT_max_fragment_length_DISABLED;
}

static int take_over_records(struct zl_tls *tls) {
    uint64_t sealed = tls->seal_keys.records;
    tls->open_keys.suite = tls->seal_keys.suite = (uint8_t)find_suite(tls->ssl);
    if (zl_tls_keys_derive(&tls->thread->crypto, &tls->open_keys) != ZL_OK ||
        zl_tls_keys_derive(&tls->thread->crypto, &tls->seal_keys) != ZL_OK)
        return ZL_ENOMEM;
    tls->seal_keys.records = sealed;
    zl_tls_free_ssl(tls);
    return ZL_OK;
}

/* Let libssl process the records, and wipe the copies of its secrets. */
static void leave_records_to_libssl(struct zl_tls *tls) {
    zl_tls_keys_wipe(&tls->thread->crypto, &tls->open_keys);
    zl_tls_keys_wipe(&tls->thread->crypto, &tls->seal_keys);
}

static int finish_handshake(struct zl_tls *tls) {
    struct zl_tls_counts *counts = &tls->thread->counts;
    bool is_13 = SSL_version(tls->ssl) == TLS1_3_VERSION;
    tls->version = is_13 ? 3 : 2;
    tls->is_resumed = SSL_session_reused(tls->ssl);
    if (tls->is_server && tls->authority_key != 0 && !store_peer(tls))
        return ZL_ENOMEM;
    if (can_take_over(tls)) {
        int error = take_over_records(tls);
        if (error != ZL_OK)
            return error;
    } else {
        leave_records_to_libssl(tls);
    }
    tls->is_open = true;
    counts->handshakes++;
    counts->resumed += tls->is_resumed;
    counts->tls13 += is_13;
    counts->tls12 += !is_13;
    return ZL_OK;
}

/* Start a server's handshake. Returns 0 when the connection object was created, otherwise the result for
 * zl_tls_handshake. */
static int begin_server(struct zl_tls *tls, const uint8_t *in, size_t in_bytes) {
    int found = check_first_record(in, in_bytes);
    if (found != ZL_OK)
        return found;
    tls->ssl = new_ssl(tls, tls->thread->library->server);
    if (tls->ssl == NULL)
        return ZL_ENOMEM;
    SSL_set_accept_state(tls->ssl);
    if (tls->is_quic) { /* RFC 9001 §4.2, §8.4 */
        SSL_clear_options(tls->ssl, SSL_OP_ENABLE_MIDDLEBOX_COMPAT);
        SSL_set_min_proto_version(tls->ssl, TLS1_3_VERSION);
    }
    return ZL_OK;
}

static int run_handshake(struct zl_tls *tls, const uint8_t *in, size_t in_bytes, size_t *used) {
    struct zl_tls_thread *thread = tls->thread;
    thread->window = in;
    thread->window_bytes = in_bytes;
    ERR_clear_error();
    zl_tls_memory_wipe_on_free(
        ZL_TLS_WIPE_CONNECTION); /* it frees memory with secrets, for example the contents of a ticket */
    int result = SSL_do_handshake(tls->ssl);
    zl_tls_memory_wipe_on_free(ZL_TLS_WIPE_NOTHING);
    int reason = result == 1 ? SSL_ERROR_NONE : SSL_get_error(tls->ssl, result);
    *used = in_bytes - thread->window_bytes;
    thread->window = NULL;
    thread->window_bytes = 0;
    if (reason == SSL_ERROR_WANT_READ)
        return ZL_EAGAIN;
    int error = result == 1 ? finish_handshake(tls) : ZL_EPROTO;
    int fault = ERR_GET_REASON(ERR_peek_error());
    tls->is_peer_refused =
        tls->is_server && result != 1 &&
        (fault == SSL_R_PEER_DID_NOT_RETURN_A_CERTIFICATE || fault == SSL_R_CERTIFICATE_VERIFY_FAILED);
    ERR_clear_error();
    return error;
}

int zl_tls_handshake(struct zl_tls *tls, const uint8_t *in, size_t in_bytes, size_t *used) {
    ZL_ASSERT(tls->is_open, ==, 0);
    *used = 0;
    int result = tls->ssl == NULL ? begin_server(tls, in, in_bytes) : ZL_OK;
    if (result == ZL_OK)
        result = run_handshake(tls, in, in_bytes, used);
    tls->thread->counts.failed += result != ZL_OK && result != ZL_EAGAIN && result != ZL_EVERSION;
    return result;
}
