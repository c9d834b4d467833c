/* SPDX-License-Identifier: Apache-2.0 */
#include "proxy/exchange/spooling.h"

static void schedule_owner(struct zl_thread *t, void *owner) {
    struct zl_exchange *x = owner;
    x->frontend->schedule(t, x);
}

uint64_t zl_spooling_hash_sender(const struct zl_record *record) {
    uint64_t hash = UINT64_C(0xcbf29ce484222325); /* FNV-1a */
    for (uint32_t i = 0, colons = 0; i < record->client_bytes && colons < 4; i++) {
        if (record->text[i] == ':')
            colons = i > 0 && record->text[i - 1] == ':' ? 4 : colons + 1;
        hash = (hash ^ (uint8_t)record->text[i]) * UINT64_C(0x100000001b3);
    }
    return hash ^ hash >> 32;
}

struct zl_spool *zl_spooling_new(struct zl_thread *t, struct zl_exchange *x) {
    return zl_spool_new(t, zl_spooling_hash_sender(&x->record), schedule_owner, x);
}
