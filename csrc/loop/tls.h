/* SPDX-License-Identifier: Apache-2.0 */
/* One TLS connection, without its descriptor: converts encrypted bytes to plain ones, and back. The caller reads into
 * the thread's buffers and sends from them. So a request needs one recv and one send, and an idle connection has no
 * buffer.
 *
 * libssl performs the handshake. With TLS 1.3, its connection object is then freed, and tls_record.c encrypts and
 * decrypts the records. The object is kept with TLS 1.2, for a client that has requested short records, and when
 * library->has_own_records is not set. All calls for a connection must come from one thread. Output is appended to
 * thread->out; the caller sends it, and sets out_bytes to 0 before the next call for another connection. */
#ifndef ZL_LOOP_TLS_H
#define ZL_LOOP_TLS_H

#include "loop/pending.h"
#include "loop/slab.h"
#include "loop/tls_context.h"
#include "loop/tls_record.h"
#include "loop/tls_ticket.h"

#define ZL_TLS_BUFFER_BYTES    ((size_t)320 << 10) /* larger than a whole receive buffer after encryption */
#define ZL_TLS_NAME_MAX        255                 /* RFC 1035 §2.3.4 */
#define ZL_TLS_SUBJECT_MAX     1024                /* limit of a client certificate's subject, which is shortened */
#define ZL_TLS_FINGERPRINT_HEX 64

enum zl_tls_protocol {
    ZL_TLS_PROTOCOL_NONE,
    ZL_TLS_PROTOCOL_H1,
    ZL_TLS_PROTOCOL_H2,
    ZL_TLS_PROTOCOL_ACME,
    ZL_TLS_PROTOCOL_H3,
};
enum zl_tls_verify { ZL_TLS_VERIFY_NONE, ZL_TLS_VERIFY_OPTIONAL, ZL_TLS_VERIFY_REQUIRE };

/* What a client requests in its ClientHello. */
struct zl_tls_hello {
    struct zl_str name; /* host name in lower case, without a trailing dot; len 0: none */
    bool is_challenge;  /* the client only offers acme-tls/1 (RFC 8737) */
};

/* Settings for this client, chosen by the callback. */
struct zl_tls_offer {
    SSL_CTX *context; /* NULL: refuse the handshake (unrecognized_name). Borrowed for the call */
    const struct zl_tls_authority *authority; /* the CA for `verify`; borrowed for the call */
    uint64_t authority_key;                   /* reported in zl_tls_peer */
    uint8_t verify;                           /* enum zl_tls_verify */
    uint8_t min_version;                      /* 2 or 3; 0: 2 */
    bool has_h2;
};

/* A verified client certificate. */
struct zl_tls_peer {
    uint64_t authority_key;
    int64_t ends_at; /* Unix seconds: the certificate's last valid second */
    uint16_t subject_bytes;
    char fingerprint[ZL_TLS_FINGERPRINT_HEX]; /* SHA-256 of the certificate's DER, lower case hex */
    char subject[];                           /* RFC 2253, printable ASCII */
};

struct zl_tls_counts {
    uint64_t handshakes, resumed, failed, tls12, tls13;
};

struct zl_tls;

/* What QUIC needs from a server's handshake (RFC 9001 §4.1). All arguments are borrowed for the call. */
struct zl_tls_quic {
    /* A traffic secret is known; only keys->secret and keys->suite are set. `is_ours`: the server sends with it. */
    void (*on_secret)(struct zl_tls *tls, bool is_handshake, bool is_ours, const struct zl_tls_keys *keys);
    /* libssl has written a whole handshake message or an alert, here without encryption. */
    void (*on_written)(struct zl_tls *tls, enum zl_tls_type type, struct zl_str bytes);
    /* The extension with the transport parameters (§8.2). false, or no bytes: the handshake fails. */
    bool (*read_parameters)(struct zl_tls *tls, struct zl_str bytes);
    struct zl_str (*write_parameters)(struct zl_tls *tls);
};

/* Buffers and state of one thread. */
struct zl_tls_thread {
    const struct zl_tls_library *library; /* borrowed */
    struct zl_tls_crypto crypto;          /* for our own TLS 1.3 records */
    struct zl_slab slab;                  /* of struct zl_tls */
    uint8_t *in;                          /* ZL_TLS_BUFFER_BYTES: the caller reads encrypted bytes into it */
    uint8_t *out;                         /* ZL_TLS_BUFFER_BYTES: bytes to send */
    size_t out_bytes;
    const uint8_t *window; /* the input that OpenSSL may read now, through the BIO */
    size_t window_bytes;
    struct zl_tls_ticket_keys tickets; /* borrowed */
    uint64_t key_records_max;          /* number of records after which the keys are updated; lower in tests */
    struct zl_tls_counts counts;
    const struct zl_tls_quic *quic; /* borrowed; for connections with is_quic */
    uint64_t content_in,
        content_out; /* bytes read and written; the caller that adds them to its counters resets them to 0 */
    /* Called during a server's handshake to fill in the offer. `owner` is the argument of zl_tls_server. */
    void (*choose)(struct zl_tls_thread *thread, void *owner, const struct zl_tls_hello *hello,
                   struct zl_tls_offer *offer);
};

struct zl_tls {
    struct zl_tls_thread *thread;
    SSL *ssl;    /* owned; exists during the handshake, and afterwards where libssl processes the records */
    void *owner; /* borrowed */
    struct zl_tls_peer *peer; /* owned; NULL: the client has no verified certificate */
    struct zl_pending held;   /* the encrypted bytes of an incomplete record. Used and freed by the caller */
    struct zl_tls_keys open_keys, seal_keys;
    uint64_t authority_key;
    uint8_t controls;      /* consecutive records without data */
    uint8_t early_updates; /* updates of keys that were hardly used */
    uint8_t message[5];    /* head of a handshake message that has not arrived completely */
    uint8_t message_bytes;
    uint32_t message_left; /* remaining bytes of the message's body */
    uint8_t version;       /* 2 or 3; valid after the handshake */
    uint8_t protocol;      /* enum zl_tls_protocol; valid after the handshake */
    bool is_server : 1;
    bool is_open : 1; /* the handshake is complete */
    bool is_resumed : 1;
    bool is_quic : 1; /* set by the caller: records only pass between it and libssl, and ALPN is h3 */
    bool is_challenge : 1;
    bool has_name : 1;        /* the client has named a host */
    bool has_h2 : 1;          /* HTTP/2 may be negotiated */
    bool has_open_secret : 1; /* the secret for TLS 1.3's application data is known */
    bool has_seal_secret : 1;
    bool is_at_end : 1;             /* the peer has sent close_notify */
    bool must_update : 1;           /* the peer has requested new keys */
    bool is_peer_refused : 1;       /* the client's certificate was missing or invalid */
    bool has_sent_close_notify : 1; /* close_notify or a last alert was written */
};

/* Return whether the handshake has started, but is not complete. */
static inline bool zl_tls_has_begun(const struct zl_tls *tls) { return !tls->is_open && tls->ssl != NULL; }

/* Returns 0 or ZL_ENOMEM. Call zl_tls_thread_fini in both cases. */
int zl_tls_thread_init(struct zl_tls_thread *thread, const struct zl_tls_library *library);
void zl_tls_thread_fini(struct zl_tls_thread *thread);

/* Return the server's side of a new connection; the caller owns it. NULL: out of memory. */
struct zl_tls *zl_tls_server(struct zl_tls_thread *thread, void *owner);

/* Return the client's side of a new connection; the caller owns it. `name` is sent as SNI, and must be in the server's
 * certificate. An IP address is not sent, but must also be in the certificate. authority NULL: verify nothing. Returns
 * NULL when out of memory. */
struct zl_tls *zl_tls_client(struct zl_tls_thread *thread, struct zl_str name,
                             const struct zl_tls_authority *authority);

/* Wipe the connection's keys and free it. `held` must have been freed. */
void zl_tls_free(struct zl_tls *tls);

/* Continue the handshake with received bytes; a client starts with none. *used bytes of the input were processed; the
 * others belong to what follows, and must be passed again. Returns ZL_OK: complete; ZL_EAGAIN: more input is needed;
 * ZL_EVERSION: the client sent plain HTTP, and nothing was answered; ZL_EPROTO or ZL_ENOMEM: failed, and thread->out
 * may contain an alert. */
int zl_tls_handshake(struct zl_tls *tls, const uint8_t *in, size_t in_bytes, size_t *used);

/* Decrypt the complete records of `in`. *used bytes were processed, and *plain_bytes written to `plain`. `plain` must
 * have in_bytes, and with TLS 1.2 also room for one more record. Returns 0 (see is_at_end), or ZL_EPROTO: the
 * connection is broken, and thread->out may contain an alert. */
int zl_tls_read(struct zl_tls *tls, const uint8_t *in, size_t in_bytes, size_t *used, uint8_t *plain,
                size_t *plain_bytes);

/* Encrypt bytes into thread->out, which must have room for them. Returns 0 or ZL_ENOMEM. */
int zl_tls_write(struct zl_tls *tls, const uint8_t *plain, size_t bytes);

/* Return the maximum output of zl_tls_write, including key updates and alerts. */
static inline size_t zl_tls_sealed_max(size_t bytes) {
    return bytes + (bytes / ZL_TLS_PLAIN_MAX + 3) * (ZL_TLS_OVERHEAD_BYTES + 16);
}

/* Append close_notify, but only once. */
void zl_tls_send_close_notify(struct zl_tls *tls);

#endif
