/* SPDX-License-Identifier: Apache-2.0 */
/* Decides whether an endpoint has a rush, and how many of its requests may wait for the app meanwhile. Pure.
 *
 *   calm ── a slow answer, or a client leaves ──► watching ── the app falls behind, and most clients leave ──► limiting
 *
 * A wait lasts from sending a request to the head of its response. An app has fallen behind when even its fastest
 * answers take longer and longer, while more and more requests are open.
 *
 * A limit starts when the fastest answers have become slower for 3 s, more requests arrive and more clients leave than
 * the app answers, and it serves less than half as many clients as it can. If clients wait for 7 s or more, the app
 * must also answer well after they have left, or they must keep leaving for twice that time.
 *
 * The app then gets as many requests at once as it answers in about 0.5 s; more if its clients wait long, or if its
 * throughput falls. Once 200 clients in a row have left within 9 s, waiting requests are refused for 45 s.
 *
 * A limit can cost answers that clients would have got without it: in 1.8 % of the workloads of rush_search_test.c,
 * over 1 % fewer clients are served. These rules keep that rare:
 * - It starts only when more clients leave than the app answers.
 * - It applies only to the kinds of requests that lose clients or fall behind: others may not need the same workers.
 * - A client that waits longer than the others did is patient. Its request is sent, whatever the limit is.
 * - Requests are refused only after many clients were left to wait, and none was patient.
 * - It ends when it sheds hardly any request, or when new replicas can answer the demand. */
#ifndef ZL_PROXY_RUSH_H
#define ZL_PROXY_RUSH_H

#include <stdbool.h>
#include <stdint.h>

#include "base/str.h"

#define ZL_RUSH_SLOW_NS    UINT64_C(250000000) /* a faster answer has waited in no queue that matters */
#define ZL_RUSH_LEFT_NS    UINT64_C(500000000) /* a client that leaves earlier has not given up waiting */
#define ZL_RUSH_WAIT_MS    3000u               /* for a slot; then a request may get a stale response or a 503 */
#define ZL_RUSH_SLOT_AGE_S 10u                 /* a request that waits longer, such as a long poll, holds no slot */
#define ZL_RUSH_KINDS      127u

enum zl_rush_stage { ZL_RUSH_CALM, ZL_RUSH_WATCHING, ZL_RUSH_LIMITING };

/* When a request reached the proxy's queue, and when it was sent to the app. */
struct zl_rush_request {
    uint64_t came_ns, sent_ns;
    bool has_left; /* its client */
    uint8_t kind;
};

/* What has happened since the last decision. */
struct zl_rush_window {
    uint64_t start_ns;
    uint32_t heads;   /* slow ones; while limiting, all */
    uint32_t served;  /* watching: heads whose clients were still there */
    uint32_t fast;    /* watching */
    uint32_t left;    /* clients that gave up, and timeouts */
    uint32_t old;     /* limiting: heads of requests from before settled_ns whose clients have left */
    uint32_t samples; /* limiting: waits of requests that were sent since settled_ns */
    uint32_t prompt;  /* of `samples`, within the target */
    double fastest_s; /* of `heads`; while limiting, of `samples` */
    double wait_sum_s;
    bool has_queued;
};

/* What a limit has led to. */
struct zl_rush_point {
    double limit, wait_s, rate;
};

/* What a new worker takes over. */
struct zl_rush_terms {
    double limit;         /* of slots */
    double target_s;      /* the wait that the limit aims at */
    double patient_s;     /* a client that has waited for a slot so long is patient */
    uint64_t refusing_ns; /* until then, requests are refused after ZL_RUSH_WAIT_MS */
};

/* The evidence that one kind of request is overloaded. A kind that is limited stays so. */
struct zl_rush_kind {
    float first_s, last_s; /* waits of a row of answers of which none was much faster than the one before */
    uint8_t row;
    uint8_t lost; /* rises with each client that leaves, and falls with each one that is served */
};

struct zl_rush {
    uint8_t stage; /* enum zl_rush_stage */
    struct zl_rush_window window, last;
    double capacity;    /* heads per second */
    uint32_t replicas;  /* that `capacity` stands for; 0: not counted yet */
    double demand;      /* moving average of the requests per second, */
    uint64_t demand_ns; /* at the last request */
    /* Of all clients; while limiting, of the patient ones. */
    double lost;         /* rises with each client that leaves, and falls with each answer */
    double left_after_s; /* moving average of how long they waited before they left */
    double wasted_s;     /* the wait of the last answer whose client had left */
    uint64_t losing_ns;  /* since when `lost` is high */
    struct zl_rush_kind kinds[ZL_RUSH_KINDS];
    /* Watching: the start of the present rise, and its course. */
    double base_s, peak_s;
    uint64_t base_open, peak_ns;
    uint32_t rises;
    bool is_behind;
    bool is_wasting;           /* in the last window, the app served far fewer clients than it can */
    uint64_t served_ns;        /* when a client was last served */
    uint32_t unserved, probes; /* since then: clients that have left, and those whose requests became probes */
    uint32_t late;             /* since then: answers whose clients had left */
    uint64_t probe_ns;         /* of the last probe */
    /* Limiting. */
    struct zl_rush_terms terms;
    double rate; /* moving average of the heads per second */
    struct zl_rush_point before_cuts;
    uint32_t cuts;       /* of the limit, in a row */
    uint32_t minute;     /* of the last decision */
    bool is_settled;     /* the app has worked off the requests from before the limit */
    uint64_t settled_ns; /* since when; before that, the start of the limit */
    uint64_t met_ns;     /* when the wait was last within the target; at first, settled_ns */
    uint64_t needed_ns;  /* when the limit last shed enough requests to be needed */
    double shed;         /* rises with each request that is shed, and falls with each one that is sent */
    uint64_t hasty_ns;   /* since then no client was patient, */
    uint32_t hasty;      /* and so many were shed */
    /* Requests that wait for the app, by the second in which they were sent. */
    struct {
        uint32_t second, count;
    } slots[ZL_RUSH_SLOT_AGE_S];
};

/* The endpoint's backends at the moment. */
struct zl_rush_backends {
    uint64_t open; /* requests at all of them, including those whose clients have left */
    uint32_t count;
    uint32_t minute; /* of the wall clock, which all nodes have in common */
};

/* Record the head of a response; a client that has given up waiting for it, or a timeout. */
void zl_rush_note_head(struct zl_rush *r, struct zl_rush_request request, uint64_t now_ns);
void zl_rush_note_left(struct zl_rush *r, struct zl_rush_request request, uint64_t now_ns);

/* Return a hash of the method and the route: the path without IDs and titles. */
uint8_t zl_rush_kind_of(uint8_t method, struct zl_str target);

enum zl_rush_admission { ZL_RUSH_HAS_SLOT, ZL_RUSH_NEEDS_NO_SLOT, ZL_RUSH_MUST_WAIT };

/* Record a new request, and take a slot for it if it needs one and one is free. */
enum zl_rush_admission zl_rush_admit(struct zl_rush *r, uint8_t kind, uint64_t now_ns);

/* Record that a waiting request ends without a slot; that it is sent because its client is patient. */
void zl_rush_note_shed(struct zl_rush *r, uint64_t now_ns);
void zl_rush_note_patient(struct zl_rush *r, uint64_t now_ns);

/* Must a request that waits for a slot since `came_ns` be sent? Must it be refused? */
bool zl_rush_is_patient(const struct zl_rush *r, uint64_t came_ns, uint64_t now_ns);
bool zl_rush_is_hopeless(const struct zl_rush *r, uint64_t came_ns, uint64_t now_ns);

/* A client has left. Return whether its request becomes a probe, whose cancellation the app does not learn. Node.js
 * works on a cancelled request but does not answer it, so only probes show its queue once all clients leave. */
bool zl_rush_take_probe(struct zl_rush *r, uint64_t now_ns);

/* Record the number of backends. New ones raise the capacity and the limit in proportion. The waits would show that
 * only after the old backends have worked off their queues, and the new ones would be idle until then. */
void zl_rush_note_replicas(struct zl_rush *r, uint32_t count, uint64_t now_ns);

/* Would zl_rush_decide decide anything? */
bool zl_rush_is_due(const struct zl_rush *r, uint64_t now_ns);

/* Change the stage or the limit. Call it when it is due. */
void zl_rush_decide(struct zl_rush *r, struct zl_rush_backends backends, uint64_t now_ns);

/* Continue the limit of an earlier worker. */
void zl_rush_resume(struct zl_rush *r, struct zl_rush_terms terms, uint64_t now_ns);

/* Return whether another request may be sent. Each one takes a slot, and frees it with the time at which it took it. */
bool zl_rush_has_slot(const struct zl_rush *r, uint64_t now_ns);
void zl_rush_take_slot(struct zl_rush *r, uint64_t now_ns);
void zl_rush_free_slot(struct zl_rush *r, uint64_t taken_ns);

#endif
