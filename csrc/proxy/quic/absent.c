/* SPDX-License-Identifier: Apache-2.0 */
/* quic.h for a build without ngtcp2 and nghttp3. The worker opens no QUIC listener, so t->quic stays NULL. */
#include "base/assert.h"
#include "proxy/quic/quic.h"

bool zl_quic_selftest(void) { return false; }

void zl_quic_close_port(struct zl_thread *t, struct zl_listener *listener) { (void)t, (void)listener; }

void zl_quic_drain(struct zl_thread *t) { (void)t; }

void zl_quic_close_all(struct zl_thread *t) { (void)t; }

void zl_quic_fini(struct zl_thread *t) { (void)t; }

int zl_quic_open_port(struct zl_thread *t, struct zl_listener *listener, int fd) {
    (void)t, (void)listener, (void)fd;
    ZL_UNREACHABLE();
}

void zl_quic_on_readable(struct zl_thread *t, struct zl_listener *listener) {
    (void)t, (void)listener;
    ZL_UNREACHABLE();
}

void zl_quic_run_ready(struct zl_thread *t) {
    (void)t;
    ZL_UNREACHABLE();
}

void zl_quic_run_handshakes(struct zl_thread *t) {
    (void)t;
    ZL_UNREACHABLE();
}

void zl_quic_flush_all(struct zl_thread *t) {
    (void)t;
    ZL_UNREACHABLE();
}

uint64_t zl_quic_due_ns(const struct zl_thread *t) {
    (void)t;
    ZL_UNREACHABLE();
}

void zl_quic_shed(struct zl_thread *t) {
    (void)t;
    ZL_UNREACHABLE();
}
