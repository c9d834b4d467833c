/* SPDX-License-Identifier: Apache-2.0 */
/* Passes the stored responses from a worker to its successor. The stream is the magic and the version, then for each
 * response a record and its parts. It may end anywhere: the successor keeps the complete responses. */
#include <errno.h>
#include <poll.h>
#include <stdlib.h>
#include <unistd.h>

#include "base/clock.h"
#include "proxy/cache/head.h"
#include "proxy/cache/table_internal.h"

/* Raise the version also when key.c or policy.c become stricter: entries of the former rules must not answer. */
static const uint8_t START[8] = {'Z', 'L', 'C', 'A', 2, 0, 0, 0};

#define BUFFER_BYTES   ((size_t)64 << 10)
#define TEXT_MAX_BYTES ((size_t)128 << 10)
#define BATCH          64 /* entries that are collected under one lock */

enum part { URL, CONTEXT, VARIANT, HEAD, TAGS, PARTS };
enum { PUBLIC = 1, IMMUTABLE = 2, OWN_LIFETIME = 4, MAY_COMPRESS = 8 };

struct record {
    uint64_t endpoint, generation, workload, last_purge;
    uint64_t requested_ns, received_ns, first_age_ms;
    uint32_t lifetime_s, refresh_s, error_s, outage_s;
    uint32_t slot, flags, sent_head_bytes, body_bytes;
    uint32_t part_bytes[PARTS], reserved;
};
static_assert(sizeof(struct record) == 112, "another process reads it");

struct stream {
    int fd;
    uint64_t until_ns;
    size_t at, len; /* of the buffer's bytes that were not taken yet */
    uint8_t buffer[BUFFER_BYTES];
    uint8_t text[TEXT_MAX_BYTES];
};

static struct stream *new_stream(int fd, uint64_t until_ns) {
    struct stream *s = malloc(sizeof *s);
    if (s != NULL) {
        s->fd = fd;
        s->until_ns = until_ns;
        s->at = s->len = 0;
    }
    return s;
}

/* Return false if the time is over. */
static bool wait_for(const struct stream *s, short event) {
    struct pollfd wanted = {.fd = s->fd, .events = event};
    for (uint64_t now_ns; (now_ns = zl_clock_now_ns()) < s->until_ns;)
        if (poll(&wanted, 1, (int)((s->until_ns - now_ns) / ZL_NS_PER_MS) + 1) == 1)
            return true;
    return false;
}

/* --- the former worker --- */

static bool flush_buffer(struct stream *s) {
    while (s->at < s->len && wait_for(s, POLLOUT)) {
        ssize_t done = write(s->fd, s->buffer + s->at, s->len - s->at);
        if (done == -1 && errno != EAGAIN && errno != EINTR)
            return false;
        s->at += done > 0 ? (size_t)done : 0;
    }
    if (s->at < s->len)
        return false;
    s->at = s->len = 0;
    return true;
}

static bool put_bytes(struct stream *s, struct zl_str bytes) {
    for (size_t done = 0, count; done < bytes.len; done += count) {
        if (s->len == BUFFER_BYTES && !flush_buffer(s))
            return false;
        count = bytes.len - done < BUFFER_BYTES - s->len ? bytes.len - done : BUFFER_BYTES - s->len;
        memcpy(s->buffer + s->len, bytes.ptr + done, count);
        s->len += count;
    }
    return true;
}

static bool put_entry(struct stream *s, const struct zl_cache_entry *e, uint32_t slot) {
    const struct zl_cache_terms *terms = &e->terms;
    const struct zl_str parts[PARTS] = {e->key.url, e->key.context, e->variant, e->head, e->tags};
    struct record record = {
        .endpoint = e->key.endpoint,
        .generation = e->key.generation,
        .workload = e->workload,
        .last_purge = atomic_load_explicit(&e->last_purge, memory_order_relaxed),
        .requested_ns = e->requested_ns,
        .received_ns = e->received_ns,
        .first_age_ms = terms->first_age_ms,
        .lifetime_s = terms->lifetime_s,
        .refresh_s = terms->refresh_s,
        .error_s = terms->error_s,
        .outage_s = terms->outage_s,
        .slot = slot,
        .flags = (terms->is_public ? PUBLIC : 0u) | (terms->is_immutable ? IMMUTABLE : 0u) |
                 (terms->has_own_lifetime ? OWN_LIFETIME : 0u) | (e->may_compress ? MAY_COMPRESS : 0u),
        .sent_head_bytes = e->sent_head_bytes,
        .body_bytes = (uint32_t)e->body->len,
    };
    size_t text_bytes = 0;
    for (int i = 0; i < PARTS; i++)
        text_bytes += record.part_bytes[i] = (uint32_t)parts[i].len;
    if (text_bytes > TEXT_MAX_BYTES)
        return true;
    bool is_sent = put_bytes(s, zl_str_of(&record, sizeof record));
    for (int i = 0; i < PARTS; i++)
        is_sent = is_sent && put_bytes(s, parts[i]);
    return is_sent && put_bytes(s, zl_str_of(e->body->bytes, e->body->len));
}

/* The caller holds the lock for writers, which is released in between. */
static bool put_site(struct stream *s, struct zl_cache *cache, struct zl_cache_site *site) {
    bool is_sent = true;
    for (site->cursor = site->queue.next; is_sent && site->cursor != &site->queue;) {
        struct zl_cache_entry *batch[BATCH];
        size_t count = 0;
        for (; count < BATCH && site->cursor != &site->queue; site->cursor = site->cursor->next)
            batch[count++] = zl_cache_entry_hold(ZL_CONTAINER_OF(site->cursor, struct zl_cache_entry, queue));
        pthread_mutex_unlock(&cache->writers);
        uint64_t now_ns = zl_clock_now_ns();
        for (size_t i = 0; i < count; i++) {
            if (batch[i]->kind == ZL_CACHE_KIND_RESPONSE && !zl_cache_has_purged_tag(cache, batch[i], now_ns))
                is_sent = is_sent && put_entry(s, batch[i], site->slot);
            zl_cache_entry_release(cache, batch[i]);
        }
        pthread_mutex_lock(&cache->writers);
    }
    site->cursor = &site->queue;
    return is_sent;
}

void zl_cache_export(struct zl_cache *cache, int fd, uint64_t until_ns) {
    struct stream *s = new_stream(fd, until_ns);
    if (s == NULL)
        return;
    bool is_sent = put_bytes(s, zl_str_of(START, sizeof START));
    pthread_mutex_lock(&cache->writers);
    zl_list_each (node, &cache->sites) /* other threads only add sites */
        is_sent = is_sent && put_site(s, cache, zl_cache_site_of(node));
    pthread_mutex_unlock(&cache->writers);
    if (is_sent)
        flush_buffer(s);
    free(s);
}

/* --- the successor --- */

/* `out` NULL: skip the bytes. */
static bool take_bytes(struct stream *s, void *out, size_t bytes) {
    for (size_t done = 0, count; done < bytes; done += count) {
        if (s->at == s->len) {
            if (!wait_for(s, POLLIN))
                return false;
            ssize_t got = read(s->fd, s->buffer, BUFFER_BYTES);
            if (got == 0 || (got == -1 && errno != EAGAIN && errno != EINTR))
                return false;
            s->at = 0;
            s->len = got > 0 ? (size_t)got : 0;
        }
        count = bytes - done < s->len - s->at ? bytes - done : s->len - s->at;
        if (out != NULL)
            memcpy((uint8_t *)out + done, s->buffer + s->at, count);
        s->at += count;
    }
    return true;
}

/* Return the status of a head as zl_cache_write_head writes it, or 0. */
static uint16_t check_head(struct zl_str head, size_t sent_bytes) {
    struct zl_response r;
    bool is_valid = sent_bytes > 0 && sent_bytes + 2 <= head.len && head.ptr[sent_bytes - 1] == '\n' &&
                    zl_response_parse(&r, head.ptr, head.len, ZL_METHOD_HEAD, &zl_cache_head_limits) == (int)head.len &&
                    r.status >= 200 && r.status != 206 && r.status != 304 &&
                    (r.frame == ZL_BODY_UNTIL_CLOSE || r.frame == ZL_BODY_NONE) &&
                    zl_headers_find_name(&r.fields, ZL_STR("set-cookie")) == NULL;
    return is_valid ? r.status : 0;
}

/* Return an entry with room for its body, or NULL. */
static struct zl_cache_entry *make_entry(struct zl_cache *cache, const struct record *record,
                                         const struct zl_str parts[PARTS]) {
    uint16_t status = check_head(parts[HEAD], record->sent_head_bytes);
    if (status == 0 || record->body_bytes > zl_cache_body_limit(cache))
        return NULL;
    struct zl_cache_key key = {
        .endpoint = record->endpoint, .generation = record->generation, .url = parts[URL], .context = parts[CONTEXT]};
    zl_cache_hash(cache, &key);
    struct zl_cache_entry *e =
        zl_cache_entry_new(cache, ZL_CACHE_KIND_RESPONSE, &key, parts[VARIANT], parts[HEAD], parts[TAGS]);
    if (e == NULL || !zl_cache_resize_body(cache, e, record->body_bytes)) {
        zl_cache_entry_release(cache, e);
        return NULL;
    }
    e->terms = (struct zl_cache_terms){
        .first_age_ms = record->first_age_ms,
        .lifetime_s = record->lifetime_s,
        .refresh_s = record->refresh_s,
        .error_s = record->error_s,
        .outage_s = record->outage_s,
        .is_public = (record->flags & PUBLIC) != 0,
        .is_immutable = (record->flags & IMMUTABLE) != 0,
        .has_own_lifetime = (record->flags & OWN_LIFETIME) != 0,
    };
    e->may_compress = (record->flags & MAY_COMPRESS) != 0;
    e->requested_ns = record->requested_ns;
    e->received_ns = record->received_ns;
    e->workload = record->workload;
    e->sent_head_bytes = record->sent_head_bytes;
    e->status = status;
    e->body->len = record->body_bytes;
    atomic_init(&e->last_purge, record->last_purge);
    return e;
}

/* Return false at the end of the stream. */
static bool take_entry(struct stream *s, struct zl_cache *cache) {
    struct record record;
    struct zl_str parts[PARTS];
    size_t text_bytes = 0;
    if (!take_bytes(s, &record, sizeof record))
        return false;
    for (int i = 0; i < PARTS; i++) {
        if (record.part_bytes[i] > TEXT_MAX_BYTES - text_bytes)
            return false;
        parts[i] = zl_str_of(s->text + text_bytes, record.part_bytes[i]);
        text_bytes += parts[i].len;
    }
    if (!take_bytes(s, s->text, text_bytes))
        return false;
    struct zl_cache_entry *e = make_entry(cache, &record, parts);
    bool is_complete = take_bytes(s, e != NULL ? e->body->bytes : NULL, record.body_bytes);
    if (is_complete && e != NULL)
        zl_cache_insert(cache, e, record.slot);
    zl_cache_entry_release(cache, e);
    return is_complete;
}

void zl_cache_import(struct zl_cache *cache, int fd, uint64_t until_ns) {
    struct stream *s = new_stream(fd, until_ns);
    uint8_t start[sizeof START];
    if (s != NULL && take_bytes(s, start, sizeof start) && memcmp(start, START, sizeof START) == 0)
        while (take_entry(s, cache))
            continue;
    free(s);
}
