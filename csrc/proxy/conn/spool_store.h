/* SPDX-License-Identifier: Apache-2.0 */
/* Where the spools of a worker keep their bytes (spool.h): a budget of memory, and one unlinked file. A separate thread
 * does all I/O of the file, so that a slow disk stalls no data thread. */
#ifndef ZL_PROXY_SPOOL_STORE_H
#define ZL_PROXY_SPOOL_STORE_H

#include <pthread.h>
#include <stdbool.h>

#include "base/list.h"
#include "zl/counters.h"

#define ZL_SPOOL_EXTENT_BYTES ((uint32_t)256 << 10) /* the unit in which the file is used, counted and freed */
#define ZL_SPOOL_CLIENTS      4096u                 /* clients whose addresses have the same hash use one share */

enum zl_spool_task {
    ZL_SPOOL_IDLE,
    ZL_SPOOL_WRITE,   /* append `bytes` to the chain */
    ZL_SPOOL_READ,    /* move the first bytes of the chain to `bytes` */
    ZL_SPOOL_RELEASE, /* free the chain */
};

/* The extents of one spool, in the order of their bytes. Extents are numbered from 1; 0: none. */
struct zl_spool_chain {
    uint32_t first, last;
    uint32_t read_at, write_at; /* offsets in `first` and `last` */
};

/* Where finished jobs return to a data thread. */
struct zl_spool_inbox {
    struct zl_list jobs; /* guarded by the store's lock */
    int wake_fd;         /* eventfd; borrowed */
};

/* The disk's work for one spool. It belongs to the store from zl_spool_store_submit to zl_spool_store_collect. */
struct zl_spool_job {
    struct zl_list node;
    struct zl_spool_inbox *inbox;
    struct zl_spool_chain chain;
    uint8_t *bytes; /* borrowed */
    uint32_t count;
    uint8_t task;    /* enum zl_spool_task */
    bool has_failed; /* a failed write leaves the chain's content unchanged */
};

struct zl_spool_store {
    uint64_t memory_max_bytes;
    /* Written by all data threads; relaxed, because they are only compared. */
    _Atomic uint64_t memory_bytes;
    _Atomic uint64_t client_bytes[ZL_SPOOL_CLIENTS]; /* in memory and on disk */
    /* The budget of all workers together; 0: there is no file. The main thread stores it (release) after the fields
     * below, and data threads load it (acquire) before they submit a job. */
    _Atomic uint64_t disk_max_bytes;
    uint64_t reserve_bytes; /* of the file system stay free */
    int fd;
    /* Used only by the thread that does the jobs. */
    void *counters;
    zl_counter *disk_bytes; /* this worker's part of the budget, in the counters memory */
    uint32_t *next;         /* by extent: the next one of its chain, or of the free ones; owned */
    uint32_t free, used;    /* the first free extent; the highest one that was ever used */
    /* Guarded by `lock`. */
    pthread_mutex_t lock;
    pthread_cond_t has_jobs;
    struct zl_list jobs;
    bool is_ending;
    bool has_thread;
    pthread_t thread;
};

/* Return a store without a file, or NULL. The caller owns it. `first_block`: of this worker in `counters`. */
struct zl_spool_store *zl_spool_store_new(uint64_t memory_max_bytes, void *counters, uint32_t first_block);

/* Start the thread that does the jobs. Returns 0 or ZL_EIO. Without it, call zl_spool_store_work. */
int zl_spool_store_start(struct zl_spool_store *store);

/* End the thread and free the store. Accepts NULL. */
void zl_spool_store_free(struct zl_spool_store *store);

/* Use this file from now on. Takes over `fd`, and closes it if the store has a file already. */
void zl_spool_store_set_file(struct zl_spool_store *store, int fd, uint64_t max_bytes, uint64_t reserve_bytes);

void zl_spool_store_submit(struct zl_spool_store *store, struct zl_spool_job *job);

/* Do the oldest job. Returns false if there is none. */
bool zl_spool_store_work(struct zl_spool_store *store);

/* Move the finished jobs of this inbox to `jobs`, which need not be initialised. */
void zl_spool_store_collect(struct zl_spool_store *store, struct zl_spool_inbox *inbox, struct zl_list *jobs);

#endif
