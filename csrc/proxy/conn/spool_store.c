/* SPDX-License-Identifier: Apache-2.0 */
/* The file is a set of extents, which are chained as in a file allocation table. A freed extent becomes a hole: the
 * disk gets its space back, and the kernel drops pages that it has not written yet, so most bytes never reach the disk.
 *
 * Each worker has its own file, which ends with the worker. They share one budget by their counters. */
#include "proxy/conn/spool_store.h"

#include <fcntl.h>
#include <stdlib.h>
#include <sys/statfs.h>
#include <time.h>
#include <unistd.h>

#include "base/clock.h"
#include "zl/err.h"

#define STACK_BYTES ((size_t)256 << 10)
#define STOP_NS     ZL_NS_PER_S /* a thread that hangs in the disk ends with the process */

static uint64_t load_counter(zl_counter *c) { return atomic_load_explicit(c, memory_order_relaxed); }

static off_t offset_of(uint32_t extent, uint32_t at) { return (off_t)(extent - 1) * ZL_SPOOL_EXTENT_BYTES + at; }

/* Return the bytes in the files of all workers. */
static uint64_t count_node_bytes(const struct zl_spool_store *store) {
    uint64_t bytes = load_counter(store->disk_bytes);
    for (uint32_t i = 0; i < ZL_COUNTERS_LANES; i++) {
        struct zl_counters_lane *lane = zl_counters_lane_at(store->counters, i);
        if (load_counter(&lane->state) == ZL_LANE_FREE)
            continue;
        zl_counter *other =
            &zl_counters_thread_at(store->counters, (uint32_t)load_counter(&lane->first_block))->buffer_disk_bytes;
        bytes += other != store->disk_bytes ? load_counter(other) : 0;
    }
    return bytes;
}

static bool has_space(struct zl_spool_store *store) {
    struct statfs disk;
    return count_node_bytes(store) + ZL_SPOOL_EXTENT_BYTES <=
               atomic_load_explicit(&store->disk_max_bytes, memory_order_relaxed) &&
           fstatfs(store->fd, &disk) == 0 &&
           (uint64_t)disk.f_bavail * (uint64_t)disk.f_frsize >= store->reserve_bytes + ZL_SPOOL_EXTENT_BYTES;
}

/* Return an unused extent, or 0. */
static uint32_t take_extent(struct zl_spool_store *store) {
    if (!has_space(store))
        return 0;
    uint32_t extent = store->free != 0 ? store->free : ++store->used;
    store->free = store->next[extent];
    store->next[extent] = 0;
    zl_count(store->disk_bytes, ZL_SPOOL_EXTENT_BYTES);
    return extent;
}

/* Free the extent, and return the next one of its chain. */
static uint32_t free_extent(struct zl_spool_store *store, uint32_t extent) {
    uint32_t next = store->next[extent];
    /* A file system without holes keeps the space for the next spool. */
    fallocate(store->fd, FALLOC_FL_PUNCH_HOLE | FALLOC_FL_KEEP_SIZE, offset_of(extent, 0), ZL_SPOOL_EXTENT_BYTES);
    store->next[extent] = store->free;
    store->free = extent;
    zl_count(store->disk_bytes, -(uint64_t)ZL_SPOOL_EXTENT_BYTES);
    return next;
}

static void free_extents(struct zl_spool_store *store, uint32_t first) {
    while (first != 0)
        first = free_extent(store, first);
}

/* Make sure that the chain's last extent has room. */
static bool extend_chain(struct zl_spool_store *store, struct zl_spool_chain *chain) {
    if (chain->last != 0 && chain->write_at < ZL_SPOOL_EXTENT_BYTES)
        return true;
    uint32_t extent = take_extent(store);
    if (extent == 0)
        return false;
    *(chain->last != 0 ? &store->next[chain->last] : &chain->first) = extent;
    chain->last = extent;
    chain->write_at = 0;
    return true;
}

static uint32_t part_bytes(uint32_t left, uint32_t at) {
    return left < ZL_SPOOL_EXTENT_BYTES - at ? left : ZL_SPOOL_EXTENT_BYTES - at;
}

static bool write_bytes(struct zl_spool_store *store, struct zl_spool_job *job) {
    struct zl_spool_chain chain = job->chain;
    uint32_t done = 0;
    while (done < job->count && extend_chain(store, &chain)) {
        ssize_t written = pwrite(store->fd, job->bytes + done, part_bytes(job->count - done, chain.write_at),
                                 offset_of(chain.last, chain.write_at));
        if (written <= 0)
            break;
        done += (uint32_t)written;
        chain.write_at += (uint32_t)written;
    }
    if (done == job->count) {
        job->chain = chain;
        return true;
    }
    uint32_t *added = job->chain.last != 0 ? &store->next[job->chain.last] : &chain.first;
    free_extents(store, *added);
    *added = 0;
    return false;
}

static bool read_bytes(struct zl_spool_store *store, struct zl_spool_job *job) {
    struct zl_spool_chain *chain = &job->chain;
    for (uint32_t done = 0; done < job->count;) {
        ssize_t got = pread(store->fd, job->bytes + done, part_bytes(job->count - done, chain->read_at),
                            offset_of(chain->first, chain->read_at));
        if (got <= 0)
            return false;
        done += (uint32_t)got;
        chain->read_at += (uint32_t)got;
        if (chain->read_at < ZL_SPOOL_EXTENT_BYTES)
            continue;
        chain->first = free_extent(store, chain->first);
        chain->last = chain->first != 0 ? chain->last : 0;
        chain->read_at = 0;
    }
    return true;
}

static void do_job(struct zl_spool_store *store, struct zl_spool_job *job) {
    switch ((enum zl_spool_task)job->task) {
    case ZL_SPOOL_WRITE: job->has_failed = !write_bytes(store, job); return;
    case ZL_SPOOL_READ:  job->has_failed = !read_bytes(store, job); return;
    case ZL_SPOOL_RELEASE:
        free_extents(store, job->chain.first);
        job->chain = (struct zl_spool_chain){0};
        return;
    case ZL_SPOOL_IDLE: return;
    }
}

bool zl_spool_store_work(struct zl_spool_store *store) {
    pthread_mutex_lock(&store->lock);
    struct zl_list *node = zl_list_pop_front(&store->jobs);
    pthread_mutex_unlock(&store->lock);
    if (node == NULL)
        return false;
    struct zl_spool_job *job = ZL_CONTAINER_OF(node, struct zl_spool_job, node);
    do_job(store, job);
    pthread_mutex_lock(&store->lock);
    if (zl_list_is_empty(&job->inbox->jobs)) {
        ssize_t done = write(job->inbox->wake_fd, &(uint64_t){1}, sizeof(uint64_t)); /* EAGAIN: it is readable anyway */
        (void)done;
    }
    zl_list_push_back(&job->inbox->jobs, node);
    pthread_mutex_unlock(&store->lock);
    return true;
}

/* Returns false when the store ends. */
static bool await_jobs(struct zl_spool_store *store) {
    pthread_mutex_lock(&store->lock);
    while (!store->is_ending && zl_list_is_empty(&store->jobs))
        pthread_cond_wait(&store->has_jobs, &store->lock);
    bool is_ending = store->is_ending;
    pthread_mutex_unlock(&store->lock);
    return !is_ending;
}

static void *run_disk_thread(void *store) {
    while (await_jobs(store))
        zl_spool_store_work(store);
    return NULL;
}

void zl_spool_store_submit(struct zl_spool_store *store, struct zl_spool_job *job) {
    pthread_mutex_lock(&store->lock);
    zl_list_push_back(&store->jobs, &job->node);
    pthread_mutex_unlock(&store->lock);
    pthread_cond_signal(&store->has_jobs);
}

void zl_spool_store_collect(struct zl_spool_store *store, struct zl_spool_inbox *inbox, struct zl_list *jobs) {
    pthread_mutex_lock(&store->lock);
    zl_list_take_all(&inbox->jobs, jobs);
    pthread_mutex_unlock(&store->lock);
}

void zl_spool_store_set_file(struct zl_spool_store *store, int fd, uint64_t max_bytes, uint64_t reserve_bytes) {
    if (store->fd != -1 || (store->next = calloc(max_bytes / ZL_SPOOL_EXTENT_BYTES + 1, sizeof *store->next)) == NULL) {
        close(fd);
        return;
    }
    store->fd = fd;
    store->reserve_bytes = reserve_bytes;
    atomic_store_explicit(&store->disk_max_bytes, max_bytes, memory_order_release);
}

struct zl_spool_store *zl_spool_store_new(uint64_t memory_max_bytes, void *counters, uint32_t first_block) {
    struct zl_spool_store *store = calloc(1, sizeof *store);
    if (store == NULL)
        return NULL;
    store->memory_max_bytes = memory_max_bytes;
    store->fd = -1;
    store->counters = counters;
    store->disk_bytes = &zl_counters_thread_at(counters, first_block)->buffer_disk_bytes;
    pthread_mutex_init(&store->lock, NULL);
    pthread_cond_init(&store->has_jobs, NULL);
    zl_list_init(&store->jobs);
    return store;
}

int zl_spool_store_start(struct zl_spool_store *store) {
    pthread_attr_t attributes;
    pthread_attr_init(&attributes);
    pthread_attr_setstacksize(&attributes, STACK_BYTES);
    store->has_thread = pthread_create(&store->thread, &attributes, run_disk_thread, store) == 0;
    pthread_attr_destroy(&attributes);
    return store->has_thread ? ZL_OK : ZL_EIO;
}

void zl_spool_store_free(struct zl_spool_store *store) {
    if (store == NULL)
        return;
    pthread_mutex_lock(&store->lock);
    store->is_ending = true;
    pthread_mutex_unlock(&store->lock);
    pthread_cond_signal(&store->has_jobs);
    uint64_t until_ns = zl_clock_read_ns(CLOCK_REALTIME) + STOP_NS;
    const struct timespec until = {(time_t)(until_ns / ZL_NS_PER_S), (long)(until_ns % ZL_NS_PER_S)};
    if (store->has_thread && pthread_timedjoin_np(store->thread, NULL, &until) != 0)
        return;
    if (store->fd != -1)
        close(store->fd);
    pthread_mutex_destroy(&store->lock);
    pthread_cond_destroy(&store->has_jobs);
    free(store->next);
    free(store);
}
