/* SPDX-License-Identifier: Apache-2.0 */
/* The cache's table: one for all threads of a worker, in its heap. It exists from the first snapshot with a cache on.
 * Every function may be called by any thread, unless its comment names one. */
#ifndef ZL_PROXY_CACHE_TABLE_H
#define ZL_PROXY_CACHE_TABLE_H

#include "loop/memory.h"
#include "proxy/cache/entry.h"
#include "proxy/routing/routing.h"

struct zl_cache;

/* Return an empty table, or NULL. `wake_fds`: an eventfd of each data thread. Entries also count in `memory`. */
struct zl_cache *zl_cache_new(const int *wake_fds, uint32_t threads, struct zl_memory *memory);

/* Free the table; accepts NULL. Nothing may hold an entry any more. */
void zl_cache_free(struct zl_cache *cache);

/* --- memory --- */

/* Set how much entries may take, including those that are being filled or are only held by slow clients. */
void zl_cache_set_limit(struct zl_cache *cache, uint64_t max_bytes);
uint64_t zl_cache_used_bytes(const struct zl_cache *cache);

/* Return the length of the longest body that is stored. */
size_t zl_cache_body_limit(const struct zl_cache *cache);

/* Evict a part of the entries, because the worker is short of memory. */
void zl_cache_shrink(struct zl_cache *cache);

/* Return an entry with one reference and copies of these strings, or NULL. May evict others. */
struct zl_cache_entry *zl_cache_entry_new(struct zl_cache *cache, enum zl_cache_kind kind,
                                          const struct zl_cache_key *key, struct zl_str variant, struct zl_str head,
                                          struct zl_str tags);

/* Give up a reference; accepts NULL. */
void zl_cache_entry_release(struct zl_cache *cache, struct zl_cache_entry *e);

/* Allocate or resize the body of an entry that is not in the table. Returns false, and changes nothing, without memory.
 */
bool zl_cache_resize_body(struct zl_cache *cache, struct zl_cache_entry *e, size_t capacity);

/* Give the entry's body a compressed copy from malloc, or free the copy. For one thread at a time. */
void zl_cache_add_copy(struct zl_cache *cache, struct zl_cache_entry *e, enum zl_coding coding,
                       struct zl_cache_body *copy);

#define ZL_CACHE_LEND_MIN_BYTES ((size_t)192 << 10) /* a shorter body is copied faster */

/* Return the part of a complete body that the kernel may still send after the body is freed: its whole pages. */
struct zl_str zl_cache_lendable_pages(const struct zl_cache_body *body);

/* --- lookups --- */

struct zl_cache_query {
    struct zl_cache_key key;
    const struct zl_headers *fields; /* of the request */
    bool has_credentials;
    uint64_t now_ns;
};

/* Set key->hash. */
void zl_cache_hash(const struct zl_cache *cache, struct zl_cache_key *key);

/* Return the newest response that suits the request, with a reference, or NULL. The caller checks its age, and
 * zl_cache_entry_is_valid. */
struct zl_cache_entry *zl_cache_find(struct zl_cache *cache, const struct zl_cache_query *query);

enum zl_cache_role {
    ZL_CACHE_ROLE_LEAD,  /* *fetch is new: end it with zl_cache_end_fetch */
    ZL_CACHE_ROLE_WAIT,  /* *fetch is another request's; the thread is woken when it ends */
    ZL_CACHE_ROLE_PASS,  /* a ZL_CACHE_KIND_PASS applies */
    ZL_CACHE_ROLE_ALONE, /* no fetch was joined or added */
    ZL_CACHE_ROLE_RETRY, /* zl_cache_find has another result by now */
};
#define ZL_CACHE_NO_THREAD UINT32_MAX

/* Decide how a request without a fresh response continues. `found`: the result of zl_cache_find. `waiter`: the index of
 * the thread, or ZL_CACHE_NO_THREAD if the request does not wait. The caller gets a reference to *fetch. */
enum zl_cache_role zl_cache_join(struct zl_cache *cache, const struct zl_cache_query *query,
                                 const struct zl_cache_entry *found, uint32_t waiter, bool may_lead,
                                 struct zl_cache_entry **fetch);

bool zl_cache_has_waiters(const struct zl_cache_entry *fetch);

/* Remove the fetch, wake the threads that wait for it, and give up the reference. */
void zl_cache_end_fetch(struct zl_cache *cache, struct zl_cache_entry *fetch, enum zl_fetch_state state);

/* Return whether a fetch has ended since the last call of this thread. */
bool zl_cache_take_wake(struct zl_cache *cache, uint32_t thread);

/* --- changes --- */

/* Add a RESPONSE or PASS of the endpoint in this slot, in place of the entries that it makes obsolete. The caller keeps
 * its reference. */
void zl_cache_insert(struct zl_cache *cache, struct zl_cache_entry *e, uint32_t slot);

/* Remove the entry if it is in the table. The caller keeps its reference. */
void zl_cache_remove(struct zl_cache *cache, struct zl_cache_entry *e);

/* Remove all responses for the key's URL, and let no open fetch add one. */
void zl_cache_invalidate(struct zl_cache *cache, const struct zl_cache_key *key);

/* Note that the app has purged a tag. The purge reaches all nodes with the routing; until then, this worker's lookups
 * apply it through zl_cache_has_purged_tag, so that the client's next request gets the new content. */
void zl_cache_note_purge(struct zl_cache *cache, uint64_t endpoint_key, struct zl_str tag);

/* Return whether such a purge, a moment ago, may concern the response. */
bool zl_cache_has_purged_tag(const struct zl_cache *cache, const struct zl_cache_entry *e, uint64_t now_ns);

/* Free the entries that the routing has made invalid, except those of purges by tag or path, which lookups find. For
 * the main thread, when all threads use this routing. */
void zl_cache_sweep(struct zl_cache *cache, const struct zl_routing *routing);

/* --- upgrades (transfer.c); for the main thread --- */

/* Write all responses to a descriptor that does not block, as far as that is possible until `until_ns`. */
void zl_cache_export(struct zl_cache *cache, int fd, uint64_t until_ns);

/* Store the responses that zl_cache_export has written, until the stream ends or until `until_ns`. */
void zl_cache_import(struct zl_cache *cache, int fd, uint64_t until_ns);

/* --- sizes --- */

/* Return whether the size of an endpoint's entries has changed since zl_cache_report_sizes. Thread 0 is woken then. */
bool zl_cache_has_new_sizes(const struct zl_cache *cache);

/* Call `report` for each endpoint that has or had entries. It must not use the cache. */
void zl_cache_report_sizes(struct zl_cache *cache,
                           void (*report)(void *arg, uint32_t slot, uint64_t endpoint_key, uint64_t bytes), void *arg);

#endif
