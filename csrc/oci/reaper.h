/* SPDX-License-Identifier: Apache-2.0 */
/* Constants that zlayer-oci, which passes the reaper into a container, shares with the reaper (reaper.c).
 * zlayer/node/runtime/oci/exec_process.py and zlayer/node/runtime/cgroups/exec_groups.py repeat some of them. */
#ifndef ZL_OCI_REAPER_H
#define ZL_OCI_REAPER_H

#include <limits.h>

#define ZL_REAPER_NAME       "zlayer-reaper" /* also the process's comm, which holds 15 bytes */
#define ZL_REAPER_PROGRAM_FD 3
#define ZL_REAPER_ERROR_FD   4
#define ZL_REAPER_NULL_MODE  0444 /* marks the pipe that stands for /dev/null; other pipes have 0600 */

#endif
