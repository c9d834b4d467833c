/* SPDX-License-Identifier: Apache-2.0 */
/* zlayer-oci: is called in place of an OCI runtime, changes the arguments as wrap.h describes, and then becomes the
 * runtime by execve. So pid, descriptors and exit code are the runtime's.
 *
 * It is called through a symbolic link LINK, and reads its configuration from LINK.conf. It can also be the interpreter
 * (#!) of the configuration file, which containerd's shims of earlier versions call. (Unlike such a file, a link also
 * works on a file system mounted noexec.) */
#include <errno.h>
#include <fcntl.h>
#include <sched.h>
#include <stdint.h>
#include <stdio.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/mount.h>
#include <sys/sendfile.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <sys/sysmacros.h>
#include <unistd.h>

#include "oci/reaper.h"
#include "oci/wrap.h"

#define EXIT_FAILED   125 /* what podman and docker return when the engine itself failed */
#define NULL_DEVICE   makedev(1, 3)
#define OWN_NAME      "zlayer-oci"
#define FIRST_FREE_FD 10 /* above the descriptors that are passed to the runtime */
#ifndef MFD_EXEC
#define MFD_EXEC 0x10U /* Linux 6.3 */
#endif
enum { ZL_CLONE = 1, ZL_RDONLY = 1, ZL_NOSUID = 2, ZL_NODEV = 4 }; /* OPEN_TREE_CLONE, MOUNT_ATTR_*: linux/mount.h */

static int report_failure(const char *what, const char *name) {
    fprintf(stderr, "zlayer-oci: %s %s: %s\n", what, name, strerror(errno));
    return EXIT_FAILED;
}

/* Return a read-only mount of the file, which is attached to no folder. `more`: further attributes. */
static int make_read_only_mount(const char *path, uint64_t more) {
    struct {
        uint64_t set, clear, propagation, user_namespace; /* struct mount_attr; glibc defines it from 2.36 on */
    } attributes = {.set = ZL_RDONLY | more};
    int mount = (int)syscall(SYS_open_tree, AT_FDCWD, path, ZL_CLONE | O_CLOEXEC);
    long done = mount == -1 ? -1 : syscall(SYS_mount_setattr, mount, "", AT_EMPTY_PATH, &attributes, sizeof attributes);
    return done == -1 ? -1 : mount;
}

/* Return a sealed copy of the file in memory. The file itself must not be passed on: root in a container could write to
 * it through /proc/PID/exe. */
static int make_sealed_copy(const char *path) {
    struct stat found;
    int file = open(path, O_RDONLY | O_CLOEXEC);
    if (file == -1 || fstat(file, &found) == -1)
        return -1;
    int copy = memfd_create(ZL_REAPER_NAME, MFD_CLOEXEC | MFD_ALLOW_SEALING | MFD_EXEC);
    if (copy == -1 && errno == EINVAL)
        copy = memfd_create(ZL_REAPER_NAME, MFD_CLOEXEC | MFD_ALLOW_SEALING);
    if (copy ==
        -1) /* EACCES: vm.memfd_noexec=2 forbids executables in memory; such a kernel supports read-only mounts */
        return errno == EACCES ? make_read_only_mount(path, ZL_NOSUID | ZL_NODEV) : -1;
    for (off_t at = 0; at < found.st_size;)
        if (sendfile(copy, file, &at, (size_t)(found.st_size - at)) <= 0)
            return -1;
    close(file);
    return fcntl(copy, F_ADD_SEALS, F_SEAL_SEAL | F_SEAL_SHRINK | F_SEAL_GROW | F_SEAL_WRITE) == -1 ? -1 : copy;
}

/* Put the reaper and its error pipe at the descriptors where reaper.c expects them. */
static int pass_reaper(const char *reaper, const char *error_pipe) {
    int program = make_sealed_copy(reaper), pipe = open(error_pipe, O_WRONLY | O_CLOEXEC | O_NONBLOCK);
    if (program == -1 || pipe == -1)
        return -1;
    program = fcntl(program, F_DUPFD_CLOEXEC, FIRST_FREE_FD);
    pipe = fcntl(pipe, F_DUPFD_CLOEXEC, FIRST_FREE_FD);
    return dup2(program, ZL_REAPER_PROGRAM_FD) == -1 || dup2(pipe, ZL_REAPER_ERROR_FD) == -1 ? -1 : 0;
}

/* Replace the caller's config.json, which lacks the secrets, by a link to the complete one, so that the secrets are not
 * copied. */
static int pass_config(const struct zl_wrap_create *create) {
    struct stat given, whole;
    if (stat(create->full_config, &whole) == -1)
        return errno == ENOENT ? 0 : -1; /* not a container of zlayer */
    if (stat(create->bundle_config, &given) == 0 && given.st_ino == whole.st_ino && given.st_dev == whole.st_dev)
        return 0; /* conmon gets the folder of the complete file */
    return unlink(create->bundle_config) == -1 && errno != ENOENT ? -1
                                                                  : symlink(create->full_config, create->bundle_config);
}

/* Become the runtime. Returns only after a failure.
 *
 * crun must not be writable through /proc/PID/exe in a container. Unless its file is on a read-only mount or sealed
 * (is_self_cloned in libcrun/cloned_binary.c), it mounts its file read-only and executes itself again, which takes 2 ms
 * of CPU time. So crun is executed from such a mount at once. Linux before 5.12 has no mount_setattr. */
static void run_program(const char *program, char **arguments) {
    const char *slash = strrchr(program, '/');
    int mount = strncmp(slash == NULL ? program : slash + 1, "crun", 4) == 0 ? make_read_only_mount(program, 0) : -1;
    if (mount != -1)
        fexecve(mount, arguments, environ);
    execv(program, arguments);
}

/* Replace the host's /dev/null as input by an empty pipe. Runtimes pass a command's input into the container, whose
 * root could change the device's mode. crun 1.8 also makes the command's user its owner. The reaper
 * replaces the pipe by the container's /dev/null. */
static int replace_null_input(void) {
    struct stat input;
    int ends[2];
    if (fstat(STDIN_FILENO, &input) == -1 || !S_ISCHR(input.st_mode) || input.st_rdev != NULL_DEVICE)
        return 0;
    if (pipe(ends) == -1)
        return -1;
    int result = fchmod(ends[0], ZL_REAPER_NULL_MODE) == -1 ? -1 : dup2(ends[0], STDIN_FILENO);
    close(ends[0]);
    close(ends[1]);
    return result;
}

int main(int argc, char **argv) {
    static struct zl_wrap wrap;
    static struct zl_wrap_exec command;
    static struct zl_wrap_create create;
    static char text[6 * PATH_MAX], conf[PATH_MAX];
    static char *arguments[ZL_WRAP_MAX_ARGS + 4];
    const char *slash = strrchr(argv[0], '/');
    bool is_interpreter = strcmp(slash == NULL ? argv[0] : slash + 1, OWN_NAME) == 0;
    if (argc < 2 || argc > ZL_WRAP_MAX_ARGS ||
        (!is_interpreter && snprintf(conf, sizeof conf, "%s.conf", argv[0]) >= PATH_MAX)) {
        fprintf(stderr, "usage: LINK [ARGUMENT]...   (configured by LINK.conf, see csrc/oci/wrap.h)\n");
        return EXIT_FAILED;
    }
    const char *file = is_interpreter ? argv[1] : conf;
    char **given = is_interpreter ? argv + 2 : argv + 1;
    int fd = open(file, O_RDONLY | O_CLOEXEC);
    ssize_t len = fd == -1 ? -1 : read(fd, text, sizeof text);
    if (len == -1)
        return report_failure("cannot read", file);
    close(fd);
    if (zl_wrap_parse(&wrap, text, (size_t)len) != 0) {
        fprintf(stderr, "zlayer-oci: %s is not a valid configuration file\n", file);
        return EXIT_FAILED;
    }
    if (wrap.unmount[0] != '\0') {
        if (unshare(CLONE_NEWNS) == -1 || mount(NULL, "/", NULL, MS_REC | MS_SLAVE, NULL) == -1)
            return report_failure("cannot create a mount namespace for", wrap.program);
        if (umount2(wrap.unmount, MNT_DETACH) == -1 && errno != EINVAL &&
            errno != ENOENT) /* EINVAL: not mounted here */
            return report_failure("cannot unmount", wrap.unmount);
    }
    if (zl_wrap_create(&wrap, given, &create) && pass_config(&create) == -1)
        return report_failure("cannot pass on", create.full_config);
    struct stat group;
    bool is_command = zl_wrap_exec(&wrap, given, &command) &&
                      stat(command.folder, &group) == 0; /* otherwise not a command of zlayer */
    if (is_command && replace_null_input() == -1)
        return report_failure("cannot create the input of", wrap.program);
    if (is_command && wrap.reaper[0] != '\0' && pass_reaper(wrap.reaper, command.error_pipe) == -1)
        return report_failure("cannot pass on", wrap.reaper);
    int used = 0;
    arguments[used++] = wrap.program;
    for (int i = 0; given[i] != NULL; i++) {
        if (is_command && i == command.at) {
            arguments[used++] = command.cgroup;
            if (wrap.reaper[0] != '\0')
                arguments[used++] = "--preserve-fds=2";
        }
        bool is_process = is_command && i == command.process_at && access(command.process, R_OK) == 0;
        arguments[used++] = is_process ? command.process : given[i];
    }
    arguments[used] = NULL;
    run_program(wrap.program, arguments);
    return report_failure("cannot run", wrap.program);
}
