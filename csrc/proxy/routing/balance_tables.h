/* SPDX-License-Identifier: Apache-2.0 */
/* Tables that are computed once for each set of backends when a snapshot arrives, so that choosing a backend needs no
 * scan of the set: the order of a weighted round robin, running sums for weighted draws, a consistent hash table, and
 * the backends on this node and at this site. */
#ifndef ZL_PROXY_BALANCE_TABLES_H
#define ZL_PROXY_BALANCE_TABLES_H

#include "proxy/formats/snapshot.h"

#define ZL_BALANCE_TABLES_TURNS_MAX 4096u /* most turns in a set's table; larger sums of weights are scaled down */

struct zl_set_tables {
    /* round robin with unequal weights: members in the order of their turns; NULL: each member has one turn */
    const uint16_t *turns;
    const uint16_t *hash; /* hash: a Maglev table */
    /* p2c_ewma with equal weights: the members on this node, if others are elsewhere; else NULL */
    const uint16_t *local;
    /* p2c_ewma with equal weights, if some members are clearly farther away than others: all members, the near ones
     * first; else NULL */
    const uint16_t *by_distance;
    /* unequal weights: running sum of weights, including this member; NULL: all weights are equal */
    const uint32_t *sums;
    uint32_t turn_count;
    uint32_t hash_size;
    uint32_t local_count;
    uint32_t near_count;      /* 0: there is no `by_distance` */
    uint64_t oldest_since_ns; /* when the oldest member was added */
    uint64_t slow_until_ns;   /* end of the newest member's slow start */
};

struct zl_balance_tables {
    struct zl_set_tables *sets; /* one for each set of the snapshot; owned */
    void *tables;               /* memory of all tables above; owned */
};

/* Compute the tables of all sets. `counters` is the base address of the counters memory, which records when each
 * backend was added. Return ZL_OK or ZL_ENOMEM; then nothing is to be freed. */
int zl_balance_tables_init(struct zl_balance_tables *balance_tables, const struct zl_snapshot *snapshot,
                           void *counters);
void zl_balance_tables_fini(struct zl_balance_tables *balance_tables);

/* Return the member at position `at`, 0 <= at < weight_total, if each member takes as many positions as its weight. */
uint32_t zl_set_tables_member_at(const struct zl_set_tables *set_tables, const struct zl_snapshot_set *set,
                                 uint32_t at);

#endif
