/* SPDX-License-Identifier: Apache-2.0 */
/* The client's side of an exchange on one stream of HTTP/3. */
#ifndef ZL_PROXY_QUIC_FRONTEND_H3_H
#define ZL_PROXY_QUIC_FRONTEND_H3_H

#include "proxy/quic/h3_stream.h"

/* Run the streams that are ready: start their requests, move their bytes, or abort their exchanges. */
void zl_frontend_h3_run_streams(struct zl_quic *q);

/* Handle the deadlines of streams that are due. */
void zl_frontend_h3_check_deadlines(struct zl_quic *q);

/* The connection ends: abort its exchanges and free its streams. */
void zl_frontend_h3_close_streams(struct zl_quic *q);

/* The client has acknowledged bytes of the response. */
void zl_frontend_h3_on_progress(struct zl_h3_stream *s);

#endif
