/* SPDX-License-Identifier: Apache-2.0 */
/* Lays out the counters memory. It reserves much address space but few pages of memory, because only used counters are
 * ever written. So loops over it check the keys first. */
#include "proxy/formats/counters.h"

#include <unistd.h>

#include "base/clock.h"
#include "proxy/formats/shared_memory.h"

#define PAGE     4096u
#define NO_BLOCK UINT32_MAX

static uint64_t round_up(uint64_t bytes) { return (bytes + PAGE - 1) / PAGE * PAGE; }

static struct zl_counters_header compute_layout(uint32_t threads) {
    struct zl_counters_header h = {
        .magic = ZL_COUNTERS_MAGIC,
        .version = ZL_COUNTERS_VERSION,
        .header_bytes = sizeof h,
        .threads = threads,
        .endpoint_slots = ZL_COUNTERS_ENDPOINT_SLOTS,
        .backend_slots = ZL_COUNTERS_BACKEND_SLOTS,
        .latency_buckets = ZL_LATENCY_BUCKETS,
        .latency_steps = ZL_LATENCY_STEPS,
        .lanes = ZL_COUNTERS_LANES,
        .lane_stride = sizeof(struct zl_counters_lane),
        .backend_stride = sizeof(struct zl_counters_backend),
        .endpoint_stride = sizeof(struct zl_counters_endpoint),
        .upstream_stride = sizeof(struct zl_counters_upstream),
    };
    h.lanes_offset = sizeof h;
    h.endpoint_keys_offset = round_up(h.lanes_offset + (uint64_t)h.lanes * h.lane_stride);
    h.backends_offset = round_up(h.endpoint_keys_offset + h.endpoint_slots * sizeof(zl_counter));
    h.threads_offset = round_up(h.backends_offset + h.backend_slots * h.backend_stride);
    h.endpoints_offset = round_up(sizeof(struct zl_counters_thread));
    h.upstreams_offset = round_up(h.endpoints_offset + h.endpoint_slots * h.endpoint_stride);
    h.thread_stride = round_up(h.upstreams_offset + h.backend_slots * h.upstream_stride);
    h.size_bytes = h.threads_offset + h.threads * h.thread_stride;
    return h;
}

int zl_counters_create(uint32_t threads) {
    struct zl_counters_header h = compute_layout(threads);
    return zl_shared_memory_create("zlayer-counters", &h, sizeof h, h.size_bytes);
}

void *zl_counters_map(int fd, size_t *bytes) {
    struct zl_counters_header *found = zl_shared_memory_map(fd, sizeof *found, bytes);
    if (found == NULL)
        return NULL;
    /* This build reads only its own version, whose layout depends on the number of threads alone. */
    struct zl_counters_header h = compute_layout(found->threads);
    if (h.threads > 0 && h.threads <= ZL_COUNTERS_MAX_BLOCKS && *bytes == h.size_bytes && found->magic == h.magic &&
        found->version == h.version && found->size_bytes == h.size_bytes &&
        found->backends_offset == h.backends_offset && found->threads_offset == h.threads_offset &&
        found->thread_stride == h.thread_stride && found->endpoint_slots == h.endpoint_slots &&
        found->backend_slots == h.backend_slots && found->endpoint_stride == h.endpoint_stride &&
        found->upstreams_offset == h.upstreams_offset && found->upstream_stride == h.upstream_stride &&
        found->lanes == h.lanes && found->lanes_offset == h.lanes_offset && found->lane_stride == h.lane_stride)
        return found;
    return zl_shared_memory_reject(found, *bytes);
}

uint32_t zl_counters_version(int fd) {
    struct zl_counters_header found;
    const size_t bytes = offsetof(struct zl_counters_header, header_bytes);
    if (pread(fd, &found, bytes, 0) != (ssize_t)bytes || found.magic != ZL_COUNTERS_MAGIC)
        return 0;
    return found.version;
}

static uint64_t load_counter(zl_counter *c) { return atomic_load_explicit(c, memory_order_relaxed); }
static void store_counter(zl_counter *c, uint64_t value) { atomic_store_explicit(c, value, memory_order_relaxed); }

static zl_counter *endpoint_keys(void *base) {
    struct zl_counters_header *h = base;
    return (zl_counter *)(void *)((char *)base + h->endpoint_keys_offset);
}

static void clear_counters(zl_counter *from, const zl_counter *end) {
    for (; from < end; from++)
        store_counter(from, 0);
}

void zl_counters_assign(void *base, const struct zl_snapshot *s) {
    zl_counter *keys = endpoint_keys(base);
    for (uint32_t i = 0; i < zl_snapshot_count(s, ZL_SECTION_ENDPOINTS); i++)
        store_counter(&keys[s->endpoints[i].slot], s->endpoints[i].key);
    for (uint32_t i = 0; i < zl_snapshot_count(s, ZL_SECTION_BACKENDS); i++) {
        struct zl_counters_backend *b = zl_counters_backend_at(base, s->backends[i].slot);
        if (load_counter(&b->key) == s->backends[i].key)
            continue;
        clear_counters(&b->failures, &b->connections);
        store_counter(&b->since_ns, zl_clock_now_ns());
        store_counter(&b->key, s->backends[i].key);
    }
}

/* Declared in zl/counters.h. Called when the slot of an endpoint has another key: resets the counters but keeps the
 * gauges. */
struct zl_counters_endpoint *zl_counters_endpoint_of(void *base, uint32_t thread, uint32_t slot, uint64_t key) {
    struct zl_counters_endpoint *e = zl_counters_endpoint_at(base, thread, slot);
    if (load_counter(&e->key) == key)
        return e;
    uint64_t open = load_counter(&e->open), open_tunnels = load_counter(&e->open_tunnels),
             held_open = load_counter(&e->held_open);
    store_counter(&e->key, 0);
    clear_counters(&e->open, (zl_counter *)(e + 1));
    store_counter(&e->open, open); /* requests of the slot's previous endpoint, which may still end */
    store_counter(&e->open_tunnels, open_tunnels);
    store_counter(&e->held_open, held_open);
    store_counter(&e->key, key);
    return e;
}

struct zl_counters_upstream *zl_counters_upstream_of(void *base, uint32_t thread, uint32_t slot, uint64_t key) {
    struct zl_counters_upstream *u = zl_counters_upstream_at(base, thread, slot);
    if (load_counter(&u->key) == key)
        return u;
    uint64_t open = load_counter(&u->open), connections = load_counter(&u->connections),
             pending = load_counter(&u->pending);
    clear_counters(&u->key, (zl_counter *)(u + 1));
    store_counter(&u->open, open);
    store_counter(&u->connections, connections);
    store_counter(&u->pending, pending);
    store_counter(&u->key, key);
    return u;
}

/* Reset the gauges of a thread whose process has ended; counters keep their values. */
static void reset_thread_gauges(struct zl_counters_thread *t) {
    zl_counter *gauges[] = {&t->epoch_seen,        &t->open_connections, &t->upstream_open,  &t->open_tunnels,
                            &t->tls_open,          &t->h2_open,          &t->tcp_open,       &t->udp_open,
                            &t->h2_streams_open,   &t->memory_bytes,     &t->held_open,      &t->buffer_bytes,
                            &t->buffer_disk_bytes, &t->h3_open,          &t->h3_memory_bytes};
    for (size_t i = 0; i < sizeof gauges / sizeof *gauges; i++)
        store_counter(gauges[i], 0);
}

static void reset_endpoint_gauges(struct zl_counters_endpoint *e) {
    store_counter(&e->open, 0);
    store_counter(&e->open_tunnels, 0);
    store_counter(&e->held_open, 0);
    store_counter(&e->cache_bytes, 0);
}

/* Other workers may change the backend's counters at the same time. */
static void subtract_upstream_gauges(struct zl_counters_upstream *u, struct zl_counters_backend *b) {
    atomic_fetch_sub_explicit(&b->open, load_counter(&u->open), memory_order_relaxed);
    atomic_fetch_sub_explicit(&b->connections, load_counter(&u->connections), memory_order_relaxed);
    atomic_fetch_sub_explicit(&b->pending, load_counter(&u->pending), memory_order_relaxed);
    store_counter(&u->open, 0);
    store_counter(&u->connections, 0);
    store_counter(&u->pending, 0);
    store_counter(&u->event_streams, 0);
}

static bool is_block_claimed(void *base, uint32_t block) {
    for (uint32_t i = 0; i < ZL_COUNTERS_LANES; i++) {
        struct zl_counters_lane *lane = zl_counters_lane_at(base, i);
        uint64_t first = load_counter(&lane->first_block);
        if (load_counter(&lane->state) != ZL_LANE_FREE && block >= first && block < first + load_counter(&lane->blocks))
            return true;
    }
    return false;
}

/* Return the first block of the lowest range that no lane uses, or NO_BLOCK. */
static uint32_t find_blocks(void *base, uint32_t blocks) {
    const struct zl_counters_header *h = base;
    uint32_t free_blocks = 0;
    for (uint32_t block = 0; block < h->threads; block++) {
        free_blocks = is_block_claimed(base, block) ? 0 : free_blocks + 1;
        if (free_blocks == blocks)
            return block + 1 - blocks;
    }
    return NO_BLOCK;
}

uint32_t zl_counters_claim_lane(void *base, uint32_t blocks, enum zl_lane_state state) {
    struct zl_counters_header *h = base;
    uint32_t index = 0, first = find_blocks(base, blocks);
    while (index < ZL_COUNTERS_LANES && load_counter(&zl_counters_lane_at(base, index)->state) != ZL_LANE_FREE)
        index++;
    if (index == ZL_COUNTERS_LANES || first == NO_BLOCK)
        return ZL_COUNTERS_NO_LANE;
    struct zl_counters_lane *lane = zl_counters_lane_at(base, index);
    store_counter(&lane->pid, 0);
    store_counter(&lane->start_ticks, 0);
    store_counter(&lane->first_block, first);
    store_counter(&lane->blocks, blocks);
    store_counter(&lane->until_ns, 0);
    store_counter(&lane->violation, 0);
    store_counter(&lane->opens, 0);
    store_counter(&lane->state, state);
    if (load_counter(&h->blocks_used) < first + blocks)
        store_counter(&h->blocks_used, first + blocks);
    return index;
}

static void reset_block_gauges(void *base, uint32_t block) {
    struct zl_counters_header *h = base;
    zl_counter *keys = endpoint_keys(base);
    reset_thread_gauges(zl_counters_thread_at(base, block));
    for (uint32_t slot = 0; slot < h->endpoint_slots; slot++)
        if (load_counter(&keys[slot]) != 0)
            reset_endpoint_gauges(zl_counters_endpoint_at(base, block, slot));
    for (uint32_t slot = 0; slot < h->backend_slots; slot++)
        if (load_counter(&zl_counters_backend_at(base, slot)->key) != 0)
            subtract_upstream_gauges(zl_counters_upstream_at(base, block, slot), zl_counters_backend_at(base, slot));
}

void zl_counters_release_lane(void *base, uint32_t index) {
    struct zl_counters_header *h = base;
    struct zl_counters_lane *lane = zl_counters_lane_at(base, index);
    for (uint64_t i = 0; i < load_counter(&lane->blocks); i++)
        reset_block_gauges(base, (uint32_t)(load_counter(&lane->first_block) + i));
    store_counter(&lane->state, ZL_LANE_FREE);
    for (uint32_t i = 0; i < ZL_COUNTERS_LANES; i++)
        if (load_counter(&zl_counters_lane_at(base, i)->state) != ZL_LANE_FREE)
            return;
    /* No worker is left. A worker that was killed between counting for itself and for the backend has left a
     * difference, which is removed here. */
    for (uint32_t slot = 0; slot < h->backend_slots; slot++) {
        struct zl_counters_backend *b = zl_counters_backend_at(base, slot);
        if (load_counter(&b->key) == 0)
            continue;
        store_counter(&b->open, 0);
        store_counter(&b->connections, 0);
        store_counter(&b->pending, 0);
    }
}
