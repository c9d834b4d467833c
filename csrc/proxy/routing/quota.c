/* SPDX-License-Identifier: Apache-2.0 */
/* One counter per endpoint slot, so that a new snapshot keeps the counts. */
#include "proxy/routing/quota.h"

#include <stdlib.h>

#include "zl/counters.h"
#include "zl/err.h"

int zl_quota_init(struct zl_quota *quota) {
    *quota = (struct zl_quota){0};
    quota->clients = calloc(ZL_COUNTERS_ENDPOINT_SLOTS, sizeof *quota->clients);
    quota->held = calloc(ZL_COUNTERS_ENDPOINT_SLOTS, sizeof *quota->held);
    quota->releases = calloc(ZL_COUNTERS_ENDPOINT_SLOTS, sizeof *quota->releases);
    quota->released = calloc(ZL_COUNTERS_BACKEND_SLOTS, sizeof *quota->released);
    quota->near_loads = calloc(ZL_COUNTERS_BACKEND_SLOTS, sizeof *quota->near_loads);
    if (quota->near_loads == NULL || quota->clients == NULL || quota->held == NULL || quota->releases == NULL ||
        quota->released == NULL)
        return ZL_ENOMEM;
    return zl_rate_limiter_init(&quota->rates);
}

void zl_quota_fini(struct zl_quota *quota) {
    zl_rate_limiter_fini(&quota->rates);
    free(quota->clients);
    free(quota->held);
    free(quota->releases);
    free(quota->released);
    free(quota->near_loads);
    *quota = (struct zl_quota){0};
}
