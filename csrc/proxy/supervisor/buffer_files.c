/* SPDX-License-Identifier: Apache-2.0 */
/* The supervisor creates the files, because workers may not. They have no name, so their content disappears with their
 * worker. A worker without a file buffers in memory only. */
#include "proxy/supervisor/buffer_files.h"

#include <errno.h>
#include <fcntl.h>
#include <unistd.h>

#include "proxy/formats/link.h"
#include "proxy/supervisor/log.h"
#include "proxy/supervisor/state.h"

static int create_unlinked(int folder_fd) {
    static const char NAME[] = ".proxy-buffer";
    int fd = openat(folder_fd, ".", O_RDWR | O_TMPFILE | O_EXCL | O_CLOEXEC, 0600);
    if (fd != -1 || errno != EOPNOTSUPP)
        return fd;
    unlinkat(folder_fd, NAME, 0); /* a supervisor may have died between the next two calls */
    fd = openat(folder_fd, NAME, O_RDWR | O_CREAT | O_EXCL | O_CLOEXEC, 0600);
    if (fd != -1)
        unlinkat(folder_fd, NAME, 0);
    return fd;
}

int zl_buffer_file_send(struct zl_supervisor *supervisor, int link_fd) {
    struct zl_link_message message;
    if (supervisor->buffer_folder_fd == -1)
        return 0;
    int fd = create_unlinked(supervisor->buffer_folder_fd);
    if (fd == -1) {
        zl_supervisor_log(supervisor, "buffer-file-missing errno=%d", errno);
        return 0;
    }
    zl_link_init(&message, ZL_LINK_BUFFER);
    message.arg = supervisor->buffer_mib;
    int result = zl_link_send(link_fd, &message, &fd, 1), saved = errno;
    close(fd);
    errno = saved;
    return result;
}
