/* SPDX-License-Identifier: Apache-2.0 */
/* The worker processes: started as children, or adopted from a dead supervisor. A pidfd reports when a worker exits,
 * and signals are sent through it, so they never reach another process that has the same pid later. */
#include "proxy/supervisor/worker_process.h"

#include <errno.h>
#include <fcntl.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <sys/syscall.h>
#include <sys/wait.h>
#include <unistd.h>

#include "base/assert.h"
#include "base/clock.h"
#include "proxy/formats/counters.h"
#include "proxy/formats/link.h"
#include "proxy/supervisor/access_log_file.h"
#include "proxy/supervisor/buffer_files.h"
#include "proxy/supervisor/log.h"
#include "proxy/supervisor/state.h"
#include "zl/control.h"

#define LINK_TIMEOUT_S 5
#define KILL_AFTER_NS  (2 * ZL_NS_PER_S) /* time after its deadline at which a draining worker is killed */
#define END_AFTER_NS   ZL_NS_PER_S       /* a worker that closed its link unexpectedly must exit within this time */
/* how long an idle client of a draining worker may take for one more request */
#define IDLE_CLIENT_MS 5000u

static void store_counter(zl_counter *c, uint64_t value) { atomic_store_explicit(c, value, memory_order_relaxed); }

uint8_t zl_worker_process_lane(const struct zl_supervisor *supervisor, const struct zl_worker_process *worker) {
    return (uint8_t)(worker - supervisor->workers);
}

/* the name before it may contain spaces and parentheses */
uint64_t zl_process_start_ticks(pid_t pid) {
    char path[32], text[1024];
    snprintf(path, sizeof path, "/proc/%d/stat", (int)pid);
    int fd = open(path, O_RDONLY | O_CLOEXEC);
    if (fd == -1)
        return 0;
    ssize_t got = read(fd, text, sizeof text - 1);
    close(fd);
    if (got <= 0)
        return 0;
    text[got] = '\0';
    const char *at = strrchr(text, ')');
    for (int field = 2; at != NULL && field < 22; field++)
        at = strchr(at + 1, ' ');
    return at == NULL ? 0 : strtoull(at + 1, NULL, 10);
}

bool zl_workers_any_alive(const struct zl_supervisor *supervisor) {
    for (uint32_t i = 0; i < ZL_COUNTERS_LANES; i++)
        if (supervisor->workers[i].pid != 0)
            return true;
    return false;
}

uint32_t zl_workers_count(const struct zl_supervisor *supervisor, enum zl_lane_state state) {
    uint32_t count = 0;
    for (uint32_t i = 0; i < ZL_COUNTERS_LANES; i++)
        count += supervisor->workers[i].pid != 0 && supervisor->workers[i].state == state;
    return count;
}

void zl_worker_process_set_state(struct zl_supervisor *supervisor, struct zl_worker_process *worker,
                                 enum zl_lane_state state) {
    struct zl_counters_lane *lane =
        zl_counters_lane_at(supervisor->counters, zl_worker_process_lane(supervisor, worker));
    worker->state = (uint8_t)state;
    store_counter(&lane->state, state);
    store_counter(&lane->pid, (uint64_t)worker->pid);
    store_counter(&lane->start_ticks, worker->start_ticks);
    store_counter(&lane->until_ns, worker->deadline_ns);
}

/* Publish the pid of the serving worker in the counters memory; 0: none. */
static void put_worker_pid(struct zl_supervisor *supervisor, pid_t pid) {
    struct zl_counters_header *counters = supervisor->counters;
    store_counter(&counters->worker_pid, (uint64_t)pid);
}

static int send_snapshot(struct zl_supervisor *supervisor, struct zl_worker_process *worker) {
    struct zl_link_message message;
    zl_link_init(&message, ZL_LINK_SNAPSHOT);
    message.sequence = supervisor->sequence;
    return zl_link_send(worker->link_fd, &message, &supervisor->snapshot.fd, 1);
}

/* Connect a successor to the cache of the serving worker. After any failure, it starts with an empty cache. */
static void connect_caches(struct zl_supervisor *supervisor, const struct zl_worker_process *successor) {
    const struct zl_worker_process *serving = zl_supervisor_serving_worker(supervisor);
    struct zl_link_message message;
    int pair[2];
    if (serving == NULL || serving->link_fd == -1 ||
        socketpair(AF_UNIX, SOCK_STREAM | SOCK_NONBLOCK | SOCK_CLOEXEC, 0, pair) == -1)
        return;
    zl_link_init(&message, ZL_LINK_CACHE_EXPORT);
    if (zl_link_send(serving->link_fd, &message, &pair[0], 1) == 0) {
        zl_link_init(&message, ZL_LINK_CACHE_IMPORT);
        zl_link_send(successor->link_fd, &message, &pair[1], 1); /* a broken link also fails the snapshot */
    }
    close(pair[0]);
    close(pair[1]);
}

/* Send everything that a new worker needs. The snapshot has the current sequence, so its reply also answers a client
 * that waits for this snapshot. */
static int send_setup(struct zl_supervisor *supervisor, struct zl_worker_process *worker) {
    struct zl_link_message message;
    zl_link_init(&message, ZL_LINK_SETUP);
    message.arg = zl_counters_lane_at(supervisor->counters, zl_worker_process_lane(supervisor, worker))->first_block;
    message.sequence = zl_worker_process_lane(supervisor, worker);
    int fds[2] = {supervisor->counters_fd, supervisor->worker_socket_fd};
    if (zl_link_send(worker->link_fd, &message, fds, 2) == -1)
        return -1;
    zl_link_init(&message, ZL_LINK_TELEMETRY);
    if (zl_telemetry_is_mapped(&supervisor->telemetry) &&
        zl_link_send(worker->link_fd, &message, supervisor->telemetry.fds, ZL_TELEMETRY_FDS) == -1)
        return -1;
    if (zl_access_log_file_send(supervisor, worker->link_fd) == -1 ||
        zl_buffer_file_send(supervisor, worker->link_fd) == -1 ||
        zl_sockets_send(&supervisor->sockets, worker->link_fd) == -1)
        return -1;
    if (supervisor->snapshot.fd == -1)
        return 0;
    if (worker->state == ZL_LANE_RISING)
        connect_caches(supervisor, worker);
    return send_snapshot(supervisor, worker);
}

/* Runs in the child between fork and exec, where only async-signal-safe calls are allowed. A descriptor that dup2
 * replaces stays open in the parent. */
static _Noreturn void become_worker(int link_fd, int exec_fd, char *const argv[]) {
    sigset_t none;
    sigemptyset(&none);
    sigprocmask(SIG_SETMASK, &none, NULL);
    if (exec_fd == ZL_WORKER_LINK_FD && (exec_fd = fcntl(exec_fd, F_DUPFD_CLOEXEC, exec_fd + 1)) == -1)
        _exit(127);
    if (link_fd == ZL_WORKER_LINK_FD)
        fcntl(link_fd, F_SETFD, 0);
    else if (dup2(link_fd, ZL_WORKER_LINK_FD) == -1) /* clears close-on-exec */
        _exit(127);
    if (exec_fd != -1)
        syscall(SYS_execveat, exec_fd, "", argv, environ, AT_EMPTY_PATH);
    else
        execv("/proc/self/exe", argv);
    _exit(127);
}

/* Fork and exec a worker. Return 0, or -1 with errno; then no process is left. */
static int start_process(struct zl_supervisor *supervisor, struct zl_worker_process *worker, int exec_fd,
                         const struct zl_worker_limits *limits) {
    char threads[16], connections[16], memory[16], user[32];
    snprintf(threads, sizeof threads, "%u", limits->threads);
    snprintf(connections, sizeof connections, "%u", limits->max_connections);
    snprintf(memory, sizeof memory, "%u", limits->max_memory_mib);
    snprintf(user, sizeof user, "%u:%u", supervisor->options.uid, supervisor->options.gid);
    char *argv[] = {"zlayer-dataplane",
                    "worker",
                    "--threads",
                    threads,
                    "--max-connections",
                    connections,
                    "--max-memory",
                    memory,
                    "--ids",
                    user,
                    NULL,
                    NULL,
                    NULL};
    /* older executables do not know this option, so it is passed only if needed */
    if (limits->tls_records == ZL_CONTROL_TLS_RECORDS_LIBSSL) {
        argv[10] = "--tls-records";
        argv[11] = "libssl";
    }
    int pair[2];
    if (socketpair(AF_UNIX, SOCK_SEQPACKET | SOCK_CLOEXEC, 0, pair) == -1)
        return -1;
    pid_t pid = fork();
    if (pid == 0)
        become_worker(pair[1], exec_fd, argv);
    int saved = errno;
    close(pair[1]);
    /* the child is not reaped yet, so the pid cannot belong to another process */
    int pidfd = pid == -1 ? -1 : (int)syscall(SYS_pidfd_open, pid, 0);
    if (pidfd != -1) {
        *worker = (struct zl_worker_process){.pid = pid, .pidfd = pidfd, .link_fd = pair[0], .limits = *limits};
        worker->started_ns = zl_clock_now_ns();
        worker->start_ticks = zl_process_start_ticks(pid);
        return 0;
    }
    if (pid != -1) {
        saved = errno;
        kill(pid, SIGKILL);
        waitpid(pid, NULL, 0);
    }
    close(pair[0]);
    errno = saved;
    return -1;
}

struct zl_worker_process *zl_worker_process_spawn(struct zl_supervisor *supervisor, int exec_fd,
                                                  const struct zl_worker_limits *limits, enum zl_lane_state state) {
    struct zl_counters_header *counters = supervisor->counters;
    uint32_t index = zl_counters_claim_lane(supervisor->counters, limits->threads, state);
    if (index == ZL_COUNTERS_NO_LANE) {
        errno = EBUSY;
        return NULL;
    }
    struct zl_worker_process *worker = &supervisor->workers[index];
    ZL_ASSERT(worker->pid, ==, 0);
    if (start_process(supervisor, worker, exec_fd, limits) == -1) {
        int saved = errno;
        zl_counters_release_lane(supervisor->counters, index);
        errno = saved;
        return NULL;
    }
    zl_worker_process_set_state(supervisor, worker, state);
    atomic_fetch_add_explicit(&counters->generation, 1, memory_order_relaxed);
    zl_supervisor_log(supervisor, "worker-started pid=%d threads=%u", (int)worker->pid, limits->threads);
    zl_supervisor_emit_event(supervisor, ZL_EVENT_WORKER_STARTED, (uint64_t)worker->pid,
                             atomic_load_explicit(&counters->generation, memory_order_relaxed));
    if (zl_link_set_timeouts(worker->link_fd, LINK_TIMEOUT_S, 0) == -1 || send_setup(supervisor, worker) == -1)
        zl_worker_process_kill(supervisor, worker);
    return worker;
}

void zl_worker_process_kill(struct zl_supervisor *supervisor, struct zl_worker_process *worker) {
    if (worker->pidfd == -1)
        return;
    zl_supervisor_log(supervisor, "worker-killed pid=%d errno=%d", (int)worker->pid, errno);
    syscall(SYS_pidfd_send_signal, worker->pidfd, SIGKILL, NULL, 0); /* ESRCH: the worker has just exited */
}

static void close_link(struct zl_worker_process *worker) {
    if (worker->link_fd != -1)
        close(worker->link_fd);
    worker->link_fd = -1;
}

/* A worker whose filter refuses a system call is killed by SIGSYS. It records the call's number in its lane. */
static void log_exit(struct zl_supervisor *supervisor, const struct zl_worker_process *worker, const siginfo_t *info) {
    zl_supervisor_log(supervisor, "worker-ended pid=%d how=%d status=%d", (int)worker->pid, info->si_code,
                      info->si_status);
    struct zl_counters_lane *lane =
        zl_counters_lane_at(supervisor->counters, zl_worker_process_lane(supervisor, worker));
    uint64_t violation = atomic_load_explicit(&lane->violation, memory_order_relaxed);
    zl_supervisor_emit_event(supervisor, ZL_EVENT_WORKER_ENDED, (uint64_t)worker->pid,
                             (uint64_t)(uint32_t)info->si_code << 32 | (uint32_t)info->si_status);
    if (violation == 0)
        return;
    zl_supervisor_log(supervisor, "worker-violation pid=%d syscall=%llu", (int)worker->pid,
                      (unsigned long long)violation - 1);
    zl_supervisor_emit_event(supervisor, ZL_EVENT_SYSCALL_REFUSED, violation - 1, 0);
}

/* Return whether the worker crashed: these signals come from its own faults. */
static bool is_crash(const siginfo_t *info) {
    int by = info->si_status;
    return (info->si_code == CLD_KILLED || info->si_code == CLD_DUMPED) &&
           (by == SIGSEGV || by == SIGBUS || by == SIGABRT || by == SIGILL || by == SIGFPE || by == SIGSYS ||
            by == SIGTRAP);
}

struct zl_worker_exit zl_worker_process_reap(struct zl_supervisor *supervisor, struct zl_worker_process *worker) {
    siginfo_t info = {0};
    /* an adopted worker is reaped by init */
    if (waitid(P_PIDFD, (id_t)worker->pidfd, &info, WEXITED) == -1 && errno != ECHILD)
        zl_supervisor_log(supervisor, "wait-failed errno=%d", errno);
    log_exit(supervisor, worker, &info);
    struct zl_worker_exit end = {.status = info.si_code == CLD_EXITED ? info.si_status : -info.si_status};
    end.is_crash = is_crash(&info);
    end.was_applying = supervisor->snapshot.fd != -1 && worker->applied_sequence != supervisor->sequence;
    end.lived_ns = zl_clock_now_ns() - worker->started_ns;
    if (worker->state == ZL_LANE_SERVING)
        put_worker_pid(supervisor, 0);
    close(worker->pidfd);
    close_link(worker);
    *worker = (struct zl_worker_process){.pidfd = -1, .link_fd = -1};
    zl_counters_release_lane(supervisor->counters, zl_worker_process_lane(supervisor, worker));
    return end;
}

static void handle_ready(struct zl_supervisor *supervisor, struct zl_worker_process *worker,
                         const struct zl_link_message *message) {
    worker->is_ready = true;
    worker->is_confined = message->arg == ZL_CONFINED_YES;
    worker->is_tls_refused = (message->sequence & ZL_LINK_TLS_REFUSED) != 0;
    worker->takes_switches = (message->sequence & ZL_LINK_SWITCHES) != 0;
    worker->reads_unready = (message->sequence & ZL_LINK_READS_UNREADY) != 0;
    worker->reads_congestion = (message->sequence & ZL_LINK_READS_CONGESTION) != 0;
    worker->serves_http3 = (message->sequence & ZL_LINK_HTTP3) != 0;
    if (worker->is_tls_refused) {
        zl_supervisor_log(supervisor,
                          "tls-self-test pid=%d text=\"our TLS record layer failed its self-test: libssl is used\"",
                          (int)worker->pid);
        zl_supervisor_emit_event(supervisor, ZL_EVENT_TLS_SELF_TEST, 0, 0);
    }
    if (message->arg == ZL_CONFINED_NO)
        zl_supervisor_log(supervisor,
                          "worker-unconfined pid=%d errno=%d text=\"the system call filter could not be installed\"",
                          (int)worker->pid, message->error);
}

bool zl_worker_process_read_link(struct zl_supervisor *supervisor, struct zl_worker_process *worker,
                                 struct zl_link_message *message) {
    int fds[ZL_FDPASS_MAX];
    size_t fd_count;
    int got = zl_link_recv(worker->link_fd, message, fds, &fd_count);
    if (got == -1 && errno == EAGAIN)
        return false;
    /* the worker closed its end, or sent an invalid message; the pidfd reports when it has exited */
    if (got != 1) {
        close_link(worker);
        if (got == -1)
            zl_worker_process_kill(supervisor, worker);
        else if (worker->state != ZL_LANE_DRAINING) /* a draining worker has a deadline already */
            worker->deadline_ns = zl_clock_now_ns() + END_AFTER_NS;
        return false;
    }
    for (size_t i = 0; i < fd_count; i++)
        close(fds[i]);
    if (message->type == ZL_LINK_READY)
        handle_ready(supervisor, worker, message);
    /* A draining worker that cannot apply the snapshot keeps using the one before. */
    if (message->type == ZL_LINK_APPLIED && (message->error == 0 || worker->state == ZL_LANE_DRAINING)) {
        worker->applied_sequence = message->sequence;
        worker->is_applying = false;
    }
    return message->type != ZL_LINK_READY;
}

static void send_or_kill(struct zl_supervisor *supervisor, struct zl_worker_process *worker,
                         const struct zl_link_message *message) {
    if (worker->link_fd == -1 || zl_link_send(worker->link_fd, message, NULL, 0) == -1)
        zl_worker_process_kill(supervisor, worker);
}

void zl_worker_process_start_serving(struct zl_supervisor *supervisor, struct zl_worker_process *worker) {
    struct zl_link_message message;
    zl_link_init(&message, ZL_LINK_SERVE);
    worker->deadline_ns = 0;
    zl_worker_process_set_state(supervisor, worker, ZL_LANE_SERVING);
    put_worker_pid(supervisor, worker->pid);
    send_or_kill(supervisor, worker, &message);
}

void zl_worker_process_send_snapshot(struct zl_supervisor *supervisor, struct zl_worker_process *worker) {
    if (worker->link_fd == -1 || send_snapshot(supervisor, worker) == -1)
        zl_worker_process_kill(supervisor, worker);
}

/* Send one snapshot at a time: a draining worker that hangs does not block the others. */
void zl_worker_process_sync_draining(struct zl_supervisor *supervisor, struct zl_worker_process *worker) {
    if (worker->state != ZL_LANE_DRAINING || worker->link_fd == -1 || worker->has_unreadable_snapshot ||
        worker->is_applying || supervisor->snapshot.fd == -1 || worker->applied_sequence == supervisor->sequence)
        return;
    worker->is_applying = true;
    zl_worker_process_send_snapshot(supervisor, worker);
}

void zl_worker_process_drain(struct zl_supervisor *supervisor, struct zl_worker_process *worker, uint64_t grace_ms,
                             bool has_successor) {
    struct zl_link_message message;
    zl_link_init(&message, ZL_LINK_DRAIN);
    message.arg = grace_ms;
    message.sequence = !has_successor ? 0 : grace_ms < IDLE_CLIENT_MS ? grace_ms : IDLE_CLIENT_MS;
    message.error = has_successor;
    worker->deadline_ns = zl_clock_now_ns() + grace_ms * ZL_NS_PER_MS + KILL_AFTER_NS;
    zl_worker_process_set_state(supervisor, worker, ZL_LANE_DRAINING);
    if (worker->link_fd != -1)
        send_or_kill(supervisor, worker, &message);
    else
        /* SIGTERM makes a worker drain, if it does not do so yet */
        syscall(SYS_pidfd_send_signal, worker->pidfd, SIGTERM, NULL, 0);
}

void zl_workers_share_access_log(struct zl_supervisor *supervisor) {
    for (uint32_t i = 0; i < ZL_COUNTERS_LANES; i++) {
        struct zl_worker_process *worker = &supervisor->workers[i];
        if (worker->pid != 0 && worker->link_fd != -1 && zl_access_log_file_send(supervisor, worker->link_fd) == -1)
            zl_worker_process_kill(supervisor, worker);
    }
}
