/* SPDX-License-Identifier: Apache-2.0 */
/* The files in which workers buffer the bodies of slow clients (conn/spool_store.h). */
#ifndef ZL_PROXY_BUFFER_FILES_H
#define ZL_PROXY_BUFFER_FILES_H

struct zl_supervisor;

/* Create a file and send it to a worker, if a folder is known. Return 0, or -1 with errno if the link is broken. */
int zl_buffer_file_send(struct zl_supervisor *supervisor, int link_fd);

#endif
