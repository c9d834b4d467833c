/* SPDX-License-Identifier: Apache-2.0 */
/* For tests and fuzz targets: reports one that cannot run with the privileges of this process. */
#ifndef ZL_BASE_LEFT_OUT_H
#define ZL_BASE_LEFT_OUT_H

#include <errno.h>
#include <stdio.h>
#include <stdlib.h>

/* Append a line to the file that ZL_LEFT_OUT names, whose reasons `make test` counts. Without it, print the line. */
static inline void zl_report_left_out(const char *test, const char *reason) {
    const char *path = getenv("ZL_LEFT_OUT");
    FILE *list = path != NULL ? fopen(path, "ae") : NULL;
    fprintf(list != NULL ? list : stdout, "%s::%s\t%s\n", program_invocation_name, test, reason);
    if (list != NULL)
        fclose(list);
}

#endif
