/* SPDX-License-Identifier: Apache-2.0 */
/* The cache's memory: allocates and frees entries, and evicts or sweeps them.
 *
 * Eviction takes from the largest site, so that one endpoint cannot displace the others. Within a site it is SIEVE
 * (Zhang et al., NSDI 2024): a hand moves from old entries to new ones, and evicts the first that had no hit since the
 * hand last passed it. So a hit changes no list. */
#include <sched.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <unistd.h>

#include "base/assert.h"
#include "base/siphash.h"
#include "proxy/cache/table_internal.h"

#define SWEEP_AT_ONCE    256 /* entries for which a sweep holds the lock for writers */
#define SHRINK_MIN_BYTES ((uint64_t)1 << 20)
#define OVERHEAD_BYTES   32u /* of an allocation: malloc's header, and for entries their share of the buckets */

/* Evict one entry, and return its size; 0: the table is empty. The caller holds the lock for writers. */
static uint64_t evict_entry(struct zl_cache *cache) {
    struct zl_cache_site *site = NULL;
    zl_list_each (node, &cache->sites)
        if (zl_cache_site_of(node)->bytes > (site != NULL ? site->bytes : 0))
            site = zl_cache_site_of(node);
    for (int rounds = 0; site != NULL; site->hand = site->hand->next) {
        if (site->hand == &site->queue) {
            rounds++;
            continue;
        }
        struct zl_cache_entry *e = ZL_CONTAINER_OF(site->hand, struct zl_cache_entry, queue);
        if (!atomic_exchange_explicit(&e->is_visited, false, memory_order_relaxed) || rounds > 1) {
            uint64_t bytes = e->site_bytes;
            zl_cache_drop_entry(cache, e);
            return bytes;
        }
    }
    return 0;
}

uint64_t zl_cache_used_bytes(const struct zl_cache *cache) {
    return atomic_load_explicit(&cache->used_bytes, memory_order_relaxed);
}

static uint64_t limit_of(const struct zl_cache *cache) {
    return atomic_load_explicit(&cache->max_bytes, memory_order_relaxed);
}

size_t zl_cache_body_limit(const struct zl_cache *cache) {
    return limit_of(cache) / 4 < ZL_CACHE_BODY_MAX_BYTES ? limit_of(cache) / 4 : ZL_CACHE_BODY_MAX_BYTES;
}

/* Evict until at most `target_bytes` are in use, or the table is empty. Other threads get the lock in between. */
static bool evict_down_to(struct zl_cache *cache, uint64_t target_bytes) {
    for (uint64_t evicted = 1; zl_cache_used_bytes(cache) > target_bytes;) {
        if (evicted == 0)
            return false;
        pthread_mutex_lock(&cache->writers);
        evicted = evict_entry(cache);
        pthread_mutex_unlock(&cache->writers);
    }
    return true;
}

static bool reserve_bytes(struct zl_cache *cache, size_t bytes) {
    atomic_fetch_add_explicit(&cache->used_bytes, bytes, memory_order_relaxed);
    if (evict_down_to(cache, limit_of(cache)) && zl_memory_reserve(cache->memory, bytes))
        return true;
    atomic_fetch_sub_explicit(&cache->used_bytes, bytes, memory_order_relaxed);
    return false;
}

static void release_bytes(struct zl_cache *cache, size_t bytes) {
    atomic_fetch_sub_explicit(&cache->used_bytes, bytes, memory_order_relaxed);
    zl_memory_release(cache->memory, bytes);
}

void zl_cache_set_limit(struct zl_cache *cache, uint64_t max_bytes) {
    atomic_store_explicit(&cache->max_bytes, max_bytes, memory_order_relaxed);
    evict_down_to(cache, max_bytes);
}

void zl_cache_shrink(struct zl_cache *cache) {
    uint64_t used = zl_cache_used_bytes(cache), step = used / 16 + SHRINK_MIN_BYTES;
    evict_down_to(cache, used > step ? used - step : 0);
}

static struct zl_str copy_to(uint8_t **room, struct zl_str text) {
    struct zl_str copy = zl_str_of(*room, text.len);
    if (text.len > 0)
        *room = mempcpy(*room, text.ptr, text.len);
    return copy;
}

/* Fetches do not count in the cache's limit: each belongs to an open request, and is added under a shard's lock, where
 * nothing may be evicted. */
struct zl_cache_entry *zl_cache_entry_new(struct zl_cache *cache, enum zl_cache_kind kind,
                                          const struct zl_cache_key *key, struct zl_str variant, struct zl_str head,
                                          struct zl_str tags) {
    size_t size = sizeof(struct zl_cache_entry) + key->url.len + key->context.len + variant.len + head.len + tags.len;
    size_t counted = kind == ZL_CACHE_KIND_FETCH ? 0 : size + OVERHEAD_BYTES;
    if (counted > 0 && !reserve_bytes(cache, counted))
        return NULL;
    struct zl_cache_entry *e = malloc(size);
    if (e == NULL) {
        release_bytes(cache, counted);
        return NULL;
    }
    uint8_t *room = e->text;
    memset(e, 0, sizeof *e);
    atomic_init(&e->references, 1);
    e->kind = (uint8_t)kind;
    e->bytes = (uint32_t)counted;
    e->key = *key;
    e->key.url = copy_to(&room, key->url);
    e->key.context = copy_to(&room, key->context);
    e->variant = copy_to(&room, variant);
    if (kind == ZL_CACHE_KIND_RESPONSE) {
        e->head = copy_to(&room, head);
        e->tags = copy_to(&room, tags);
    }
    return e;
}

static size_t body_size(size_t capacity) { return sizeof(struct zl_cache_body) + capacity + OVERHEAD_BYTES; }

struct zl_str zl_cache_lendable_pages(const struct zl_cache_body *body) {
    if (body->len < ZL_CACHE_LEND_MIN_BYTES)
        return zl_str_of(body->bytes, 0);
    size_t page_bytes = (size_t)getpagesize(), before = -(uintptr_t)body->bytes % page_bytes;
    return zl_str_of(body->bytes + before, (body->len - before) / page_bytes * page_bytes);
}

static void free_body(struct zl_cache *cache, struct zl_cache_body *body) {
    if (body == NULL)
        return;
    for (int coding = 0; coding < ZL_CODINGS; coding++)
        free_body(cache, atomic_load_explicit(&body->copies[coding], memory_order_acquire));
    /* Sockets may still refer to these pages. Whatever malloc puts at their addresses must get new ones. */
    struct zl_str lent = zl_cache_lendable_pages(body);
    if (lent.len > 0)
        ZL_ASSERT(madvise((void *)(uintptr_t)lent.ptr, lent.len, MADV_DONTNEED), ==, 0);
    release_bytes(cache, body_size(body->capacity));
    free(body);
}

void zl_cache_entry_release(struct zl_cache *cache, struct zl_cache_entry *e) {
    if (e == NULL || atomic_fetch_sub_explicit(&e->references, 1, memory_order_acq_rel) != 1)
        return;
    struct zl_cache_body *body = e->kind == ZL_CACHE_KIND_RESPONSE ? e->body : NULL;
    if (body != NULL && atomic_fetch_sub_explicit(&body->references, 1, memory_order_acq_rel) == 1)
        free_body(cache, body);
    if (e->bytes > 0)
        release_bytes(cache, e->bytes);
    free(e);
}

bool zl_cache_resize_body(struct zl_cache *cache, struct zl_cache_entry *e, size_t capacity) {
    size_t before = e->body != NULL ? body_size(e->body->capacity) : 0, after = body_size(capacity);
    size_t added = after > before ? after - before : 0;
    if (added > 0 && !reserve_bytes(cache, added))
        return false;
    struct zl_cache_body *body = realloc(e->body, sizeof *body + capacity);
    release_bytes(cache, body == NULL ? added : before + added - after);
    if (body == NULL)
        return false;
    if (before == 0)
        *body = (struct zl_cache_body){.references = 1};
    body->capacity = capacity;
    e->body = body;
    return true;
}

void zl_cache_add_copy(struct zl_cache *cache, struct zl_cache_entry *e, enum zl_coding coding,
                       struct zl_cache_body *copy) {
    if (atomic_load_explicit(&e->body->copies[coding], memory_order_relaxed) != NULL ||
        !reserve_bytes(cache, body_size(copy->capacity))) {
        free(copy);
        return;
    }
    pthread_mutex_lock(&cache->writers);
    atomic_store_explicit(&e->body->copies[coding], copy, memory_order_release);
    if (e->site != NULL)
        zl_cache_charge_site(cache, e, copy->capacity);
    pthread_mutex_unlock(&cache->writers);
}

/* --- sweeps --- */

/* Return a number that changes when many entries may have become invalid. */
static uint64_t state_of(const struct zl_cache_rule *rule) {
    uint64_t purged = rule->purges.len == 0 ? rule->settings.purged_all : 0;
    return zl_siphash(rule->settings.generation, purged, rule->workloads) | 1;
}

/* `rule` NULL: drop all entries. The caller holds the lock for writers, which is released in between. */
static void sweep_site(struct zl_cache *cache, struct zl_cache_site *site, const struct zl_cache_rule *rule) {
    site->cursor = site->queue.next;
    for (uint64_t last = cache->sequence, count = 1; site->cursor != &site->queue; count++) {
        struct zl_cache_entry *e = ZL_CONTAINER_OF(site->cursor, struct zl_cache_entry, queue);
        if (e->sequence > last)
            break;
        site->cursor = site->cursor->next;
        if (rule == NULL || e->kind != ZL_CACHE_KIND_RESPONSE || !zl_cache_entry_is_valid(e, rule))
            zl_cache_drop_entry(cache, e);
        if (count % SWEEP_AT_ONCE == 0) {
            pthread_mutex_unlock(&cache->writers);
            sched_yield();
            pthread_mutex_lock(&cache->writers);
        }
    }
    site->cursor = &site->queue;
}

void zl_cache_sweep(struct zl_cache *cache, const struct zl_routing *routing) {
    pthread_mutex_lock(&cache->writers);
    zl_list_each (node, &cache->sites) { /* other threads only add sites */
        struct zl_cache_site *site = zl_cache_site_of(node);
        const struct zl_snapshot_endpoint *endpoint =
            routing != NULL ? zl_routing_find_endpoint(routing, site->slot) : NULL;
        struct zl_cache_rule rule;
        bool has_rule = endpoint != NULL && endpoint->key == site->endpoint_key &&
                        zl_cache_rule_read(&routing->snapshot, endpoint, &rule);
        uint64_t state = has_rule ? state_of(&rule) : 0;
        if (!has_rule || state != site->swept_state)
            sweep_site(cache, site, has_rule ? &rule : NULL);
        site->swept_state = state;
        /* The site of an endpoint that only lost its cache stays, so that its size of 0 is reported. */
        if ((endpoint == NULL || endpoint->key != site->endpoint_key) && zl_list_is_empty(&site->queue)) {
            zl_list_remove(node);
            free(site);
        }
    }
    pthread_mutex_unlock(&cache->writers);
}
