/* SPDX-License-Identifier: Apache-2.0 */
#include "h3_client.h"

#include <gnutls/crypto.h>
#include <netinet/udp.h>
#include <ngtcp2/ngtcp2_crypto_gnutls.h>

#include "net.h"

#define HOST "bench"
#define PRIORITIES                                                                                                     \
    "%DISABLE_TLS13_COMPAT_MODE:NORMAL:-VERS-ALL:+VERS-TLS1.3:-CIPHER-ALL:+AES-128-GCM:-GROUP-ALL:+GROUP-X25519"

enum {
    PACKET_BYTES = 1472, /* the largest UDP payload on Ethernet; loopback would allow more */
    ID_BYTES = 8,
    PARTS = 16,
    READS_AT_ONCE = 16,
    SOCKET_BUFFER_BYTES = 4 << 20,
    STREAM_WINDOW_BYTES = 6 << 20, /* the two windows are Chromium's */
    WINDOW_BYTES = 15 << 20,
};

static void check(long result, const char *what) {
    if (result >= 0)
        return;
    fprintf(stderr, "%s: error %ld\n", what, result);
    exit(1);
}

static ngtcp2_path path_of(struct h3_client *c) {
    return (ngtcp2_path){.local = {(struct sockaddr *)&c->local, sizeof c->local},
                         .remote = {(struct sockaddr *)&c->remote, sizeof c->remote}};
}

static void grant_window(struct h3_client *c, int64_t id, size_t bytes) {
    check(ngtcp2_conn_extend_max_stream_offset(c->conn, id, bytes), "extend the window");
    ngtcp2_conn_extend_max_offset(c->conn, bytes);
}

/* --- callbacks of nghttp3 --- */

static int on_field(nghttp3_conn *h3, int64_t id, int32_t token, nghttp3_rcbuf *name, nghttp3_rcbuf *value,
                    uint8_t flags, void *user, void *stream) {
    (void)h3, (void)id, (void)name, (void)flags, (void)user, (void)stream;
    const char *text = (const char *)nghttp3_rcbuf_get_buf(value).base;
    if (token == NGHTTP3_QPACK_TOKEN__STATUS && strcmp(text, "200") != 0) {
        fprintf(stderr, "not 200: %s\n", text);
        exit(1);
    }
    return 0;
}

static int on_body(nghttp3_conn *h3, int64_t id, const uint8_t *bytes, size_t count, void *user, void *stream) {
    (void)h3, (void)bytes, (void)stream;
    struct h3_client *c = user;
    c->body_bytes += count;
    grant_window(c, id, count);
    return 0;
}

static int on_deferred_bytes(nghttp3_conn *h3, int64_t id, size_t count, void *user, void *stream) {
    (void)h3, (void)stream;
    grant_window(user, id, count);
    return 0;
}

static int on_response_end(nghttp3_conn *h3, int64_t id, void *user, void *stream) {
    (void)h3, (void)id, (void)stream;
    struct h3_client *c = user;
    c->answered++;
    return 0;
}

/* --- callbacks of ngtcp2 --- */

static int on_receiving_key(ngtcp2_conn *conn, ngtcp2_encryption_level level, void *user) {
    static const nghttp3_callbacks CALLBACKS = {.recv_header = on_field,
                                                .recv_data = on_body,
                                                .deferred_consume = on_deferred_bytes,
                                                .end_stream = on_response_end};
    struct h3_client *c = user;
    if (level != NGTCP2_ENCRYPTION_LEVEL_1RTT)
        return 0;
    nghttp3_settings settings;
    nghttp3_settings_default(&settings);
    settings.qpack_max_dtable_capacity = 4096;
    settings.qpack_blocked_streams = 100;
    check(nghttp3_conn_client_new(&c->h3, &CALLBACKS, &settings, NULL, c), "start HTTP/3");
    int64_t ids[3];
    for (int i = 0; i < 3; i++)
        check(ngtcp2_conn_open_uni_stream(conn, &ids[i], NULL), "open a control stream");
    check(nghttp3_conn_bind_control_stream(c->h3, ids[0]), "bind the control stream");
    check(nghttp3_conn_bind_qpack_streams(c->h3, ids[1], ids[2]), "bind the streams of QPACK");
    return 0;
}

static int on_stream_data(ngtcp2_conn *conn, uint32_t flags, int64_t id, uint64_t offset, const uint8_t *bytes,
                          size_t count, void *user, void *stream) {
    (void)conn, (void)offset, (void)stream;
    struct h3_client *c = user;
    nghttp3_ssize used = nghttp3_conn_read_stream(c->h3, id, bytes, count, (flags & NGTCP2_STREAM_DATA_FLAG_FIN) != 0);
    check(used, "read a stream");
    grant_window(c, id, (size_t)used);
    return 0;
}

static int on_stream_acked(ngtcp2_conn *conn, int64_t id, uint64_t offset, uint64_t bytes, void *user, void *stream) {
    (void)conn, (void)offset, (void)stream;
    struct h3_client *c = user;
    check(nghttp3_conn_add_ack_offset(c->h3, id, bytes), "acknowledge");
    return 0;
}

static int on_stream_close(ngtcp2_conn *conn, uint32_t flags, int64_t id, uint64_t code, void *user, void *stream) {
    (void)conn, (void)flags, (void)code, (void)stream;
    struct h3_client *c = user;
    check(nghttp3_conn_close_stream(c->h3, id, NGHTTP3_H3_NO_ERROR), "close a stream");
    return 0;
}

static int on_stream_reset(ngtcp2_conn *conn, int64_t id, uint64_t size, uint64_t code, void *user, void *stream) {
    (void)conn, (void)size, (void)user, (void)stream;
    fprintf(stderr, "the server has reset stream %ld with code %#lx\n", id, code);
    exit(1);
}

static int on_window(ngtcp2_conn *conn, int64_t id, uint64_t bytes, void *user, void *stream) {
    (void)conn, (void)bytes, (void)stream;
    struct h3_client *c = user;
    check(nghttp3_conn_unblock_stream(c->h3, id), "unblock a stream");
    return 0;
}

static void fill_random(uint8_t *out, size_t bytes, const ngtcp2_rand_ctx *context) {
    (void)context;
    check(gnutls_rnd(GNUTLS_RND_NONCE, out, bytes), "gnutls_rnd");
}

static int on_new_id(ngtcp2_conn *conn, ngtcp2_cid *id, uint8_t *reset_token, size_t bytes, void *user) {
    (void)conn, (void)user;
    id->datalen = bytes;
    fill_random(id->data, bytes, NULL);
    fill_random(reset_token, NGTCP2_STATELESS_RESET_TOKENLEN, NULL);
    return 0;
}

/* --- the start --- */

static void open_socket(struct h3_client *c) {
    c->fd = socket(AF_INET, SOCK_DGRAM | SOCK_CLOEXEC | SOCK_NONBLOCK, 0);
    if (c->fd == -1 || connect(c->fd, (struct sockaddr *)&c->remote, sizeof c->remote) == -1 ||
        getsockname(c->fd, (struct sockaddr *)&c->local, &(socklen_t){sizeof c->local}) == -1 ||
        setsockopt(c->fd, SOL_UDP, UDP_GRO, &(int){1}, sizeof(int)) == -1 ||
        setsockopt(c->fd, SOL_SOCKET, SO_RCVBUFFORCE, &(int){SOCKET_BUFFER_BYTES}, sizeof(int)) == -1)
        die("socket");
}

static void start_transport(struct h3_client *c) {
    static const ngtcp2_callbacks CALLBACKS = {
        .client_initial = ngtcp2_crypto_client_initial_cb,
        .recv_crypto_data = ngtcp2_crypto_recv_crypto_data_cb,
        .recv_retry = ngtcp2_crypto_recv_retry_cb,
        .encrypt = ngtcp2_crypto_encrypt_cb,
        .decrypt = ngtcp2_crypto_decrypt_cb,
        .hp_mask = ngtcp2_crypto_hp_mask_cb,
        .update_key = ngtcp2_crypto_update_key_cb,
        .delete_crypto_aead_ctx = ngtcp2_crypto_delete_crypto_aead_ctx_cb,
        .delete_crypto_cipher_ctx = ngtcp2_crypto_delete_crypto_cipher_ctx_cb,
        .get_path_challenge_data = ngtcp2_crypto_get_path_challenge_data_cb,
        .rand = fill_random,
        .get_new_connection_id = on_new_id,
        .recv_rx_key = on_receiving_key,
        .recv_stream_data = on_stream_data,
        .acked_stream_data_offset = on_stream_acked,
        .stream_close = on_stream_close,
        .stream_reset = on_stream_reset,
        .extend_max_stream_data = on_window,
    };
    ngtcp2_settings settings;
    ngtcp2_settings_default(&settings);
    settings.initial_ts = c->begun_ns;
    ngtcp2_transport_params params;
    ngtcp2_transport_params_default(&params);
    params.initial_max_streams_uni = 100;
    params.initial_max_stream_data_bidi_local = params.initial_max_stream_data_uni = STREAM_WINDOW_BYTES;
    params.initial_max_data = WINDOW_BYTES;
    params.max_udp_payload_size = PACKET_BYTES;
    params.max_idle_timeout = 30 * NGTCP2_SECONDS;
    ngtcp2_cid theirs = {.datalen = ID_BYTES}, ours = {.datalen = ID_BYTES};
    fill_random(theirs.data, ID_BYTES, NULL);
    fill_random(ours.data, ID_BYTES, NULL);
    ngtcp2_path path = path_of(c);
    check(ngtcp2_conn_client_new(&c->conn, &theirs, &ours, &path, NGTCP2_PROTO_VER_V1, &CALLBACKS, &settings, &params,
                                 NULL, c),
          "start QUIC");
}

static ngtcp2_conn *find_conn(ngtcp2_crypto_conn_ref *reference) {
    return ((struct h3_client *)reference->user_data)->conn;
}

static void start_tls(struct h3_client *c) {
    static gnutls_certificate_credentials_t credentials; /* without trusted certificates: nothing is verified */
    if (credentials == NULL)
        check(gnutls_certificate_allocate_credentials(&credentials), "credentials");
    const gnutls_datum_t protocol = {(unsigned char *)"h3", 2};
    check(gnutls_init(&c->tls, GNUTLS_CLIENT), "gnutls_init");
    check(gnutls_priority_set_direct(c->tls, PRIORITIES, NULL), "priorities");
    check(ngtcp2_crypto_gnutls_configure_client_session(c->tls), "configure GnuTLS");
    check(gnutls_credentials_set(c->tls, GNUTLS_CRD_CERTIFICATE, credentials), "credentials");
    check(gnutls_alpn_set_protocols(c->tls, &protocol, 1, GNUTLS_ALPN_MANDATORY), "ALPN");
    check(gnutls_server_name_set(c->tls, GNUTLS_NAME_DNS, HOST, strlen(HOST)), "SNI");
    c->reference = (ngtcp2_crypto_conn_ref){.get_conn = find_conn, .user_data = c};
    gnutls_session_set_ptr(c->tls, &c->reference);
    ngtcp2_conn_set_tls_native_handle(c->conn, c->tls);
}

void h3_client_open(struct h3_client *c, const struct sockaddr_in *to) {
    *c = (struct h3_client){.remote = *to, .begun_ns = now_ns()};
    open_socket(c);
    start_transport(c);
    start_tls(c);
}

/* --- requests and packets --- */

static nghttp3_nv field(const char *name, const char *value) {
    return (nghttp3_nv){(const uint8_t *)name, (const uint8_t *)value, strlen(name), strlen(value), 0};
}

bool h3_client_ask(struct h3_client *c, const char *path) {
    const nghttp3_nv head[] = {field(":method", "GET"), field(":scheme", "https"), field(":authority", HOST),
                               field(":path", path)};
    int64_t id;
    if (!ngtcp2_conn_get_handshake_completed(c->conn) || ngtcp2_conn_open_bidi_stream(c->conn, &id, NULL) != 0)
        return false;
    check(nghttp3_conn_submit_request(c->h3, id, head, sizeof head / sizeof *head, NULL, NULL), "submit a request");
    c->asked++;
    return true;
}

void h3_client_receive(struct h3_client *c) {
    static uint8_t in[1 << 16];
    ngtcp2_path path = path_of(c);
    for (int i = 0; i < READS_AT_ONCE; i++) {
        _Alignas(struct cmsghdr) char control[CMSG_SPACE(sizeof(int))];
        struct iovec buffer = {in, sizeof in};
        struct msghdr message = {
            .msg_iov = &buffer, .msg_iovlen = 1, .msg_control = control, .msg_controllen = sizeof control};
        int bytes = (int)recvmsg(c->fd, &message, 0), segment = bytes;
        if (bytes == -1 && errno == EAGAIN)
            return;
        if (bytes == -1)
            die("recvmsg");
        if (CMSG_FIRSTHDR(&message) != NULL) /* the kernel has joined several packets */
            memcpy(&segment, CMSG_DATA(CMSG_FIRSTHDR(&message)), sizeof segment);
        uint64_t now = now_ns();
        for (int at = 0; at < bytes; at += segment) {
            size_t count = (size_t)(bytes - at < segment ? bytes - at : segment);
            check(ngtcp2_conn_read_pkt(c->conn, &path, NULL, in + at, count, now), "read a packet");
        }
    }
}

/* Return the packet's length, or 0 if nothing may be sent now. */
static size_t write_packet(struct h3_client *c, uint8_t *out, uint64_t now) {
    for (;;) {
        nghttp3_vec parts[PARTS];
        ngtcp2_vec offered[PARTS];
        int64_t id = -1;
        int is_last = 0;
        ngtcp2_ssize count = 0, taken;
        if (c->h3 != NULL && ngtcp2_conn_get_max_data_left(c->conn) > 0)
            check(count = nghttp3_conn_writev_stream(c->h3, &id, &is_last, parts, PARTS), "choose a stream");
        for (ngtcp2_ssize i = 0; i < count; i++)
            offered[i] = (ngtcp2_vec){parts[i].base, parts[i].len};
        uint32_t flags = NGTCP2_WRITE_STREAM_FLAG_MORE | (is_last ? NGTCP2_WRITE_STREAM_FLAG_FIN : 0u);
        ngtcp2_ssize bytes = ngtcp2_conn_writev_stream(c->conn, NULL, NULL, out, PACKET_BYTES, &taken, flags, id,
                                                       offered, (size_t)count, now);
        if (taken >= 0)
            check(nghttp3_conn_add_write_offset(c->h3, id, (size_t)taken), "count written bytes");
        if (bytes == NGTCP2_ERR_STREAM_DATA_BLOCKED) {
            nghttp3_conn_block_stream(c->h3, id);
        } else if (bytes != NGTCP2_ERR_WRITE_MORE) {
            check(bytes, "write a packet");
            return (size_t)bytes;
        }
    }
}

void h3_client_send(struct h3_client *c) {
    uint8_t out[PACKET_BYTES];
    uint64_t now = now_ns();
    if (ngtcp2_conn_get_expiry(c->conn) <= now)
        check(ngtcp2_conn_handle_expiry(c->conn, now), "the server does not answer");
    for (size_t bytes; (bytes = write_packet(c, out, now)) > 0;)
        if (send(c->fd, out, bytes, 0) == -1)
            die("send");
    ngtcp2_conn_update_pkt_tx_time(c->conn, now);
    c->due_ns = ngtcp2_conn_get_expiry(c->conn);
}

void h3_client_close(struct h3_client *c) {
    uint8_t out[PACKET_BYTES];
    ngtcp2_ccerr reason;
    ngtcp2_ccerr_set_application_error(&reason, NGHTTP3_H3_NO_ERROR, NULL, 0);
    ngtcp2_ssize bytes = ngtcp2_conn_write_connection_close(c->conn, NULL, NULL, out, sizeof out, &reason, now_ns());
    check(bytes, "close");
    if (send(c->fd, out, (size_t)bytes, 0) == -1)
        die("send");
    close(c->fd);
    nghttp3_conn_del(c->h3);
    ngtcp2_conn_del(c->conn);
    gnutls_deinit(c->tls);
}
