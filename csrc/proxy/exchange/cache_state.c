/* SPDX-License-Identifier: Apache-2.0 */
#include "proxy/exchange/cache_state.h"

#include "zl/err.h"

struct zl_cache_use *zl_cache_use_new(struct zl_thread *t, struct zl_exchange *x, size_t text_bytes) {
    size_t capacity;
    struct zl_cache_use *use = zl_block_alloc(&t->blocks, sizeof *use + text_bytes, &capacity);
    if (use == NULL)
        return NULL;
    *use = (struct zl_cache_use){.exchange = x, .capacity = capacity};
    zl_list_init(&use->node);
    x->cache = use;
    return use;
}

bool zl_cache_use_keep_request(struct zl_thread *t, struct zl_cache_use *use, struct zl_str head) {
    size_t key_bytes = use->key.url.len + use->key.context.len;
    if (head.len <= use->capacity - sizeof *use - key_bytes)
        use->request = zl_str_of(memcpy(use->text + key_bytes, head.ptr, head.len), head.len);
    else if (zl_pending_append(&use->long_request, &t->blocks, head.ptr, head.len) == ZL_OK)
        use->request = zl_pending_str(&use->long_request);
    return use->request.len > 0;
}

void zl_cache_use_end_fetch(struct zl_thread *t, struct zl_cache_use *use, enum zl_fetch_state state) {
    if (use->fetch != NULL)
        zl_cache_end_fetch(t->cache, use->fetch, state);
    use->fetch = NULL;
}

void zl_cache_use_end(struct zl_thread *t, struct zl_exchange *x) {
    struct zl_cache_use *use = x->cache;
    if (use->step == ZL_CACHE_STEP_WAITING)
        zl_cache_entry_release(t->cache, use->fetch);
    else /* if only the client has left, one of the waiting requests takes its place */
        zl_cache_use_end_fetch(t, use, x->record.reason == ZL_REASON_CLIENT_GONE ? ZL_FETCH_OVER : ZL_FETCH_FAILED);
    zl_cache_entry_release(t->cache, use->entry);
    zl_list_remove(&use->node);
    if (use->long_request.len > 0)
        zl_pending_drop(&use->long_request, &t->blocks);
    zl_block_free(&t->blocks, use, use->capacity);
    x->cache = NULL;
}

void zl_cache_use_add_pass(struct zl_thread *t, const struct zl_exchange *x) {
    const struct zl_str none = {0};
    struct zl_cache_entry *pass = zl_cache_entry_new(t->cache, ZL_CACHE_KIND_PASS, &x->cache->key, none, none, none);
    if (pass == NULL)
        return;
    pass->has_credentials = x->cache->traits.has_credentials;
    zl_cache_insert(t->cache, pass, x->route.endpoint_slot);
    zl_cache_entry_release(t->cache, pass);
}

static void apply_conditions(struct zl_cache_use *use, const struct zl_request *request) {
    struct zl_request saved;
    struct zl_response stored;
    if (request == NULL && zl_cache_parse_request(use->request, &saved))
        request = &saved;
    if (request != NULL && zl_cache_parse_entry(use->entry, &stored))
        use->answer = zl_cache_choose_answer(&stored, use->entry->body->len, request);
}

void zl_cache_use_answer(struct zl_exchange *x, enum zl_cache_result result, const struct zl_request *request) {
    struct zl_cache_use *use = x->cache;
    use->step = ZL_CACHE_STEP_SENDING;
    use->answer = (struct zl_cache_answer){use->entry->status, 0, use->entry->body->len};
    if (use->traits.is_conditional)
        apply_conditions(use, request);
    x->record.cache = (uint8_t)result;
}
