/* SPDX-License-Identifier: Apache-2.0 */
/* Finds connections by the IDs in their packets, and makes new IDs. */
#ifndef ZL_PROXY_QUIC_IDS_H
#define ZL_PROXY_QUIC_IDS_H

#include "proxy/quic/state.h"

/* Returns false when out of memory. Call zl_quic_ids_fini in both cases. */
bool zl_quic_ids_init(struct zl_quic_ids *ids, struct zl_memory *memory);
void zl_quic_ids_fini(struct zl_quic_ids *ids);

/* Return the port's connection with this ID, or NULL. */
struct zl_quic *zl_quic_ids_find(const struct zl_quic_ids *ids, const struct zl_quic_port *port, struct zl_str id);

/* Returns false when out of memory. */
bool zl_quic_ids_add(struct zl_quic *q, const ngtcp2_cid *id);
void zl_quic_ids_remove(struct zl_quic *q, const ngtcp2_cid *id);
void zl_quic_ids_remove_all(struct zl_quic *q);

/* Return a random ID whose packets reach this port. */
ngtcp2_cid zl_quic_make_id(const struct zl_quic_port *port);

/* Write unpredictable bytes. */
void zl_quic_fill_random(uint8_t *out, size_t bytes);

#endif
