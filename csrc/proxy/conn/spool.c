/* SPDX-License-Identifier: Apache-2.0 */
/* A spool has at most one job at the store, and takes no bytes meanwhile. So the disk's speed limits the fast side, and
 * few blocks are on their way to the disk. The store's budget of memory counts `front`, and the blocks that could not
 * be written. */
#include "proxy/conn/spool.h"

#include <string.h>
#include <time.h>

#include "proxy/thread/thread.h"
#include "zl/err.h"

#define FRONT_MAX_BYTES ((size_t)1 << 20) /* if there is a file: leaves the memory to many short bodies */
#define WRITES_MAX      8u                /* of a thread, each with the largest block */
#define CLIENT_SHARE    4u                /* a client may use a quarter of the space */
#define FEW_SPOOLS      32u               /* of a thread; these may take large portions */
#define PORTION_BYTES   ((size_t)64 << 10)
#define FINI_WAIT_MS    1000

static uint64_t load_bytes(_Atomic uint64_t *bytes) { return atomic_load_explicit(bytes, memory_order_relaxed); }

/* `change` may have wrapped around, to subtract. */
static void count_memory(struct zl_thread *t, uint64_t change) {
    atomic_fetch_add_explicit(&t->shared->spool_store->memory_bytes, change, memory_order_relaxed);
}

static void count_bytes(struct zl_thread *t, struct zl_spool *s, uint64_t change) {
    s->len += change;
    atomic_fetch_add_explicit(&t->shared->spool_store->client_bytes[s->client], change, memory_order_relaxed);
    zl_count(&t->counters->buffer_bytes, change);
}

static uint64_t disk_max_bytes(const struct zl_thread *t) {
    return atomic_load_explicit(&t->shared->spool_store->disk_max_bytes, memory_order_acquire);
}

static void submit_job(struct zl_thread *t, struct zl_spool *s, enum zl_spool_task task, uint8_t *bytes, size_t count) {
    s->job.task = (uint8_t)task;
    s->job.bytes = bytes;
    s->job.count = (uint32_t)count;
    t->spools->jobs++;
    t->spools->writes += task == ZL_SPOOL_WRITE;
    zl_spool_store_submit(t->shared->spool_store, &s->job);
}

/* The bytes in `back` stay in memory. */
static void keep_back(struct zl_thread *t, struct zl_spool *s) {
    s->is_back_kept = true;
    count_memory(t, s->back.capacity);
    zl_count(&t->counters->buffer_unwritten, 1);
}

static void drop_back(struct zl_thread *t, struct zl_spool *s) {
    if (s->is_back_kept)
        count_memory(t, -(uint64_t)s->back.capacity);
    s->is_back_kept = false;
    zl_pending_drop(&s->back, &t->blocks);
}

size_t zl_spool_portion_bytes(const struct zl_thread *t) {
    return t->spools->slab.in_use <= FEW_SPOOLS && t->pressure == ZL_PRESSURE_NONE ? PORTION_BYTES : ZL_READ_MIN_BYTES;
}

/* Start to read if the next bytes are on the disk. */
static void load_next(struct zl_thread *t, struct zl_spool *s) {
    if (s->job.task != ZL_SPOOL_IDLE || s->disk_bytes == 0 || s->front.len + s->loaded.len > 0 || s->is_broken)
        return;
    size_t portion = zl_spool_portion_bytes(t), count = s->disk_bytes < portion ? (size_t)s->disk_bytes : portion;
    uint8_t *into = zl_pending_reserve(&s->loaded, &t->blocks, count);
    s->is_broken = into == NULL;
    if (into != NULL)
        submit_job(t, s, ZL_SPOOL_READ, into, count);
}

/* Free a spool without an owner and without a job, or first let the store free its extents. */
static void release_spool(struct zl_thread *t, struct zl_spool *s) {
    zl_pending_drop(&s->loaded, &t->blocks);
    drop_back(t, s);
    if (s->job.chain.first != 0) {
        submit_job(t, s, ZL_SPOOL_RELEASE, NULL, 0);
        return;
    }
    zl_slab_free(&t->spools->slab, s);
    if (t->spools->slab.in_use == 0)
        zl_pending_drop(&t->spools->spare, &t->blocks);
}

static void finish_job(struct zl_thread *t, struct zl_spool *s) {
    enum zl_spool_task task = (enum zl_spool_task)s->job.task;
    s->job.task = ZL_SPOOL_IDLE;
    t->spools->jobs--;
    t->spools->writes -= task == ZL_SPOOL_WRITE;
    if (s->owner == NULL) {
        release_spool(t, s);
        return;
    }
    if (task == ZL_SPOOL_WRITE && s->job.has_failed) {
        keep_back(t, s);
    } else if (task == ZL_SPOOL_WRITE) {
        s->disk_bytes += s->job.count;
        drop_back(t, s);
    } else if (s->job.has_failed) {
        s->is_broken = true;
    } else {
        s->disk_bytes -= s->job.count;
        s->loaded.len = s->job.count;
    }
    s->wake(t, s->owner);
}

void zl_spools_collect(struct zl_thread *t) {
    struct zl_spools *all = t->spools;
    struct zl_list jobs, *node;
    zl_spool_store_collect(t->shared->spool_store, &all->inbox, &jobs);
    while ((node = zl_list_pop_front(&jobs)) != NULL)
        finish_job(t, ZL_CONTAINER_OF(node, struct zl_spool, job.node));
    for (uint32_t i = all->writes; i < WRITES_MAX && (node = zl_list_pop_front(&all->waiting)) != NULL; i++) {
        struct zl_spool *s = ZL_CONTAINER_OF(node, struct zl_spool, waiting);
        s->has_turn = true;
        s->wake(t, s->owner);
    }
}

bool zl_spool_has_room(struct zl_thread *t, struct zl_spool *s) {
    struct zl_spool_store *store = t->shared->spool_store;
    uint64_t disk_max = disk_max_bytes(t), memory = load_bytes(&store->memory_bytes);
    if (zl_spool_is_waiting(s) || s->back.len > 0 || t->pressure != ZL_PRESSURE_NONE ||
        load_bytes(&store->client_bytes[s->client]) >= (store->memory_max_bytes + disk_max) / CLIENT_SHARE)
        return false;
    s->is_to_front = s->disk_bytes + s->loaded.len == 0 && memory < store->memory_max_bytes &&
                     (disk_max == 0 || s->front.len < FRONT_MAX_BYTES);
    /* Each write may fail, so it needs room in memory, too. */
    if (!s->is_to_front && (disk_max == 0 || memory >= store->memory_max_bytes + store->memory_max_bytes / 2))
        return false;
    bool is_behind = !s->has_turn && !zl_list_is_empty(&t->spools->waiting);
    s->has_turn = false;
    if (!s->is_to_front && (t->spools->writes == WRITES_MAX || is_behind)) {
        zl_list_push_back(&t->spools->waiting, &s->waiting);
        return false;
    }
    return zl_pending_reserve(&t->spools->spare, &t->blocks, ZL_RECEIVE_BYTES) != NULL;
}

void zl_spool_append(struct zl_thread *t, struct zl_spool *s, const uint8_t *bytes, size_t count) {
    if (count == 0)
        return;
    count_bytes(t, s, count);
    if (s->is_to_front && zl_queue_append(&s->front, &t->blocks, bytes, count) == ZL_OK) {
        count_memory(t, count);
        return;
    }
    if (zl_pending_append(&s->back, &t->blocks, bytes, count) != ZL_OK) {
        s->back = t->spools->spare;
        t->spools->spare = (struct zl_pending){0};
        memcpy(s->back.base, bytes, count);
        s->back.len = (uint32_t)count;
    }
    if (s->is_to_front)
        keep_back(t, s);
    else
        submit_job(t, s, ZL_SPOOL_WRITE, s->back.base, count);
}

static size_t copy_first(const struct zl_pending *from, uint8_t *into, size_t max_bytes) {
    size_t count = from->len < max_bytes ? from->len : max_bytes;
    memcpy(into, zl_pending_first(from), count);
    return count;
}

ssize_t zl_spool_take(struct zl_thread *t, struct zl_spool *s, uint8_t *into, size_t max_bytes) {
    size_t count = 0;
    if (s->front.len > 0) {
        count = zl_queue_take(&s->front, &t->blocks, into, max_bytes);
        count_memory(t, -(uint64_t)count);
    } else if (s->loaded.len > 0) {
        count = copy_first(&s->loaded, into, max_bytes);
        zl_pending_consume(&s->loaded, &t->blocks, count);
    } else if (s->disk_bytes == 0 && s->is_back_kept) {
        count = copy_first(&s->back, into, max_bytes);
        if (count == s->back.len)
            drop_back(t, s);
        else
            zl_pending_consume(&s->back, &t->blocks, count);
    }
    count_bytes(t, s, -(uint64_t)count);
    load_next(t, s);
    return count == 0 && s->is_broken ? -1 : (ssize_t)count;
}

struct zl_spool *zl_spool_new(struct zl_thread *t, uint64_t client, zl_spool_call *wake, void *owner) {
    struct zl_spool *s = zl_slab_alloc(&t->spools->slab);
    if (s == NULL)
        return NULL;
    *s = (struct zl_spool){
        .job.inbox = &t->spools->inbox, .wake = wake, .owner = owner, .client = (uint32_t)(client % ZL_SPOOL_CLIENTS)};
    zl_list_init(&s->waiting);
    return s;
}

void zl_spool_free(struct zl_thread *t, struct zl_spool *s) {
    count_bytes(t, s, -s->len);
    count_memory(t, -(uint64_t)s->front.len);
    zl_queue_drop(&s->front, &t->blocks);
    zl_list_remove(&s->waiting);
    s->owner = NULL;
    if (s->job.task == ZL_SPOOL_IDLE)
        release_spool(t, s);
}

void zl_spools_init(struct zl_thread *t) {
    struct zl_spools *all = t->spools;
    zl_slab_init(&all->slab, sizeof(struct zl_spool));
    all->slab.memory = &t->shared->memory_limit.memory;
    zl_list_init(&all->inbox.jobs);
    zl_list_init(&all->waiting);
}

void zl_spools_fini(struct zl_thread *t) {
    for (int ms = 0; t->spools->jobs > 0 && ms < FINI_WAIT_MS; ms++) {
        nanosleep(&(struct timespec){.tv_nsec = 1000000}, NULL);
        zl_spools_collect(t);
    }
    if (t->spools->jobs == 0) /* otherwise the disk hangs, and the process is about to exit */
        zl_slab_fini(&t->spools->slab);
}
