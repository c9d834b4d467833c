/* SPDX-License-Identifier: Apache-2.0 */
/* The flight recorder's memory (zl/recorder.h). The supervisor creates it; each data thread writes to its own lane. */
#ifndef ZL_PROXY_RECORDER_H
#define ZL_PROXY_RECORDER_H

#include <string.h>

#include "zl/recorder.h"

/* Initialise the record of a request that starts now. */
static inline void zl_record_init(struct zl_record *record, uint64_t now_ns) {
    record->start_ns = now_ns;
    record->routed_us = record->chosen_us = record->connected_us = record->sent_us = record->first_byte_us =
        record->end_us = ZL_RECORD_NEVER;
}

/* Create a memfd with one lane for each block of the counters, sealed against resizing. The caller owns the descriptor.
 * Return -1 with errno on failure. */
int zl_recorder_create(uint32_t lanes);

/* Map the memory for writing and check its layout. The caller unmaps *bytes. Return NULL with errno on failure; EPROTO:
 * no flight recorder, or another version. */
void *zl_recorder_map(int fd, size_t *bytes);

/* Return the lane of a block, or NULL if there is no such lane or `base` is NULL. */
struct zl_recorder_lane *zl_recorder_lane_at(void *base, uint32_t lane);

/* Write a record; `record->sequence` is ignored. Only the lane's own thread may call this. A seqlock with one writer
 * (Boehm, Can Seqlocks Get Along With Programming Language Memory Models?, 2012): words are stored with release order,
 * so each becomes visible after the odd sequence, without a fence. */
static inline void zl_recorder_put(struct zl_recorder_lane *lane, const struct zl_record *record) {
    uint64_t number = atomic_load_explicit(&lane->count, memory_order_relaxed), words[ZL_RECORD_WORDS];
    zl_counter *slot = (zl_counter *)(lane + 1) + (number & (ZL_RECORDER_SLOTS - 1)) * ZL_RECORD_WORDS;
    memcpy(words, record, sizeof words);
    atomic_store_explicit(&slot[0], 2 * number + 1, memory_order_relaxed);
    for (uint32_t i = 1; i < ZL_RECORD_WORDS; i++)
        atomic_store_explicit(&slot[i], words[i], memory_order_release);
    atomic_store_explicit(&slot[0], 2 * number + 2, memory_order_release);
    atomic_store_explicit(&lane->count, number + 1, memory_order_relaxed);
    /* The next slot was last used thousands of requests ago, so it has left the processor's caches. */
    const zl_counter *next = (zl_counter *)(lane + 1) + ((number + 1) & (ZL_RECORDER_SLOTS - 1)) * ZL_RECORD_WORDS;
    for (uint32_t i = 0; i < ZL_RECORD_WORDS; i += 8)
        __builtin_prefetch(next + i, 1);
}

#endif
