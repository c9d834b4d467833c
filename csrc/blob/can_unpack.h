/* SPDX-License-Identifier: Apache-2.0 */
/* For tests: checks whether this process can unpack layers below /tmp. */
#ifndef ZL_BLOB_CAN_UNPACK_H
#define ZL_BLOB_CAN_UNPACK_H

#include <stdbool.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/stat.h>
#include <sys/xattr.h>
#include <unistd.h>

#define CANNOT_UNPACK "unpacking layers needs root with CAP_SYS_ADMIN, and a /tmp that is not on overlayfs"

/* Try the system calls that need privileges. overlayfs refuses whiteouts to root, too. */
static inline bool can_unpack(void) {
    char folder[] = "/tmp/zt-probe-XXXXXX", whiteout[32];
    if (mkdtemp(folder) == NULL)
        abort();
    snprintf(whiteout, sizeof whiteout, "%s/w", folder);
    bool is_allowed =
        mknod(whiteout, S_IFCHR, 0) == 0 && setxattr(folder, "trusted.zt", "y", 1, 0) == 0 && chown(folder, 1, 1) == 0;
    unlink(whiteout);
    rmdir(folder);
    return is_allowed;
}

#endif
