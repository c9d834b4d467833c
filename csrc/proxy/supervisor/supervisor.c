/* SPDX-License-Identifier: Apache-2.0 */
/* Start, main loop and end of the supervisor. It locks the run directory, adopts the orphaned worker at worker.sock or
 * starts a new one, and then accepts control connections. Errors at the start end the process; later errors are only
 * logged. */
#include "proxy/supervisor/supervisor.h"

#include <errno.h>
#include <fcntl.h>
#include <poll.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/file.h>
#include <sys/resource.h>
#include <sys/signalfd.h>
#include <sys/stat.h>
#include <time.h>
#include <unistd.h>

#include "base/clock.h"
#include "loop/socket.h"
#include "proxy/formats/link.h"
#include "proxy/supervisor/access_log_file.h"
#include "proxy/supervisor/adopt.h"
#include "proxy/supervisor/bind_listeners.h"
#include "proxy/supervisor/control.h"
#include "proxy/supervisor/log.h"
#include "proxy/supervisor/snapshot_queue.h"
#include "proxy/supervisor/state.h"
#include "proxy/thread/memory_limit.h"

#define EXIT_FAILED     1
#define EXIT_LOCKED     3
#define ADOPT_ATTEMPTS  3
#define CONTROL_BACKLOG 256 /* if the queue is full, a non-blocking connect fails immediately */
#define TERM_GRACE_MS   10000u
#define LOCK_ATTEMPTS   40 /* every 50 ms: a supervisor that was just killed may not have exited yet */

static int log_start_failure(const struct zl_supervisor *supervisor, const char *what) {
    zl_supervisor_log(supervisor, "start-failed at=%s errno=%d text=\"%s\"", what, errno, strerror(errno));
    return EXIT_FAILED;
}

static bool path_of(const struct zl_supervisor *supervisor, const char *name, char out[108]) {
    int bytes = snprintf(out, 108, "%s/%s", supervisor->options.run_dir, name);
    if (bytes > 0 && bytes < 108) /* maximum length of a Unix socket's path: unix(7) */
        return true;
    errno = ENAMETOOLONG;
    return false;
}

static int acquire_lock(struct zl_supervisor *supervisor) {
    char path[108], text[64];
    if ((mkdir(supervisor->options.run_dir, 0700) == -1 && errno != EEXIST) ||
        !path_of(supervisor, ZL_CONTROL_LOCK, path))
        return log_start_failure(supervisor, "run-directory");
    supervisor->lock_fd = supervisor->options.resume_lock_fd;
    if (supervisor->lock_fd != -1)
        return fcntl(supervisor->lock_fd, F_SETFD, FD_CLOEXEC) == 0
                   ? 0
                   /* after an upgrade the lock is still held, and its text is still valid */
                   : log_start_failure(supervisor, "lock");
    supervisor->lock_fd = open(path, O_RDWR | O_CREAT | O_CLOEXEC, 0600);
    if (supervisor->lock_fd == -1)
        return log_start_failure(supervisor, "lock");
    for (int attempt = 0; flock(supervisor->lock_fd, LOCK_EX | LOCK_NB) == -1; attempt++) {
        if (errno != EWOULDBLOCK || attempt == LOCK_ATTEMPTS) {
            zl_supervisor_log(supervisor, "start-failed at=lock text=\"another keeper holds %s\"", path);
            return EXIT_LOCKED;
        }
        nanosleep(&(struct timespec){.tv_nsec = 50000000}, NULL);
    }
    int bytes = snprintf(text, sizeof text, "%d %llu\n", (int)getpid(), (unsigned long long)supervisor->start_ticks);
    if (ftruncate(supervisor->lock_fd, 0) == -1 || pwrite(supervisor->lock_fd, text, (size_t)bytes, 0) != bytes)
        return log_start_failure(supervisor, "lock");
    return 0;
}

/* Adopt a worker that has outlived its supervisor. Return 0 if adopted, 1 if there is none, -1 if the worker does not
 * respond. A worker that dies during the adoption is looked for again and then not found. */
static int adopt_orphan(struct zl_supervisor *supervisor) {
    char path[108];
    if (!path_of(supervisor, ZL_CONTROL_WORKER_SOCKET, path))
        return -1;
    const struct zl_supervisor_options own = supervisor->options; /* a failed adoption may have replaced them */
    for (int attempt = 0; attempt < ADOPT_ATTEMPTS; attempt++) {
        int sock = zl_socket_connect_unix(path);
        if (sock == -1)
            return 1; /* ENOENT, ECONNREFUSED: no worker listens */
        if (zl_adopt_worker(supervisor, sock) == 0)
            return 0;
        zl_supervisor_log(supervisor, "adopt-failed errno=%d", errno);
        close(sock);
        zl_adopt_undo(supervisor);
        supervisor->options = own;
        nanosleep(&(struct timespec){.tv_nsec = 50000000}, NULL);
    }
    return -1;
}

static int create_shared_state(struct zl_supervisor *supervisor) {
    char path[108];
    zl_sockets_init(&supervisor->sockets, supervisor->options.limits.threads);
    if (zl_supervisor_create_counters(supervisor) == -1)
        return log_start_failure(supervisor, "counters");
    zl_supervisor_create_telemetry(supervisor);
    if (!path_of(supervisor, ZL_CONTROL_WORKER_SOCKET, path) ||
        (supervisor->worker_socket_fd = zl_socket_listen_unix(path, 8)) == -1)
        return log_start_failure(supervisor, "worker-socket");
    return 0;
}

/* Raise the limit of open descriptors as far as possible. The supervisor also runs with a lower one. */
static void raise_limits(const struct zl_supervisor *supervisor) {
    struct rlimit files;
    if (getrlimit(RLIMIT_NOFILE, &files) == -1)
        return;
    files.rlim_cur = files.rlim_max;
    if (setrlimit(RLIMIT_NOFILE, &files) == -1)
        zl_supervisor_log(supervisor, "limit-kept errno=%d", errno);
    if (files.rlim_max < 2 * (rlim_t)supervisor->options.limits.max_connections + 512)
        zl_supervisor_log(supervisor, "limit-low files=%llu max-connections=%u", (unsigned long long)files.rlim_max,
                          supervisor->options.limits.max_connections);
}

static int block_signals(struct zl_supervisor *supervisor) {
    sigset_t set;
    sigemptyset(&set);
    sigaddset(&set, SIGTERM);
    sigaddset(&set, SIGINT);
    signal(SIGPIPE, SIG_IGN);
    signal(SIGHUP, SIG_IGN);
    if (sigprocmask(SIG_BLOCK, &set, NULL) == -1 || (supervisor->signal_fd = signalfd(-1, &set, SFD_CLOEXEC)) == -1)
        return log_start_failure(supervisor, "signals");
    return 0;
}

/* Open the same memory a second time, read-only, so that the control process cannot map it for writing. */
static int open_reader(int fd) {
    char own[32];
    snprintf(own, sizeof own, "/proc/self/fd/%d", fd);
    return open(own, O_RDONLY | O_CLOEXEC);
}

static int open_control(struct zl_supervisor *supervisor) {
    char path[108];
    supervisor->counters_reader_fd = open_reader(supervisor->counters_fd);
    if (supervisor->counters_reader_fd == -1)
        return log_start_failure(supervisor, "counters");
    if (zl_telemetry_is_mapped(&supervisor->telemetry) &&
        (supervisor->recorder_reader_fd = open_reader(supervisor->telemetry.fds[ZL_TELEMETRY_RECORDER])) == -1)
        return log_start_failure(supervisor, "recorder");
    supervisor->control_fd = supervisor->options.resume_control_fd;
    if (supervisor->control_fd != -1)
        return fcntl(supervisor->control_fd, F_SETFD, FD_CLOEXEC) == 0
                   ? 0
                   : log_start_failure(supervisor, "control-socket");
    if (!path_of(supervisor, ZL_CONTROL_SOCKET, path) ||
        (supervisor->control_fd = zl_socket_listen_unix(path, CONTROL_BACKLOG)) == -1)
        return log_start_failure(supervisor, "control-socket");
    return 0;
}

static int start_supervisor(struct zl_supervisor *supervisor) {
    supervisor->log_fd = supervisor->options.log_path == NULL
                             ? STDERR_FILENO
                             : open(supervisor->options.log_path, O_WRONLY | O_CREAT | O_APPEND | O_CLOEXEC, 0640);
    if (supervisor->log_fd == -1) {
        supervisor->log_fd = STDERR_FILENO;
        return log_start_failure(supervisor, "log");
    }
    supervisor->start_ticks = zl_process_start_ticks(getpid());
    int status = acquire_lock(supervisor);
    if (status != 0 || (status = block_signals(supervisor)) != 0)
        return status;
    raise_limits(supervisor);
    int orphan = adopt_orphan(supervisor);
    if (orphan == -1)
        return EXIT_FAILED;
    if (orphan == 1 && (status = create_shared_state(supervisor)) != 0)
        return status;
    if ((status = open_control(supervisor)) != 0)
        return status;
    zl_workers_run_due(supervisor); /* starts a worker if none was adopted; the main loop retries after a failure */
    zl_supervisor_log(supervisor, "keeper-started pid=%d threads=%u generation=%u", (int)getpid(),
                      supervisor->options.limits.threads, supervisor->options.generation);
    return 0;
}

static int poll_ms(const struct zl_supervisor *supervisor) {
    uint64_t queue = zl_snapshot_queue_due_ns(supervisor), next = zl_workers_due_ns(supervisor),
             now = zl_clock_now_ns();
    next = queue < next ? queue : next;
    if (next == UINT64_MAX)
        return -1;
    uint64_t wait_ms = next <= now ? 0 : (next - now) / ZL_NS_PER_MS + 1;
    return wait_ms > 3600000 ? 3600000 : (int)wait_ms;
}

static void read_signal(struct zl_supervisor *supervisor) {
    struct signalfd_siginfo info;
    if (read(supervisor->signal_fd, &info, sizeof info) == (ssize_t)sizeof info)
        zl_workers_shut_down(supervisor, TERM_GRACE_MS);
}

/* The descriptors for poll(2). Unused ones (-1) are left out, because poll(2) accepts no more entries than
 * RLIMIT_NOFILE. */
struct poll_set {
    struct pollfd fds[2 + 2 * ZL_COUNTERS_LANES + ZL_CONTROL_CLIENTS_MAX];
    nfds_t count;
};

static void add_fd(struct poll_set *set, int fd) {
    if (fd != -1)
        set->fds[set->count++] = (struct pollfd){.fd = fd, .events = POLLIN};
}

/* Call this in the same order as add_fd; `at` is the position of the next descriptor. */
static bool has_event(const struct poll_set *set, nfds_t *at, int fd) {
    return fd != -1 && set->fds[(*at)++].revents != 0;
}

/* The events of one iteration. They are collected first, because handling one may open and close other descriptors. */
struct ready {
    bool link[ZL_COUNTERS_LANES], pid[ZL_COUNTERS_LANES], signal, control;
    int client_fds[ZL_CONTROL_CLIENTS_MAX]; /* -1: no event */
};

static bool poll_events(const struct zl_supervisor *supervisor, struct ready *ready) {
    struct poll_set set = {.count = 0};
    add_fd(&set, supervisor->signal_fd);
    add_fd(&set, supervisor->control_fd);
    for (int i = 0; i < (int)ZL_COUNTERS_LANES; i++) {
        add_fd(&set, supervisor->workers[i].link_fd);
        add_fd(&set, supervisor->workers[i].pidfd);
    }
    for (int i = 0; i < ZL_CONTROL_CLIENTS_MAX; i++)
        add_fd(&set, supervisor->clients[i].fd);
    if (poll(set.fds, set.count, poll_ms(supervisor)) == -1)
        return false; /* EINTR */
    nfds_t at = 0;
    ready->signal = has_event(&set, &at, supervisor->signal_fd);
    ready->control = has_event(&set, &at, supervisor->control_fd);
    for (int i = 0; i < (int)ZL_COUNTERS_LANES; i++) {
        ready->link[i] = has_event(&set, &at, supervisor->workers[i].link_fd);
        ready->pid[i] = has_event(&set, &at, supervisor->workers[i].pidfd);
    }
    for (int i = 0; i < ZL_CONTROL_CLIENTS_MAX; i++)
        ready->client_fds[i] = has_event(&set, &at, supervisor->clients[i].fd) ? supervisor->clients[i].fd : -1;
    return true;
}

/* Handle a message from a worker. */
static void handle_worker_message(struct zl_supervisor *supervisor, struct zl_worker_process *worker) {
    struct zl_link_message message;
    if (!zl_worker_process_read_link(supervisor, worker, &message))
        return;
    if (message.type == ZL_LINK_STOPPED_ACCEPTING) {
        zl_workers_note_stopped_accepting(supervisor, worker);
    } else if (message.type == ZL_LINK_LOG_FULL) {
        zl_access_log_file_rotate(supervisor);
        zl_workers_share_access_log(supervisor);
    } else if (message.type == ZL_LINK_APPLIED && worker == zl_supervisor_serving_worker(supervisor)) {
        zl_snapshot_queue_note_applied(supervisor, message.sequence, message.revision, message.error);
    } else if (message.type == ZL_LINK_APPLIED && worker->state == ZL_LANE_RISING && message.error != 0) {
        zl_worker_process_kill(supervisor, worker);
    } else if (message.type == ZL_LINK_APPLIED && !zl_snapshot_queue_is_applying(supervisor)) {
        /* while a later snapshot is being applied, the draining worker waits for that one */
        zl_worker_process_sync_draining(supervisor, worker);
    }
}

/* Run one iteration of the main loop. */
static void run_once(struct zl_supervisor *supervisor) {
    struct ready ready;
    if (!poll_events(supervisor, &ready))
        return;
    for (int i = 0; i < (int)ZL_COUNTERS_LANES; i++) {
        if (ready.link[i])
            /* before the exit is handled: the worker may have replied to a snapshot */
            handle_worker_message(supervisor, &supervisor->workers[i]);
        if (ready.pid[i])
            zl_workers_note_exit(supervisor, &supervisor->workers[i]);
    }
    for (int i = 0; i < ZL_CONTROL_CLIENTS_MAX; i++)
        if (ready.client_fds[i] != -1 && supervisor->clients[i].fd == ready.client_fds[i])
            zl_control_read(supervisor, &supervisor->clients[i]);
    if (ready.control)
        zl_control_accept(supervisor);
    if (ready.signal)
        read_signal(supervisor);
    if (zl_snapshot_queue_advance(supervisor))
        zl_adopt_replace_worker(supervisor);
    zl_workers_run_due(supervisor);
    zl_steer_listeners(supervisor);
}

static void remove_sockets(const struct zl_supervisor *supervisor) {
    char path[108];
    if (path_of(supervisor, ZL_CONTROL_SOCKET, path))
        unlink(path);
    if (path_of(supervisor, ZL_CONTROL_WORKER_SOCKET, path))
        unlink(path);
}

int zl_supervisor_run(const struct zl_supervisor_options *options) {
    struct zl_supervisor supervisor = {
        .options = *options,
        .lock_fd = -1,
        .control_fd = -1,
        .worker_socket_fd = -1,
        .signal_fd = -1,
        .counters_fd = -1,
        .counters_reader_fd = -1,
        .recorder_reader_fd = -1,
        .access_log_fd = -1,
        .buffer_folder_fd = -1,
        .exec_fd = -1,
        .handover.exec_fd = -1,
        .snapshot = ZL_STORED_SNAPSHOT_NONE,
        .proven = ZL_STORED_SNAPSHOT_NONE,
        .state = {.serving = ZL_NO_WORKER, .other = ZL_NO_WORKER},
        .quarantined_fd = -1,
        .sequence = 1, /* not 0: applied_sequence is 0 until a worker has applied a snapshot */
        .next_client_id = 1,
    };
    zl_list_init(&supervisor.queue);
    zl_telemetry_init(&supervisor.telemetry);
    for (int i = 0; i < ZL_CONTROL_CLIENTS_MAX; i++)
        supervisor.clients[i].fd = -1;
    for (uint32_t i = 0; i < ZL_COUNTERS_LANES; i++)
        supervisor.workers[i].pidfd = supervisor.workers[i].link_fd = -1;
    int status = start_supervisor(&supervisor);
    if (status != 0)
        return status;       /* the kernel closes what was opened */
    zl_code_pages_release(); /* loading has touched megabytes of OpenSSL, which only workers use */
    while (supervisor.state.phase != ZL_SUPERVISOR_SHUTTING_DOWN || zl_workers_any_alive(&supervisor))
        run_once(&supervisor);
    remove_sockets(&supervisor);
    zl_sockets_fini(&supervisor.sockets);
    zl_supervisor_log(&supervisor, "keeper-ended pid=%d", (int)getpid());
    return 0;
}
