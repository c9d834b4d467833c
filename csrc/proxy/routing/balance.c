/* SPDX-License-Identifier: Apache-2.0 */
/* Load balancing. p2c_ewma draws two members and prefers the one with the smaller (open requests + 1) * latency, which
 * is near-optimal without a scan (Mitzenmacher, The Power of Two Choices, 2001). The preference is a probability that
 * grows with the difference: if the better member always won, sequential requests would all go to the backend that was
 * slightly faster once. When a set spans several nodes, the first of the two is a backend on this node, and it is taken
 * unless it is worse. When it spans several sites, a near backend with room (near.h) is taken before all that.
 *
 * Weights: a member is drawn, or has its turn, in proportion to its weight. Slow start: a new backend declines part of
 * its requests while it warms up; rules that compare open requests multiply its count instead. All atomics are relaxed,
 * because they publish no other memory. */
#include "proxy/routing/balance.h"

#include "base/clock.h"
#include "base/random.h"
#include "proxy/routing/ejection.h"

#define SLOW_START_FIRST 0.1 /* share of its weight that a new backend gets immediately */
#define REDRAWS_MAX      4   /* draws per request when members are unavailable or warming up */
#define TURNS_MAX        8   /* turns skipped before all members are checked */
/* a local backend may be slower by this factor: latencies of equal backends vary as much */
#define LOCAL_LATENCY_RATIO_MAX 1.25
#define FAR_PROBE_SHARE         0.005 /* of the requests that stay near only because of a far backend's old latency */
#define LEAST_CONN_COMPARE      256u  /* consecutive members compared in a larger set */

static uint64_t load_counter(zl_counter *c) { return atomic_load_explicit(c, memory_order_relaxed); }

struct candidate {
    const struct zl_snapshot_backend *backend;
    struct zl_counters_backend *state;
    uint32_t member;
};

/* The state of one choice, shared by its steps. */
struct pick {
    struct zl_balance *b;
    const struct zl_balance_request *request;
    const struct zl_snapshot_set *set;
    const struct zl_set_tables *set_tables;
    bool is_panic;      /* ignore ejections */
    bool avoids_silent; /* members that seem to hang (near.h) are a last resort */
};

/* How suitable a member is, worst first. */
enum rank { FULL, TRIED, EJECTED, LAST_RESORT, GOOD };

static struct candidate candidate_at(const struct pick *p, uint32_t member) {
    const struct zl_snapshot *s = p->b->snapshot;
    const struct zl_snapshot_backend *backend = &s->backends[s->members[p->set->member_first + member].backend];
    return (struct candidate){backend, zl_counters_backend_at(p->b->counters, backend->slot), member};
}

static bool is_ejected(const struct pick *p, struct candidate c) {
    return load_counter(&c.state->ejected_until_ns) > p->b->now_ns;
}

/* Return the backend's average latency, or 0 if it has answered too few requests. */
static double latency_us(struct candidate c) {
    return load_counter(&c.state->requests) < ZL_LATENCY_WARMUP_REQUESTS ? 0 : (double)load_counter(&c.state->ewma_us);
}

static enum rank rank_of(const struct pick *p, struct candidate c) {
    if (p->set->max_requests != 0 && load_counter(&c.state->open) >= p->set->max_requests)
        return FULL;
    for (uint32_t i = 0; i < p->request->tried_count; i++)
        if (p->request->tried[i] == c.backend->slot)
            return TRIED;
    if (!p->is_panic && is_ejected(p, c))
        return EJECTED;
    if (p->avoids_silent && zl_near_is_silent(&p->b->near_loads[c.backend->slot], latency_us(c), p->b->now_ns))
        return LAST_RESORT;
    return (c.backend->flags & ZL_BACKEND_LAST_RESORT) != 0 ? LAST_RESORT : GOOD;
}

static bool has_too_few_healthy(const struct pick *p) {
    uint64_t healthy = 0;
    for (uint32_t i = 0; i < p->set->member_count; i++)
        healthy += !is_ejected(p, candidate_at(p, i));
    return healthy * 100 < (uint64_t)p->set->panic_percent * p->set->member_count;
}

/* Return the member's rank. The first ejected member that is met decides whether ejections are ignored for this
 * choice. */
static enum rank assess_member(struct pick *p, struct candidate c) {
    enum rank rank = rank_of(p, c);
    if (rank != EJECTED || !has_too_few_healthy(p))
        return rank;
    p->is_panic = true;
    return rank_of(p, c);
}

static uint32_t draw_index(struct zl_balance *b, uint32_t below) {
    return (uint32_t)((zl_balance_random(&b->random) >> 32) * below >> 32);
}

static double draw_fraction(struct zl_balance *b) { return (double)(zl_balance_random(&b->random) >> 32) / 0x1p32; }

/* Return which share of its weight a member may get during slow start, relative to the oldest member of the set. */
static double warmup_factor(const struct pick *p, struct candidate c) {
    uint64_t since = load_counter(&c.state->since_ns), now = p->b->now_ns;
    double whole = (double)p->set->slow_start_ms * (double)ZL_NS_PER_MS;
    double mine = now > since ? (double)(now - since) / whole : 0;
    double oldest = now > p->set_tables->oldest_since_ns ? (double)(now - p->set_tables->oldest_since_ns) / whole : 0;
    mine = mine < SLOW_START_FIRST ? SLOW_START_FIRST : mine > 1 ? 1 : mine;
    oldest = oldest < SLOW_START_FIRST ? SLOW_START_FIRST : oldest > 1 ? 1 : oldest;
    return mine / oldest;
}

static bool is_slow_start(const struct pick *p) { return p->b->now_ns < p->set_tables->slow_until_ns; }

/* Return whether a member in slow start leaves this request to another member. */
static bool declines_request(const struct pick *p, struct candidate c) {
    return is_slow_start(p) && draw_fraction(p->b) >= warmup_factor(p, c);
}

static uint32_t draw_member(const struct pick *p) {
    return p->set_tables->sums == NULL
               ? draw_index(p->b, p->set->member_count)
               : zl_set_tables_member_at(p->set_tables, p->set, draw_index(p->b, p->set->weight_total));
}

static struct candidate draw_candidate(const struct pick *p) { return candidate_at(p, draw_member(p)); }

/* The latency of the slower of two backends decays while it gets no requests, so that it is tried again. It never
 * decays below the other's latency: otherwise all requests would go to the slower backend until its first response. */
static double decayed_latency_us(const struct pick *p, struct candidate slower, double slower_us, double other_us) {
    uint64_t since = load_counter(&slower.state->ewma_at_ns), now = p->b->now_ns;
    double us = now > since ? slower_us / zl_latency_decay_factor(now - since) : slower_us;
    return us > other_us ? us : other_us;
}

/* Return the open requests relative to the backend's capacity, which is 1 for a backend of average weight. */
static double relative_load(const struct pick *p, struct candidate c) {
    double open = (double)load_counter(&c.state->open);
    if (p->set_tables->sums != NULL)
        open *= p->set->weight_total / ((double)c.backend->weight * p->set->member_count);
    return is_slow_start(p) ? open / warmup_factor(p, c) : open;
}

/* Choose one of two members at random, with odds by load⁴ · latency². In simulations at 80 and 95 % of capacity, the
 * mean wait is within 5 % of always taking the better member, and a backend that is three times slower still gets a
 * tenth of sequential requests. A backend without a known latency is judged by the other's, otherwise all requests
 * would rush to it. */
static struct candidate choose_by_load(const struct pick *p, struct candidate l, struct candidate r) {
    double left = relative_load(p, l) + 1, right = relative_load(p, r) + 1; /* + 1: idle backends have equal load */
    double left_us = latency_us(l), right_us = latency_us(r);
    left *= left;
    right *= right;
    if (left_us > 0 && right_us > 0) {
        left *= left_us > right_us ? decayed_latency_us(p, l, left_us, right_us) : left_us;
        right *= right_us > left_us ? decayed_latency_us(p, r, right_us, left_us) : right_us;
    }
    left *= left;
    right *= right;
    return draw_fraction(p->b) * (left + right) < right ? l : r;
}

/* Return whether to take the backend on this node, which saves a network hop: yes, unless it has more open requests or
 * is clearly slower. */
static bool is_local_preferred(const struct pick *p, struct candidate local, struct candidate other) {
    double local_us = latency_us(local), other_us = latency_us(other);
    if (relative_load(p, local) > relative_load(p, other))
        return false;
    return other_us == 0 || local_us <= other_us ||
           decayed_latency_us(p, local, local_us, other_us) <= other_us * LOCAL_LATENCY_RATIO_MAX;
}

/* Return the first member of the best rank, searching from the member at `from`. */
static struct candidate find_best_from(struct pick *p, uint32_t from, enum rank *rank) {
    struct candidate best = candidate_at(p, from);
    *rank = assess_member(p, best);
    for (uint32_t i = 1; i < p->set->member_count && *rank != GOOD; i++) {
        uint32_t at = from + i < p->set->member_count ? from + i : from + i - p->set->member_count;
        struct candidate c = candidate_at(p, at);
        enum rank found = assess_member(p, c);
        if (found > *rank) {
            best = c;
            *rank = found;
        }
    }
    return best;
}

static struct candidate pick_random(struct pick *p, enum rank *rank) {
    struct candidate c = draw_candidate(p);
    for (int i = 1; i < REDRAWS_MAX && ((*rank = assess_member(p, c)) != GOOD || declines_request(p, c)); i++)
        c = draw_candidate(p);
    return (*rank = assess_member(p, c)) == GOOD ? c : find_best_from(p, c.member, rank);
}

/* Return a member from this range of the table `by_distance`. */
static struct candidate draw_by_distance(const struct pick *p, uint32_t first, uint32_t count) {
    return candidate_at(p, p->set_tables->by_distance[first + draw_index(p->b, count)]);
}

static bool has_room(struct pick *p, struct candidate near, struct candidate far) {
    if (assess_member(p, near) != GOOD)
        return false;
    double detour_us = zl_near_round_trip_us(far.backend) - zl_near_round_trip_us(near.backend);
    double expected_us = zl_near_expected_us(&p->b->near_loads[near.backend->slot], latency_us(near), p->b->now_ns);
    expected_us -= zl_near_round_trip_us(near.backend);
    if (zl_near_has_room(expected_us, 0, detour_us))
        return true;
    /* The far backend may have become faster, which only a request shows. */
    double far_us = latency_us(far) - zl_near_round_trip_us(near.backend);
    return zl_near_has_room(expected_us, far_us, detour_us) && draw_fraction(p->b) >= FAR_PROBE_SHARE;
}

/* Choose between two near members as between any two. Returns false if neither has room. */
static bool pick_near(struct pick *p, struct candidate *chosen) {
    uint32_t local = p->set_tables->local_count, near = p->set_tables->near_count;
    struct candidate l =
        local > 0 ? candidate_at(p, p->set_tables->local[draw_index(p->b, local)]) : draw_by_distance(p, 0, near);
    struct candidate r = draw_by_distance(p, 0, near), far = draw_by_distance(p, near, p->set->member_count - near);
    for (int i = 1; i < REDRAWS_MAX && near > 1 && r.member == l.member; i++)
        r = draw_by_distance(p, 0, near);
    *chosen = r.member == l.member || (local > 0 && is_local_preferred(p, l, r)) ? l : choose_by_load(p, l, r);
    if (has_room(p, *chosen, far) && !declines_request(p, *chosen))
        return true;
    *chosen = chosen->member == l.member ? r : l;
    return r.member != l.member && has_room(p, *chosen, far) && !declines_request(p, *chosen);
}

static struct candidate pick_p2c(struct pick *p, enum rank *rank) {
    uint32_t local = p->set_tables->local_count;
    struct candidate l = local > 0 ? candidate_at(p, p->set_tables->local[draw_index(p->b, local)]) : draw_candidate(p);
    struct candidate r = draw_candidate(p);
    if (r.member == l.member && p->set_tables->sums == NULL) { /* equal weights: draw two different members */
        r = candidate_at(p, draw_index(p->b, p->set->member_count - 1));
        r = r.member >= l.member ? candidate_at(p, r.member + 1) : r;
    }
    enum rank left = assess_member(p, l), right = assess_member(p, r);
    if (left != GOOD && right != GOOD)
        return find_best_from(p, l.member, rank);
    *rank = GOOD;
    if (left != right)
        return left == GOOD ? l : r;
    return r.member == l.member || (local > 0 && is_local_preferred(p, l, r)) ? l : choose_by_load(p, l, r);
}

/* A near member that hangs keeps its short average latency, with which it would win against most far ones. If all
 * members are silent, for example because their database is, they share the requests by their load. */
static struct candidate pick_among_sites(struct pick *p, enum rank *rank) {
    struct candidate chosen;
    p->avoids_silent = true;
    *rank = GOOD;
    if (!pick_near(p, &chosen))
        chosen = pick_p2c(p, rank);
    p->avoids_silent = false;
    return *rank == GOOD ? chosen : pick_p2c(p, rank);
}

static bool has_sites(const struct pick *p) { return p->set_tables->near_count > 0 && p->request->prefers_near; }

/* Starts at a random member, so that members with equal load share the requests. */
static struct candidate pick_least_conn(struct pick *p, enum rank *rank) {
    struct candidate best = draw_candidate(p);
    for (int i = 1; i < REDRAWS_MAX && assess_member(p, best) != GOOD; i++)
        best = draw_candidate(p);
    uint32_t from = best.member, count = p->set->member_count;
    *rank = assess_member(p, best);
    double least = relative_load(p, best);
    for (uint32_t i = 1; i < (count < LEAST_CONN_COMPARE ? count : LEAST_CONN_COMPARE); i++) {
        struct candidate c = candidate_at(p, from + i < count ? from + i : from + i - count);
        enum rank found = assess_member(p, c);
        double open = relative_load(p, c);
        if (found < *rank || (found == *rank && open >= least))
            continue;
        best = c;
        *rank = found;
        least = open;
    }
    return *rank == GOOD ? best : find_best_from(p, best.member, rank);
}

static struct candidate candidate_of_turn(const struct pick *p, uint32_t turn) {
    return candidate_at(p, p->set_tables->turns != NULL ? p->set_tables->turns[turn] : turn);
}

/* Members that are unavailable or in slow start lose their turn. If none of the next TURNS_MAX members is good, the
 * search for the best one starts at the member whose turn it was, so that degraded members also take turns. */
static struct candidate pick_round_robin(struct pick *p, enum rank *rank) {
    uint32_t *cursor = &p->b->cursors[p->request->set];
    uint32_t turns = p->set_tables->turns != NULL ? p->set_tables->turn_count : p->set->member_count;
    uint32_t first = *cursor < turns ? *cursor : 0, turn = first;
    for (int i = 0; i < TURNS_MAX; i++) {
        struct candidate c = candidate_of_turn(p, turn);
        turn = turn + 1 < turns ? turn + 1 : 0;
        *rank = assess_member(p, c);
        if (*rank == GOOD && !declines_request(p, c)) {
            *cursor = turn;
            return c;
        }
    }
    *cursor = first + 1;
    return find_best_from(p, candidate_of_turn(p, first).member, rank);
}

/* During slow start, a new backend gets the same share of keys as it would get of requests: always the same keys, and
 * more of them as it warms up. */
static bool declines_key(const struct pick *p, struct candidate c) {
    if (!is_slow_start(p))
        return false;
    uint64_t state = p->request->hash ^ c.backend->key;
    return (double)(zl_random_next(&state) >> 32) / 0x1p32 >= warmup_factor(p, c);
}

/* The table entries after the key's own entry belong to other members in a pseudo-random but fixed order. So the keys
 * of an unavailable backend are spread over all others, and return to it later. */
static struct candidate pick_hash(struct pick *p, enum rank *rank) {
    uint32_t at = (uint32_t)(p->request->hash % p->set_tables->hash_size);
    struct candidate first = candidate_at(p, p->set_tables->hash[at]), c = first;
    uint32_t places =
        8 * p->set->member_count < p->set_tables->hash_size ? 8 * p->set->member_count : p->set_tables->hash_size;
    for (uint32_t i = 0; i < places; i++) {
        c = candidate_at(p, p->set_tables->hash[at]);
        *rank = assess_member(p, c);
        if (*rank == GOOD && !declines_key(p, c))
            return c;
        at = at + 1 < p->set_tables->hash_size ? at + 1 : 0;
    }
    return find_best_from(p, first.member, rank);
}

/* A member that was ejected only for the statuses of its responses still answers, and has its clients' sessions. */
static bool keeps_sessions(struct pick *p, struct candidate c, enum rank *rank) {
    *rank = assess_member(p, c);
    return *rank == GOOD || (*rank == EJECTED && (c.backend->flags & ZL_BACKEND_LAST_RESORT) == 0 &&
                             load_counter(&c.state->last_reason) == ZL_REASON_BAD_STATUS);
}

static struct candidate choose_member(struct pick *p, enum rank *rank) {
    if (p->set->member_count == 1)
        return find_best_from(p, 0, rank);
    for (uint32_t i = 0; p->request->sticky_key != 0 && i < p->set->member_count; i++) {
        struct candidate c = candidate_at(p, i);
        if (c.backend->key == p->request->sticky_key && keeps_sessions(p, c, rank))
            return c;
    }
    switch ((enum zl_lb)p->set->lb) {
    case ZL_LB_ROUND_ROBIN: return pick_round_robin(p, rank);
    case ZL_LB_LEAST_CONN:  return pick_least_conn(p, rank);
    case ZL_LB_P2C_EWMA:    return has_sites(p) ? pick_among_sites(p, rank) : pick_p2c(p, rank);
    case ZL_LB_HASH:        return pick_hash(p, rank);
    case ZL_LB_RANDOM:      return pick_random(p, rank);
    }
    return find_best_from(p, 0, rank); /* unreachable: zl_snapshot_check refuses other rules */
}

uint32_t zl_balance_pick(struct zl_balance *b, const struct zl_balance_request *request) {
    struct pick p = {.b = b,
                     .request = request,
                     .set = &b->snapshot->sets[request->set],
                     .set_tables = &b->balance_tables[request->set]};
    enum rank rank;
    if (p.set->member_count == 0)
        return ZL_BALANCE_NONE;
    struct candidate c = choose_member(&p, &rank);
    return rank == FULL ? ZL_BALANCE_FULL : p.b->snapshot->members[p.set->member_first + c.member].backend;
}
