/* SPDX-License-Identifier: Apache-2.0 */
/* Clients choose their first ID, so the hash is keyed. The table doubles when it has more IDs than buckets. */
#include "proxy/quic/ids.h"

#include <openssl/rand.h>
#include <stdlib.h>

#include "base/assert.h"
#include "base/siphash.h"

#define FIRST_BUCKETS 256u

struct zl_quic_id {
    struct zl_quic_id *next, *next_of_connection;
    struct zl_quic *connection;
    ngtcp2_cid id;
};

void zl_quic_fill_random(uint8_t *out, size_t bytes) {
    int result = RAND_bytes(out, (int)bytes); /* fails only if the kernel gives no seed */
    ZL_ASSERT(result, ==, 1);
}

ngtcp2_cid zl_quic_make_id(const struct zl_quic_port *port) {
    ngtcp2_cid id = {.datalen = ZL_QUIC_ID_BYTES, .data = {port->socket_index}};
    zl_quic_fill_random(id.data + 1, ZL_QUIC_ID_BYTES - 1);
    return id;
}

bool zl_quic_ids_init(struct zl_quic_ids *ids, struct zl_memory *memory) {
    *ids = (struct zl_quic_ids){.buckets = calloc(FIRST_BUCKETS, sizeof(struct zl_quic_id *)),
                                .bucket_count = FIRST_BUCKETS};
    zl_quic_fill_random((uint8_t *)ids->secret, sizeof ids->secret);
    zl_slab_init(&ids->slab, sizeof(struct zl_quic_id));
    ids->slab.memory = memory;
    return ids->buckets != NULL;
}

void zl_quic_ids_fini(struct zl_quic_ids *ids) {
    free(ids->buckets);
    zl_slab_fini(&ids->slab);
}

static struct zl_str bytes_of(const ngtcp2_cid *id) { return zl_str_of(id->data, id->datalen); }

static struct zl_quic_id **bucket_of(const struct zl_quic_ids *ids, struct zl_str id) {
    return &ids->buckets[zl_siphash(ids->secret[0], ids->secret[1], id) & (ids->bucket_count - 1)];
}

struct zl_quic *zl_quic_ids_find(const struct zl_quic_ids *ids, const struct zl_quic_port *port, struct zl_str id) {
    for (const struct zl_quic_id *entry = *bucket_of(ids, id); entry != NULL; entry = entry->next)
        if (zl_str_eq(bytes_of(&entry->id), id) && entry->connection->port == port)
            return entry->connection;
    return NULL;
}

static void link_entry(struct zl_quic_ids *ids, struct zl_quic_id *entry) {
    struct zl_quic_id **bucket = bucket_of(ids, bytes_of(&entry->id));
    entry->next = *bucket;
    *bucket = entry;
}

/* Without memory, the chains only become longer. */
static void grow_table(struct zl_quic_ids *ids) {
    struct zl_quic_id **old = ids->buckets,
                      **grown = calloc(2 * (size_t)ids->bucket_count, sizeof(struct zl_quic_id *));
    uint32_t old_count = ids->bucket_count;
    if (grown == NULL)
        return;
    ids->buckets = grown;
    ids->bucket_count *= 2;
    for (uint32_t i = 0; i < old_count; i++)
        for (struct zl_quic_id *entry = old[i], *next; entry != NULL; entry = next) {
            next = entry->next;
            link_entry(ids, entry);
        }
    free(old);
}

bool zl_quic_ids_add(struct zl_quic *q, const ngtcp2_cid *id) {
    struct zl_quic_ids *ids = &q->thread->quic->ids;
    if (ids->slab.in_use > ids->bucket_count)
        grow_table(ids);
    struct zl_quic_id *entry = zl_slab_alloc(&ids->slab);
    if (entry == NULL)
        return false;
    *entry = (struct zl_quic_id){.next_of_connection = q->ids, .connection = q, .id = *id};
    q->ids = entry;
    link_entry(ids, entry);
    return true;
}

/* `own_link` is the pointer to the entry in its connection's list. */
static void remove_entry(struct zl_quic_ids *ids, struct zl_quic_id **own_link) {
    struct zl_quic_id *entry = *own_link, **link = bucket_of(ids, bytes_of(&entry->id));
    while (*link != entry)
        link = &(*link)->next;
    *link = entry->next;
    *own_link = entry->next_of_connection;
    zl_slab_free(&ids->slab, entry);
}

void zl_quic_ids_remove(struct zl_quic *q, const ngtcp2_cid *id) {
    struct zl_quic_id **link = &q->ids;
    while (*link != NULL && !ngtcp2_cid_eq(&(*link)->id, id))
        link = &(*link)->next_of_connection;
    if (*link != NULL)
        remove_entry(&q->thread->quic->ids, link);
}

void zl_quic_ids_remove_all(struct zl_quic *q) {
    while (q->ids != NULL)
        remove_entry(&q->thread->quic->ids, &q->ids);
}
