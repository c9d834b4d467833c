/* SPDX-License-Identifier: Apache-2.0 */
/* A queue of bytes between a fast side and a slow one: in memory first, then on disk (spool_store.h). A spool that has
 * no space only reports that it has no room. It never loses a byte that it has taken, unless the disk cannot be read.
 */
#ifndef ZL_PROXY_SPOOL_H
#define ZL_PROXY_SPOOL_H

#include <sys/types.h>

#include "loop/pending.h"
#include "loop/queue.h"
#include "proxy/conn/spool_store.h"

struct zl_thread;

/* Called when a spool may have room or bytes again. It must not free a spool. */
typedef void zl_spool_call(struct zl_thread *t, void *owner);

/* The order of the bytes is: front, loaded, the disk, back. */
struct zl_spool {
    struct zl_spool_job job;
    struct zl_queue front;
    struct zl_pending loaded; /* read from the disk */
    struct zl_pending back;   /* being written; or the write has failed */
    struct zl_list waiting;   /* in spools->waiting */
    zl_spool_call *wake;
    void *owner;  /* NULL: the spool is freed when the disk is done with it */
    uint64_t len; /* all bytes */
    uint64_t disk_bytes;
    uint32_t client;  /* index of the client's share */
    bool is_to_front; /* where zl_spool_has_room has found room */
    bool has_turn;    /* the spool has waited, and may write before those that still do */
    bool is_back_kept;
    bool is_broken; /* reading has failed */
};

/* The spools of one thread. */
struct zl_spools {
    struct zl_slab slab;
    struct zl_spool_inbox inbox;
    struct zl_list waiting;  /* spools that wait for their turn to write */
    struct zl_pending spare; /* an empty block, so that zl_spool_append cannot fail */
    uint32_t jobs, writes;   /* at the store */
};

void zl_spools_init(struct zl_thread *t);

/* Handle the jobs that the store has finished, and wake spools that may write now. Call it in each turn while
 * spools->slab.in_use is above 0. */
void zl_spools_collect(struct zl_thread *t);

/* Is there work for zl_spools_collect that no event will announce? */
static inline bool zl_spools_are_ready(const struct zl_spools *all) {
    return !zl_list_is_empty(&all->waiting) && all->writes == 0;
}

/* Wait for the store's jobs, and free everything. All spools must have been freed. */
void zl_spools_fini(struct zl_thread *t);

/* Return an empty spool that the caller owns, or NULL. `client`: a hash of the client's address. */
struct zl_spool *zl_spool_new(struct zl_thread *t, uint64_t client, zl_spool_call *wake, void *owner);
void zl_spool_free(struct zl_thread *t, struct zl_spool *s);

/* Return whether one zl_spool_append may follow. If not, zl_spool_is_waiting tells whether that is temporary. */
bool zl_spool_has_room(struct zl_thread *t, struct zl_spool *s);

/* Copy at most ZL_RECEIVE_BYTES to the end. */
void zl_spool_append(struct zl_thread *t, struct zl_spool *s, const uint8_t *bytes, size_t count);

/* Move the first bytes, at most `max_bytes`, to `into`. Returns how many; 0: they are on their way from the disk, or
 * there are none; -1: they are lost. */
ssize_t zl_spool_take(struct zl_thread *t, struct zl_spool *s, uint8_t *into, size_t max_bytes);

/* Return how many bytes to take at once. Each slow receiver makes us keep about twice as much in memory. */
size_t zl_spool_portion_bytes(const struct zl_thread *t);

/* Does the spool wait for the disk? Then its owner will be woken. */
static inline bool zl_spool_is_waiting(const struct zl_spool *s) {
    return s->job.task != ZL_SPOOL_IDLE || !zl_list_is_empty(&s->waiting);
}

/* Return the memory that the spool's bytes use; 0 for NULL. */
static inline uint64_t zl_spool_memory_bytes(const struct zl_spool *s) {
    return s == NULL ? 0 : s->front.len + s->loaded.capacity + s->back.capacity;
}

#endif
