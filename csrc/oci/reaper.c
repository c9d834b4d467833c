/* SPDX-License-Identifier: Apache-2.0 */
/* zlayer-reaper: runs as the first process of each command inside a container, and runs the command as its child.
 *
 * When a process in a container exits, its children are adopted by the container's process 1. Some programs draw
 * conclusions from how their children exit: PostgreSQL takes an unknown child that was killed for a crashed backend,
 * and drops every session. So this process adopts the orphans of its command (PR_SET_CHILD_SUBREAPER). It exits last,
 * and its parent is outside of the container's pid namespace, so process 1 does not learn of it.
 *
 * - It exits with the command's exit code, or 128 + n after signal n. Before that it kills and reaps all processes that
 * the command has left behind.
 * - SIGTERM, which only zlayer sends, kills all of them at once.
 * - The command runs as it would without the reaper: as leader of its own session, with the terminal if there is one.
 * - Of the container's files, only /proc is needed: zlayer-oci passes this executable as descriptor 3, and as 4 a pipe
 * for the error message when the command cannot be run. The executable is static, since the container may have no C
 * library. */
#include <errno.h>
#include <fcntl.h>
#include <signal.h>
#include <stdbool.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/ioctl.h>
#include <sys/prctl.h>
#include <sys/stat.h>
#include <sys/wait.h>
#include <unistd.h>

#include "oci/reaper.h"

#define SWEEP_S             1  /* children that this process cannot kill are then left to zlayer */
#define MAX_SWEEPS          60 /* on a busy machine, a killed process may need many seconds to exit */
#define SIZE_WAIT_MS        1000
#define EXIT_NOT_FOUND      127 /* the same exit codes as a shell's */
#define EXIT_NOT_EXECUTABLE 126

static sigset_t mask_before;
static struct sigaction child_before;

/* Execute the program, searched in PATH as by execvp(3); but never let a shell run a file without a `#!` line. Returns
 * an exit code when that fails. */
static int exec_program(char *const *argv) {
    const char *path = getenv("PATH"), *name = argv[0];
    int why = ENOENT;
    if (strchr(name, '/') != NULL) {
        execv(name, argv);
        why = errno;
    } else {
        for (const char *at = path == NULL ? "" : path; *name != '\0' && at != NULL;) {
            const char *end = strchrnul(at, ':');
            char file[PATH_MAX];
            int len = snprintf(file, sizeof file, "%.*s%s%s", (int)(end - at), at, end == at ? "" : "/", name);
            if (len > 0 && (size_t)len < sizeof file) {
                execv(file, argv);
                if (errno != ENOENT && errno != ENOTDIR)
                    why = errno;
                if (why != ENOENT && why != EACCES)
                    break;
            }
            at = *end == '\0' ? NULL : end + 1;
        }
    }
    dprintf(ZL_REAPER_ERROR_FD, "exec: \"%s\": %s", name,
            why != ENOENT               ? strerror(why)
            : strchr(name, '/') == NULL ? "executable file not found in $PATH"
                                        : "no such file or directory");
    return why == ENOENT || why == ENOTDIR ? EXIT_NOT_FOUND : EXIT_NOT_EXECUTABLE;
}

static int exec_with_old_signals(char *const *argv) {
    sigaction(SIGCHLD, &child_before, NULL);
    sigprocmask(SIG_SETMASK, &mask_before, NULL);
    return exec_program(argv);
}

/* Send SIGKILL to every child. The kernel then makes their children ours, and reports each exit by SIGCHLD.
 * Returns whether a child got the signal. */
static bool kill_children(void) {
    char text[4096];
    int fd = open("/proc/thread-self/children", O_RDONLY | O_CLOEXEC);
    ssize_t len = fd == -1 ? -1 : read(fd, text, sizeof text - 1);
    close(fd);
    while (len > 0 && text[len - 1] != ' ')
        len--; /* drop a number that was cut off; the next call reads it */
    text[len > 0 ? len : 0] = '\0';
    char *at = text;
    bool has_killed = false;
    for (long pid; (pid = strtol(at, &at, 10)) > 0;)
        has_killed |= kill((pid_t)pid, SIGKILL) == 0;
    return has_killed;
}

static int code_of(int status) { return WIFSIGNALED(status) ? 128 + WTERMSIG(status) : WEXITSTATUS(status); }

/* Reap children. Returns the command's exit code when no child is left, when the remaining ones cannot be killed, or
 * after MAX_SWEEPS. With SIGTERM, zlayer kills the control group, which includes the processes of other users. */
static int reap_children(pid_t command, const sigset_t *waited) {
    int code = 128 + SIGKILL, sweeps = 0;
    for (bool has_exited = false, is_terminated = false;;) {
        int number = sigwaitinfo(waited, NULL), status;
        is_terminated |= number == SIGTERM;
        pid_t pid;
        while ((pid = waitpid(-1, &status, WNOHANG)) > 0) {
            if (pid == command) {
                code = code_of(status);
                has_exited = true;
            }
        }
        if (pid == -1 && errno == ECHILD)
            return code;
        if (!has_exited && !is_terminated)
            continue;
        bool has_dying = kill_children() || is_terminated;
        if (number == SIGALRM && (!has_dying || sweeps == MAX_SWEEPS))
            return code;
        if (number == SIGALRM || sweeps == 0) {
            sweeps++;
            alarm(SWEEP_S);
        }
    }
}

/* Clear this process's arguments, so that `ps` and `pkill -f` in the container do not find the command twice. */
static void clear_arguments(int argc, char **argv) {
    size_t len = (size_t)(argv[argc - 1] + strlen(argv[argc - 1]) - argv[0]);
    memset(argv[0], 0, len);
    memcpy(argv[0], ZL_REAPER_NAME, len < sizeof ZL_REAPER_NAME ? len : sizeof ZL_REAPER_NAME);
}

/* Wait until the terminal has a size, or SIZE_WAIT_MS have passed. crun and containerd set the size from outside after
 * the start, and a command may read it only once. */
static void wait_for_terminal_size(void) {
    struct winsize size;
    for (int ms = 0; ms < SIZE_WAIT_MS && ioctl(STDIN_FILENO, TIOCGWINSZ, &size) == 0 && size.ws_row == 0; ms++)
        usleep(1000);
}

/* Give a command without input the container's /dev/null, if it has one. Programs such as rg behave differently when
 * their input is a pipe. */
static void reopen_null_input(void) {
    struct stat input;
    if (fstat(STDIN_FILENO, &input) == -1 || input.st_mode != (S_IFIFO | ZL_REAPER_NULL_MODE))
        return;
    int null = open("/dev/null", O_RDWR | O_NOCTTY);
    if (null == -1)
        return;
    dup2(null, STDIN_FILENO);
    close(null);
}

int main(int argc, char **argv) {
    if (argc < 2)
        return EXIT_NOT_FOUND;
    close(ZL_REAPER_PROGRAM_FD);
    fcntl(ZL_REAPER_ERROR_FD, F_SETFD, FD_CLOEXEC);
    setsid(); /* crun leaves this process in a process group of the host; fails if it already leads a group */

    sigset_t waited, all;
    sigemptyset(&waited);
    sigaddset(&waited, SIGCHLD);
    sigaddset(&waited, SIGTERM);
    sigaddset(&waited, SIGALRM);
    sigfillset(&all);
    sigprocmask(SIG_SETMASK, &all, &mask_before);
    sigaction(SIGCHLD, &(struct sigaction){.sa_handler = SIG_DFL}, &child_before);
    prctl(PR_SET_CHILD_SUBREAPER, 1);
    prctl(PR_SET_NAME, ZL_REAPER_NAME); /* once it sees this name, zlayer sends SIGTERM and lets this process exit */

    bool has_terminal = tcgetpgrp(STDIN_FILENO) != -1;
    if (has_terminal) {
        wait_for_terminal_size();
        ioctl(STDIN_FILENO, TIOCNOTTY); /* the terminal is for the command; the SIGHUP that this sends stays blocked */
    }
    pid_t command = fork();
    if (command <= 0) {
        if (command == 0) {
            setsid();
        } else { /* the container has reached its limit of processes: run the command in this process */
            prctl(PR_SET_CHILD_SUBREAPER, 0);
            while (sigtimedwait(&all, NULL, &(struct timespec){0}) > 0) /* discard the SIGHUP */
                ;
        }
        if (has_terminal)
            ioctl(STDIN_FILENO, TIOCSCTTY, 0);
        reopen_null_input();
        _exit(exec_with_old_signals(argv + 1));
    }
    clear_arguments(argc, argv);
    close(ZL_REAPER_ERROR_FD);
    close(STDOUT_FILENO); /* readers must see the end of the streams when the command closes them */
    close(STDERR_FILENO);
    if (!has_terminal)
        close(STDIN_FILENO); /* otherwise zlayer sets the terminal's size through this descriptor */
    _exit(reap_children(command, &waited));
}
