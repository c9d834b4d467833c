/* SPDX-License-Identifier: Apache-2.0
 * One connection of an HTTP/3 client, on ngtcp2, nghttp3 and GnuTLS. Any error ends the program, and so does a response
 * without status 200. */
#ifndef BENCHMARKS_H3_CLIENT_H
#define BENCHMARKS_H3_CLIENT_H

#include <gnutls/gnutls.h>
#include <netinet/in.h>
#include <nghttp3/nghttp3.h>
#include <ngtcp2/ngtcp2_crypto.h>
#include <stdbool.h>

struct h3_client {
    int fd;
    uint64_t asked, answered, body_bytes;
    uint64_t begun_ns;
    uint64_t due_ns; /* when h3_client_send must run, even if no packet arrives */
    struct sockaddr_in local, remote;
    ngtcp2_crypto_conn_ref reference;
    ngtcp2_conn *conn;
    nghttp3_conn *h3;
    gnutls_session_t tls;
};

/* Begin a full handshake with X25519 and AES-128-GCM. The client must not move until it is closed. */
void h3_client_open(struct h3_client *c, const struct sockaddr_in *to);
/* Queue a GET. Returns false during the handshake, and while the server allows no further stream. */
bool h3_client_ask(struct h3_client *c, const char *path);
void h3_client_receive(struct h3_client *c);
void h3_client_send(struct h3_client *c);
/* Tell the server, and close the socket. */
void h3_client_close(struct h3_client *c);

#endif
