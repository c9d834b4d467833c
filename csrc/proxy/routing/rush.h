/* SPDX-License-Identifier: Apache-2.0 */
/* Decides whether an endpoint has a rush, and how many of its requests may wait for the app meanwhile. Pure.
 *
 *   calm ── a slow answer, or a client leaves ──► watching ── the app falls behind, and clients leave ──► limiting
 *
 * All times are waits from sending a request to the head of its response. An app has fallen behind when even its
 * fastest answers take longer and longer, while more and more requests are open. Long polling, a slow report beside
 * fast pages and a cold start lack one of these signs, and patient clients do not leave. */
#ifndef ZL_PROXY_RUSH_H
#define ZL_PROXY_RUSH_H

#include <stdbool.h>
#include <stdint.h>

#define ZL_RUSH_SLOW_NS    UINT64_C(250000000) /* a faster answer has waited in no queue that matters */
#define ZL_RUSH_LEFT_NS    UINT64_C(500000000) /* a client that leaves earlier has not given up waiting */
#define ZL_RUSH_SLOT_AGE_S 10u                 /* a request that waits longer, such as a long poll, frees its slot */

enum zl_rush_stage { ZL_RUSH_CALM, ZL_RUSH_WATCHING, ZL_RUSH_LIMITING };

/* What has happened since the last decision. */
struct zl_rush_window {
    uint64_t start_ns;
    uint32_t heads;   /* slow ones; while limiting, all */
    uint32_t fast;    /* watching */
    uint32_t left;    /* clients that gave up, and timeouts */
    uint32_t samples; /* limiting: heads of requests that were sent since settled_ns, without long polls */
    double fastest_s; /* of `heads` */
    double wait_sum_s;
    bool has_queued;
};

/* What a limit has led to. */
struct zl_rush_point {
    double limit, wait_s, rate;
};

struct zl_rush {
    uint8_t stage; /* enum zl_rush_stage */
    struct zl_rush_window window, last;
    double capacity;   /* heads per second */
    double patience_s; /* how long the last client waited before it left */
    /* Watching: the start of the present rise, and its course. */
    double base_s, peak_s;
    uint64_t base_open, peak_ns;
    uint32_t rises;
    bool is_behind;
    /* Limiting. */
    double limit;    /* of slots */
    double target_s; /* the wait that the limit aims at */
    struct zl_rush_point before_cuts;
    uint32_t cuts;       /* of the limit, in a row */
    uint32_t minute;     /* of the last decision */
    bool is_settled;     /* the app has worked off the requests from before the limit */
    uint64_t settled_ns; /* since when; before that, the start of the limit */
    uint64_t queued_ns;  /* when the last request found no slot */
    /* Requests that wait for the app, by the second in which they were sent. */
    struct {
        uint32_t second, count;
    } slots[ZL_RUSH_SLOT_AGE_S];
};

/* The endpoint's backends at the moment. */
struct zl_rush_backends {
    uint64_t open; /* requests at all of them, including those whose clients have left */
    uint32_t count;
    bool are_cold;   /* they have just started or woken */
    uint32_t minute; /* of the wall clock, which all nodes have in common */
};

/* Record the head of a response; a client that has given up, or a timeout. */
void zl_rush_note_head(struct zl_rush *r, uint64_t sent_ns, uint64_t now_ns);
void zl_rush_note_left(struct zl_rush *r, uint64_t sent_ns, uint64_t now_ns);

/* Record that a request waits for a slot. */
void zl_rush_note_queued(struct zl_rush *r, uint64_t now_ns);

/* Would zl_rush_decide decide anything? */
bool zl_rush_is_due(const struct zl_rush *r, uint64_t now_ns);

/* Change the stage or the limit. Call it when it is due. */
void zl_rush_decide(struct zl_rush *r, struct zl_rush_backends backends, uint64_t now_ns);

/* Continue the limit of an earlier worker. */
void zl_rush_resume(struct zl_rush *r, double limit, double target_s, uint64_t now_ns);

/* Return whether another request may be sent. Each one takes a slot, and frees it with the time at which it took it. */
bool zl_rush_has_slot(const struct zl_rush *r, uint64_t now_ns);
void zl_rush_take_slot(struct zl_rush *r, uint64_t now_ns);
void zl_rush_free_slot(struct zl_rush *r, uint64_t taken_ns);

#endif
