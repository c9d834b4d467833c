/* SPDX-License-Identifier: Apache-2.0 */
/* Memory of the pool. Its operations are inline, because most requests use them. */
#include "proxy/exchange/pool.h"

#include <stdlib.h>

#include "zl/err.h"

int zl_pool_init(struct zl_pool *pool, uint32_t slots) {
    *pool = (struct zl_pool){.slots = slots};
    zl_list_init(&pool->idle);
    pool->tops = calloc(slots, sizeof *pool->tops);
    pool->counts = calloc(slots, sizeof *pool->counts);
    pool->keepers = calloc(slots, sizeof *pool->keepers);
    return pool->keepers == NULL || pool->tops == NULL || pool->counts == NULL ? ZL_ENOMEM : ZL_OK;
}

void zl_pool_fini(struct zl_pool *pool) {
    free(pool->tops);
    free(pool->counts);
    free(pool->keepers);
    *pool = (struct zl_pool){0};
}
