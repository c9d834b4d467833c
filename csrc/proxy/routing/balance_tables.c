/* SPDX-License-Identifier: Apache-2.0 */
/* Makes the tables in two passes over the sets: the first adds up the memory that all tables need, the second fills
 * them. */
#include "proxy/routing/balance_tables.h"

#include <math.h>
#include <stdlib.h>
#include <string.h>

#include "base/clock.h"
#include "proxy/routing/maglev.h"
#include "proxy/routing/near.h"
#include "zl/counters.h"
#include "zl/err.h"

#define SAME_SITE_RATIO 1.5 /* round trips to the nodes of one site may differ by one step of the distance */

struct turn {
    uint64_t position; /* fixed point: a round is 2^32 wide */
    uint32_t member;
};

/* Working memory, as large as the largest set requires. */
struct scratch {
    struct zl_maglev_member *hashed;
    struct turn *turns;
};

static const struct zl_snapshot_backend *member_of(const struct zl_snapshot *s, const struct zl_snapshot_set *set,
                                                   uint32_t i) {
    return &s->backends[s->members[set->member_first + i].backend];
}

static uint32_t greatest_common_divisor(uint32_t a, uint32_t b) {
    while (b != 0) {
        uint32_t rest = a % b;
        a = b;
        b = rest;
    }
    return a;
}

static bool has_equal_weights(const struct zl_snapshot *s, const struct zl_snapshot_set *set) {
    for (uint32_t i = 1; i < set->member_count; i++)
        if (member_of(s, set, i)->weight != member_of(s, set, 0)->weight)
            return false;
    return true;
}

/* How weights become turns in one round. */
struct share {
    uint32_t common; /* greatest common divisor of all weights */
    uint32_t total;  /* sum of the weights divided by `common` */
};

static struct share share_of(const struct zl_snapshot *s, const struct zl_snapshot_set *set) {
    struct share share = {0};
    for (uint32_t i = 0; i < set->member_count; i++)
        share.common = greatest_common_divisor(member_of(s, set, i)->weight, share.common);
    share.total = set->weight_total / share.common;
    return share;
}

static uint32_t turns_of(struct share share, uint32_t weight) {
    uint32_t turns = weight / share.common;
    if (share.total <= ZL_BALANCE_TABLES_TURNS_MAX)
        return turns;
    turns = (uint32_t)((uint64_t)turns * ZL_BALANCE_TABLES_TURNS_MAX / share.total);
    return turns > 0 ? turns : 1;
}

static uint32_t count_turns(const struct zl_snapshot *s, const struct zl_snapshot_set *set) {
    struct share share = share_of(s, set);
    uint32_t turns = 0;
    for (uint32_t i = 0; i < set->member_count; i++)
        turns += turns_of(share, member_of(s, set, i)->weight);
    return turns;
}

static int compare_turns(const void *left, const void *right) {
    const struct turn *l = left, *r = right;
    if (l->position != r->position)
        return l->position < r->position ? -1 : 1;
    return l->member < r->member ? -1 : 1;
}

/* Spread the turns of each member evenly over the round. */
static void fill_turns(const struct zl_snapshot *s, const struct zl_snapshot_set *set, uint16_t *out,
                       struct turn *turns) {
    struct share share = share_of(s, set);
    uint32_t count = 0;
    for (uint32_t i = 0; i < set->member_count; i++) {
        uint32_t mine = turns_of(share, member_of(s, set, i)->weight);
        for (uint32_t k = 0; k < mine; k++)
            turns[count++] = (struct turn){.position = ((uint64_t)(2 * k + 1) << 31) / mine, .member = i};
    }
    qsort(turns, count, sizeof *turns, compare_turns);
    for (uint32_t i = 0; i < count; i++)
        out[i] = (uint16_t)turns[i].member;
}

static void fill_sums(const struct zl_snapshot *s, const struct zl_snapshot_set *set, uint32_t *sums) {
    uint32_t sum = 0;
    for (uint32_t i = 0; i < set->member_count; i++)
        sums[i] = sum += member_of(s, set, i)->weight;
}

static uint32_t count_local(const struct zl_snapshot *s, const struct zl_snapshot_set *set) {
    uint32_t local = 0;
    for (uint32_t i = 0; i < set->member_count; i++)
        local += (member_of(s, set, i)->flags & ZL_BACKEND_OWN) != 0;
    return local < set->member_count ? local : 0;
}

static void fill_local(const struct zl_snapshot *s, const struct zl_snapshot_set *set, uint16_t *local) {
    for (uint32_t i = 0; i < set->member_count; i++)
        if ((member_of(s, set, i)->flags & ZL_BACKEND_OWN) != 0)
            *local++ = (uint16_t)i;
}

/* Return the round trip up to which members count as near. A node without a replica at its site has a nearest site. */
static double near_limit_us(const struct zl_snapshot *s, const struct zl_snapshot_set *set) {
    double nearest_us = INFINITY;
    for (uint32_t i = 0; i < set->member_count && nearest_us > 0; i++) {
        double us = zl_near_round_trip_us(member_of(s, set, i));
        nearest_us = us < nearest_us ? us : nearest_us;
    }
    return nearest_us * SAME_SITE_RATIO;
}

static uint32_t count_near(const struct zl_snapshot *s, const struct zl_snapshot_set *set) {
    double limit_us = near_limit_us(s, set);
    uint32_t near = 0;
    for (uint32_t i = 0; i < set->member_count; i++)
        near += zl_near_round_trip_us(member_of(s, set, i)) <= limit_us;
    return near < set->member_count ? near : 0;
}

static void fill_by_distance(const struct zl_snapshot *s, const struct zl_snapshot_set *set, uint16_t *near,
                             uint16_t *far) {
    double limit_us = near_limit_us(s, set);
    for (uint32_t i = 0; i < set->member_count; i++)
        if (zl_near_round_trip_us(member_of(s, set, i)) <= limit_us)
            *near++ = (uint16_t)i;
        else
            *far++ = (uint16_t)i;
}

static void fill_hash(const struct zl_snapshot *s, const struct zl_snapshot_set *set, uint16_t *table, uint32_t size,
                      struct zl_maglev_member *members) {
    for (uint32_t i = 0; i < set->member_count; i++)
        members[i] =
            (struct zl_maglev_member){.key = member_of(s, set, i)->key, .weight = member_of(s, set, i)->weight};
    zl_maglev_fill(table, size, members, set->member_count);
}

static void record_ages(struct zl_set_tables *set_tables, const struct zl_snapshot *s,
                        const struct zl_snapshot_set *set, void *counters) {
    if (set->slow_start_ms == 0 || set->member_count == 0)
        return;
    uint64_t oldest = UINT64_MAX, newest = 0;
    for (uint32_t i = 0; i < set->member_count; i++) {
        uint64_t since = atomic_load_explicit(&zl_counters_backend_at(counters, member_of(s, set, i)->slot)->since_ns,
                                              memory_order_relaxed);
        oldest = since < oldest ? since : oldest;
        newest = since > newest ? since : newest;
    }
    set_tables->oldest_since_ns = oldest;
    set_tables->slow_until_ns = newest > oldest ? newest + set->slow_start_ms * ZL_NS_PER_MS : 0;
}

/* 16-bit words: a 32-bit table may follow */
static size_t round_up_to_even(size_t words) { return (words + 1) & ~(size_t)1; }

/* Set which tables a set has and their sizes. fill_tables sets the pointers later, in the same order. Return the size
 * in 16-bit words. */
static size_t measure_tables(struct zl_set_tables *set_tables, const struct zl_snapshot *s,
                             const struct zl_snapshot_set *set, uint32_t *tables) {
    bool has_sums = set->member_count > 1 && !has_equal_weights(s, set);
    if (set->member_count > 1 && set->lb == ZL_LB_HASH)
        set_tables->hash_size = zl_maglev_size(set->member_count, (*tables)++);
    set_tables->turn_count =
        set->lb == ZL_LB_ROUND_ROBIN && has_sums && set->member_count <= UINT16_MAX ? count_turns(s, set) : 0;
    bool may_prefer = set->lb == ZL_LB_P2C_EWMA && !has_sums && set->member_count <= UINT16_MAX;
    set_tables->local_count = may_prefer ? count_local(s, set) : 0;
    set_tables->near_count = may_prefer ? count_near(s, set) : 0;
    return (has_sums ? 2 * (size_t)set->member_count : 0) + round_up_to_even(set_tables->hash_size) +
           round_up_to_even(set_tables->turn_count) + round_up_to_even(set_tables->local_count) +
           (set_tables->near_count > 0 ? round_up_to_even(set->member_count) : 0);
}

static uint16_t *fill_tables(struct zl_set_tables *set_tables, const struct zl_snapshot *s,
                             const struct zl_snapshot_set *set, uint16_t *at, struct scratch *scratch) {
    if (set->member_count > 1 && !has_equal_weights(s, set)) {
        fill_sums(s, set, (uint32_t *)(void *)at);
        set_tables->sums = (uint32_t *)(void *)at;
        at += 2 * (size_t)set->member_count;
    }
    if (set_tables->hash_size > 0) {
        fill_hash(s, set, at, set_tables->hash_size, scratch->hashed);
        set_tables->hash = at;
        at += round_up_to_even(set_tables->hash_size);
    }
    if (set_tables->turn_count > 0) {
        fill_turns(s, set, at, scratch->turns);
        set_tables->turns = at;
        at += round_up_to_even(set_tables->turn_count);
    }
    if (set_tables->local_count > 0) {
        fill_local(s, set, at);
        set_tables->local = at;
        at += round_up_to_even(set_tables->local_count);
    }
    if (set_tables->near_count > 0) {
        fill_by_distance(s, set, at, at + set_tables->near_count);
        set_tables->by_distance = at;
        at += round_up_to_even(set->member_count);
    }
    return at;
}

int zl_balance_tables_init(struct zl_balance_tables *balance_tables, const struct zl_snapshot *s, void *counters) {
    uint32_t sets = zl_snapshot_count(s, ZL_SECTION_SETS), tables = 0, members = 0, turns = 0;
    size_t words = 0;
    *balance_tables = (struct zl_balance_tables){.sets = calloc(sets + 1u, sizeof *balance_tables->sets)};
    if (balance_tables->sets == NULL)
        return ZL_ENOMEM;
    for (uint32_t i = 0; i < sets; i++) {
        const struct zl_snapshot_set *set = &s->sets[i];
        words += measure_tables(&balance_tables->sets[i], s, set, &tables);
        record_ages(&balance_tables->sets[i], s, set, counters);
        members = set->lb == ZL_LB_HASH && set->member_count > members ? set->member_count : members;
        turns = balance_tables->sets[i].turn_count > turns ? balance_tables->sets[i].turn_count : turns;
    }
    struct scratch scratch = {.hashed = calloc(members + 1u, sizeof *scratch.hashed),
                              .turns = calloc(turns + 1u, sizeof *scratch.turns)};
    balance_tables->tables = calloc(words + 1u, sizeof(uint16_t));
    bool is_done = scratch.hashed != NULL && scratch.turns != NULL && balance_tables->tables != NULL;
    uint16_t *at = balance_tables->tables;
    for (uint32_t i = 0; is_done && i < sets; i++)
        at = fill_tables(&balance_tables->sets[i], s, &s->sets[i], at, &scratch);
    free(scratch.hashed);
    free(scratch.turns);
    if (is_done)
        return ZL_OK;
    zl_balance_tables_fini(balance_tables);
    return ZL_ENOMEM;
}

void zl_balance_tables_fini(struct zl_balance_tables *balance_tables) {
    free(balance_tables->sets);
    free(balance_tables->tables);
    *balance_tables = (struct zl_balance_tables){0};
}

uint32_t zl_set_tables_member_at(const struct zl_set_tables *set_tables, const struct zl_snapshot_set *set,
                                 uint32_t at) {
    if (set_tables->sums == NULL)
        return (uint32_t)((uint64_t)at * set->member_count / set->weight_total);
    uint32_t first = 0, count = set->member_count;
    while (count > 1) {
        uint32_t half = count / 2;
        if (at >= set_tables->sums[first + half - 1]) {
            first += half;
            count -= half;
        } else {
            count = half;
        }
    }
    return first;
}
