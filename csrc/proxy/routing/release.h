/* SPDX-License-Identifier: Apache-2.0 */
/* Decides how many held requests a backend gets at a time while a service's replicas start. Without a limit, the
 * first replica would get all of them, and work for clients that have left while the later replicas are idle.
 *
 * The limit must not hold requests for ever: the released ones may be long polls, or the app may need far more open
 * requests to keep up with its clients. So the limit doubles whenever the queue does not shrink fast enough. */
#ifndef ZL_PROXY_RELEASE_H
#define ZL_PROXY_RELEASE_H

#include <stdatomic.h>
#include <stdbool.h>
#include <stdint.h>

#define ZL_RELEASE_DEFAULT_LIMIT 10u
#define ZL_RELEASE_FIRST_MS      3000u /* between checks of the queue, and after a new backend: others may follow it */
#define ZL_RELEASE_NEXT_MS       1000u /* between checks once the limit has grown */
/* Replaces ZL_RELEASE_FIRST_MS while further backends are starting: a request that was sent cannot move to them. Half
 * of the default time limit of a hold. */
#define ZL_RELEASE_GROWING_MS 15000u
#define ZL_RELEASE_EMPTY_MS   24000u /* the queue shrinks fast enough if it would be empty within this time */

/* One endpoint's release. All threads read and write it, with relaxed order: the thread that replaces `checked_ns`
 * writes the rest, and a reader that sees a mix of two checks only uses the earlier limit once more. */
struct zl_release {
    _Atomic uint64_t checked_ns;
    _Atomic uint32_t held;      /* after the last check */
    _Atomic uint32_t backends;  /* the most so far; 0: the release has not started */
    _Atomic uint32_t doublings; /* of the limit */
};

/* An endpoint's queue at the moment. */
struct zl_release_queue {
    uint32_t held, backends;
    uint32_t limit;  /* of the snapshot; 0: the default */
    bool is_growing; /* further backends are starting */
};

/* The endpoint holds its first request: forget the release before. */
void zl_release_reset(struct zl_release *release);

/* Return how many released requests may wait for the answer of one backend now. */
uint32_t zl_release_limit(struct zl_release *release, struct zl_release_queue queue, uint64_t now_ns);

#endif
