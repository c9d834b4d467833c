/* SPDX-License-Identifier: Apache-2.0 */
/* The user and privileges of the worker process. */
#ifndef ZL_PROXY_PRIVILEGES_H
#define ZL_PROXY_PRIVILEGES_H

#include <sys/types.h>

/* Look up a user by name or number; NULL: `zlayer` if it exists, else 65534. Return 0, or -1 if there is no such
 * user. */
int zl_privileges_find(const char *user, uid_t *uid, gid_t *gid);

/* Permanently drop privileges: no new privileges, no core dumps, not dumpable. If started by root, also drop all
 * groups and all capabilities but CAP_NET_RAW, and change uid and gid. Return 0, or -1 with errno. Call before other
 * threads start. */
int zl_privileges_drop(uid_t uid, gid_t gid);

#endif
