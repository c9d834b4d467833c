/* SPDX-License-Identifier: Apache-2.0 */
/* The main thread of the worker process. It starts the data threads, receives sockets and snapshots from the supervisor
 * and publishes them to the threads. If the supervisor dies, the worker keeps serving and waits at worker.sock for a
 * new one. A worker that has a successor, or was never told to serve, drains instead and exits. The main thread never
 * waits longer than one turn for a data thread. */
#include "proxy/worker/worker.h"

#include <errno.h>
#include <limits.h>
#include <malloc.h>
#include <poll.h>
#include <pthread.h>
#include <sched.h>
#include <signal.h>
#include <stdlib.h>
#include <string.h>
#include <sys/eventfd.h>
#include <sys/mman.h>
#include <sys/prctl.h>
#include <sys/socket.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

#include "base/clock.h"
#include "proxy/cache/compressor.h"
#include "proxy/conn/spool_store.h"
#include "proxy/exchange/rush_queue.h"
#include "proxy/formats/counters.h"
#include "proxy/formats/link.h"
#include "proxy/formats/sockets.h"
#include "proxy/quic/quic.h"
#include "proxy/records/access_log.h"
#include "proxy/worker/data_thread.h"
#include "proxy/worker/privileges.h"
#include "proxy/worker/seccomp.h"
#include "zl/err.h"

#define SEND_TIMEOUT_S   2
#define DRAIN_MAX_MS     86400000u
#define DEFAULT_GRACE_MS 600000u /* grace if the worker has to drain without a time from the supervisor */
#define DEFAULT_IDLE_MS  5000u
#define LOG_WAIT_MS      1000u /* time for the last lines of the access log */
/* maximum delay of timers; the default is as long as the shortest pause of a data thread */
#define SLACK_NS            1000u
#define CACHE_DEFAULT_BYTES (UINT64_C(256) << 20) /* for a worker without a memory limit */
#define CACHE_IMPORT_NS     (3 * ZL_NS_PER_S)     /* well below the supervisor's time for a successor */
#define CACHE_EXPORT_NS     (4 * ZL_NS_PER_S)     /* includes the start of the successor */
#define SPOOL_MEMORY_BYTES  (UINT64_C(16) << 20)  /* for the bodies of slow clients */
#define SPOOL_MEMORY_SHARE  16u                   /* of a small memory limit */

struct process {
    struct zl_shared shared;
    struct zl_tls_library tls;
    struct zl_thread **data_threads; /* initialised threads; the last one may not have started */
    pthread_t *threads;
    uint32_t started;   /* number of running threads */
    struct zl_log *log; /* the access log; its writer thread always runs, with or without a file */
    struct zl_sockets sockets;
    struct zl_routing *routing;
    uid_t supervisor_uid;
    int link_fd;          /* -1: no supervisor */
    int worker_socket_fd; /* the listening worker.sock; -1: closed, a successor has it */
    int counters_fd;
    int self_fd;                /* pidfd of this process, for a new supervisor */
    int snapshot_fd;            /* -1: none yet */
    int import_fd;              /* has the cache of the former worker; -1: none */
    uint64_t drain_until_ns;    /* 0: not draining */
    uint64_t cache_until_ns;    /* draining: when the cache is emptied; 0: that is done */
    uint8_t traits;             /* enum zl_link_traits */
    bool is_serving;            /* the supervisor has sent SERVE */
    bool has_successor;         /* draining, and a successor serves */
    bool has_stopped_accepting; /* draining, and no thread accepts clients any more */
};

/* Set by the handler of SIGTERM, read by the main thread. */
static volatile sig_atomic_t is_terminated;
/* eventfd that interrupts poll(2) in the main thread; set before the handler is installed */
static int terminate_fd = -1;

static void on_term(int signal) {
    (void)signal;
    int saved = errno;
    uint64_t one = 1;
    is_terminated = 1;
    ssize_t done = write(terminate_fd, &one, sizeof one); /* EAGAIN: the eventfd is readable anyway */
    (void)done;
    errno = saved;
}

static void wake_all(struct process *p) {
    for (uint32_t i = 0; i < p->started; i++)
        zl_thread_wake(p->data_threads[i]);
}

static void absorb_progress(struct process *p) {
    uint64_t count;
    ssize_t got = read(p->shared.progress_fd, &count, sizeof count); /* EAGAIN: no progress */
    (void)got;
}

static bool have_all_applied(const struct process *p, uint64_t epoch) {
    for (uint32_t i = 0; i < p->started; i++)
        if (atomic_load_explicit(&p->data_threads[i]->epoch_seen, memory_order_acquire) != epoch)
            return false;
    return true;
}

/* Publish a routing, and wait until every thread uses it. A turn takes from microseconds to a few milliseconds. */
static void publish_routing(struct process *p, struct zl_routing *routing) {
    struct zl_routing *old = p->routing;
    uint64_t epoch = atomic_load_explicit(&p->shared.epoch, memory_order_relaxed) + 1;
    p->routing = routing;
    atomic_store_explicit(&p->shared.routing, routing, memory_order_relaxed);
    atomic_store_explicit(&p->shared.epoch, epoch, memory_order_release); /* also publishes `routing` */
    wake_all(p);
    while (!have_all_applied(p, epoch)) {
        struct pollfd progress = {.fd = p->shared.progress_fd, .events = POLLIN};
        poll(&progress, 1, -1); /* EINTR: checks again */
        absorb_progress(p);
    }
    zl_routing_free(old); /* no thread uses the old routing any more */
}

static void set_listener_fds(struct process *p, struct zl_routing *routing) {
    for (uint32_t i = 0; i < zl_snapshot_count(&routing->snapshot, ZL_SECTION_LISTENERS); i++) {
        uint32_t index = zl_sockets_find_listener(&p->sockets, &routing->snapshot.listeners[i]);
        if (index == ZL_SOCKETS_NONE)
            continue;
        const struct zl_socket_group *group = &p->sockets.groups[index];
        routing->listener_ids[i] = index;
        memcpy(&routing->listener_fds[i * routing->width], group->fds, group->count * sizeof(int));
    }
}

/* Create the cache for the first snapshot that needs one, and set its limit. Without memory, requests are forwarded. */
static void prepare_cache(struct process *p, const struct zl_snapshot *s) {
    const struct zl_snapshot_http_rule *rule = zl_snapshot_find_cache(s);
    if (rule == NULL || p->drain_until_ns != 0)
        return;
    if (p->shared.cache == NULL) {
        int wake_fds[ZL_COUNTERS_MAX_THREADS];
        for (uint32_t i = 0; i < p->started; i++)
            wake_fds[i] = p->data_threads[i]->wake.fd;
        p->shared.cache = zl_cache_new(wake_fds, p->started, &p->shared.memory_limit.memory);
    }
    struct zl_snapshot_cache settings;
    memcpy(&settings, s->strings + rule->value_offset, sizeof settings);
    uint64_t limit = p->shared.memory_limit.max_bytes, bytes = settings.max_bytes;
    if (bytes == 0)
        bytes = limit != 0 ? limit / 4 : CACHE_DEFAULT_BYTES;
    if (p->shared.cache != NULL) /* more than half would keep the worker near ZL_PRESSURE_SHRINK */
        zl_cache_set_limit(p->shared.cache, limit != 0 && bytes > limit / 2 ? limit / 2 : bytes);
}

/* The threads accept no client before the first snapshot is published; so far, the former worker answers all. */
static void import_cache(struct process *p) {
    if (p->shared.cache != NULL)
        zl_cache_import(p->shared.cache, p->import_fd, zl_clock_now_ns() + CACHE_IMPORT_NS);
    close(p->import_fd);
    p->import_fd = -1;
}

/* Return 0 or an errno. Takes over `fd`. */
static int apply_snapshot(struct process *p, int fd) {
    const void *block;
    size_t bytes;
    int error;
    enum zl_snapshot_fault fault = zl_snapshot_map(fd, &block, &bytes, &error);
    struct zl_routing *routing = NULL;
    if (fault == ZL_SNAPSHOT_GOOD)
        routing = zl_routing_new(block, bytes, p->shared.threads, zl_sockets_max_per_group(&p->sockets),
                                 p->shared.counters, &p->tls, p->routing);
    if (routing == NULL) {
        close(fd);
        return fault == ZL_SNAPSHOT_GOOD ? ENOMEM : error != 0 ? error : EPROTO;
    }
    set_listener_fds(p, routing);
    prepare_cache(p, &routing->snapshot);
    if (p->import_fd != -1)
        import_cache(p);
    publish_routing(p, routing);
    if (p->shared.cache != NULL)
        zl_cache_sweep(p->shared.cache, routing);
    if (p->drain_until_ns == 0)
        /* the threads have closed the listeners that were removed */
        zl_sockets_prune(&p->sockets, &routing->snapshot);
    else if (p->has_stopped_accepting)
        zl_sockets_close(&p->sockets, &routing->snapshot);
    if (p->snapshot_fd != -1)
        close(p->snapshot_fd);
    p->snapshot_fd = fd;
    if (p->drain_until_ns != 0)
        return 0; /* the successor reports the applied revision */
    struct zl_counters_header *counters = p->shared.counters;
    atomic_store_explicit(&counters->applied_revision, routing->snapshot.header->revision, memory_order_relaxed);
    return 0;
}

/* Let the threads finish open requests within grace_ms. An idle client has idle_ms to send one more request. */
static void begin_drain(struct process *p, uint64_t grace_ms, uint32_t idle_ms, bool has_successor) {
    p->drain_until_ns = zl_clock_now_ns() + (grace_ms < DRAIN_MAX_MS ? grace_ms : DRAIN_MAX_MS) * ZL_NS_PER_MS;
    p->has_successor = has_successor;
    if (p->shared.cache != NULL)
        p->cache_until_ns = zl_clock_now_ns() + 2 * (uint64_t)idle_ms * ZL_NS_PER_MS;
    if (has_successor && p->worker_socket_fd != -1) {
        close(p->worker_socket_fd); /* a new supervisor must find the successor there */
        p->worker_socket_fd = -1;
    }
    atomic_store_explicit(&p->shared.drain_idle_ms, idle_ms, memory_order_relaxed);
    atomic_store_explicit(&p->shared.drain_until_ns, p->drain_until_ns, memory_order_relaxed);
    atomic_store_explicit(&p->shared.is_draining, true, memory_order_release); /* also publishes both */
    wake_all(p);
}

static void lose_supervisor(struct process *p) {
    close(p->link_fd);
    p->link_fd = -1;
    if (!p->is_serving && p->drain_until_ns == 0)
        begin_drain(p, DEFAULT_GRACE_MS, DEFAULT_IDLE_MS, true);
}

static void answer_applied(struct process *p, uint64_t sequence, int error) {
    struct zl_link_message reply;
    zl_link_init(&reply, ZL_LINK_APPLIED);
    reply.sequence = sequence;
    reply.error = error;
    reply.revision = p->routing != NULL ? p->routing->snapshot.header->revision : 0;
    if (zl_link_send(p->link_fd, &reply, NULL, 0) == -1)
        lose_supervisor(p);
}

static void close_fds(const int *fds, size_t count) {
    for (size_t i = 0; i < count; i++)
        close(fds[i]);
}

/* Handle a message from the supervisor. Takes over its descriptors. */
static void handle_message(struct process *p, const struct zl_link_message *m, const int *fds, size_t fd_count) {
    if (m->type == ZL_LINK_LISTENERS) {
        for (uint32_t i = 0; i < m->count; i++) {
            struct zl_address address = zl_link_address(&m->listeners[i]);
            zl_sockets_adopt(&p->sockets, &address, m->listeners[i].flags, m->listeners[i].index, fds[i]);
        }
    } else if (m->type == ZL_LINK_SNAPSHOT && fd_count == 1) {
        answer_applied(p, m->sequence, apply_snapshot(p, fds[0]));
    } else if (m->type == ZL_LINK_LOG && fd_count == 1) {
        zl_log_set_file(p->log, fds[0], m->arg);
        p->shared.log = p->log;
    } else if (m->type == ZL_LINK_BUFFER && fd_count == 1) {
        zl_spool_store_set_file(p->shared.spool_store, fds[0], (m->arg & UINT32_MAX) << 20, m->arg >> 32 << 20);
    } else if (m->type == ZL_LINK_TELEMETRY && fd_count == ZL_TELEMETRY_FDS && p->routing == NULL) {
        zl_telemetry_fini(&p->shared.telemetry);      /* no thread uses the telemetry before the first snapshot */
        zl_telemetry_take(&p->shared.telemetry, fds); /* if the version differs, the worker runs without it */
    } else if (m->type == ZL_LINK_CACHE_IMPORT && fd_count == 1 && p->routing == NULL && p->import_fd == -1) {
        p->import_fd = fds[0];
    } else if (m->type == ZL_LINK_CACHE_EXPORT && fd_count == 1 && p->shared.cache != NULL) {
        zl_cache_export(p->shared.cache, fds[0], zl_clock_now_ns() + CACHE_EXPORT_NS);
        close(fds[0]);
    } else {
        close_fds(fds, fd_count);
        if (m->type == ZL_LINK_DRAIN)
            begin_drain(p, m->arg, m->sequence < DRAIN_MAX_MS ? (uint32_t)m->sequence : DRAIN_MAX_MS, m->error == 1);
        else if (m->type == ZL_LINK_SERVE)
            p->is_serving = true;
    }
}

static void read_link(struct process *p) {
    struct zl_link_message message;
    int fds[ZL_FDPASS_MAX];
    size_t fd_count;
    int got = zl_link_recv(p->link_fd, &message, fds, &fd_count);
    if (got == 1)
        handle_message(p, &message, fds, fd_count);
    else if (got == 0 || errno != EAGAIN)
        lose_supervisor(p);
}

/* Send a new supervisor everything that it needs. Return 0, or -1 with errno. */
static int send_state(struct process *p, int sock) {
    struct zl_link_message message;
    zl_link_init(&message, ZL_LINK_STATE);
    message.sequence = p->shared.lane;
    message.pid = (uint32_t)getpid();
    message.threads = p->shared.threads;
    message.max_connections = p->shared.max_connections;
    message.max_memory_mib = (uint32_t)(p->shared.memory_limit.max_bytes >> 20);
    message.revision = p->routing != NULL ? p->routing->snapshot.header->revision : 0;
    message.arg = p->drain_until_ns != 0;
    message.error = p->traits;
    int fds[3] = {p->self_fd, p->counters_fd, p->worker_socket_fd};
    int result = zl_link_send(sock, &message, fds, 3);
    zl_link_init(&message, ZL_LINK_TELEMETRY);
    if (result == 0 && zl_telemetry_is_mapped(&p->shared.telemetry))
        result = zl_link_send(sock, &message, p->shared.telemetry.fds, ZL_TELEMETRY_FDS);
    if (result == 0)
        result = zl_sockets_send(&p->sockets, sock);
    zl_link_init(&message, ZL_LINK_SNAPSHOT);
    if (result == 0 && p->snapshot_fd != -1)
        result = zl_link_send(sock, &message, &p->snapshot_fd, 1);
    zl_link_init(&message, ZL_LINK_END);
    return result == 0 ? zl_link_send(sock, &message, NULL, 0) : result;
}

/* Accept a new supervisor at worker.sock. */
static void accept_supervisor(struct process *p) {
    int sock = accept4(p->worker_socket_fd, NULL, NULL, SOCK_CLOEXEC);
    if (sock == -1)
        return;
    struct ucred peer;
    socklen_t peer_bytes = sizeof peer;
    struct zl_link_message message;
    int fds[ZL_FDPASS_MAX];
    size_t fd_count;
    if (getsockopt(sock, SOL_SOCKET, SO_PEERCRED, &peer, &peer_bytes) == 0 &&
        (peer.uid == 0 || peer.uid == p->supervisor_uid) &&
        zl_link_set_timeouts(sock, SEND_TIMEOUT_S, SEND_TIMEOUT_S) == 0 &&
        zl_link_recv(sock, &message, fds, &fd_count) == 1) {
        close_fds(fds, fd_count);
        if (message.type == ZL_LINK_TAKE_OVER && send_state(p, sock) == 0) {
            p->link_fd = sock;
            return;
        }
    }
    close(sock);
}

static bool have_all_stopped_accepting(const struct process *p) {
    for (uint32_t i = 0; i < p->started; i++)
        if (!atomic_load_explicit(&p->data_threads[i]->has_stopped_accepting, memory_order_acquire))
            return false;
    return true;
}

static bool have_all_drained(const struct process *p) {
    for (uint32_t i = 0; i < p->started; i++)
        if (!atomic_load_explicit(&p->data_threads[i]->is_drained, memory_order_acquire))
            return false;
    return true;
}

static void report_stopped_accepting(struct process *p) {
    struct zl_link_message message;
    if (p->link_fd == -1)
        return;
    zl_link_init(&message, ZL_LINK_STOPPED_ACCEPTING);
    if (zl_link_send(p->link_fd, &message, NULL, 0) == -1)
        lose_supervisor(p);
}

/* Continue the drain. Return true when it is over. */
static bool advance_drain(struct process *p) {
    if (p->drain_until_ns == 0)
        return false;
    if (!p->has_stopped_accepting && have_all_stopped_accepting(p)) {
        p->has_stopped_accepting = true;
        /* from now on, new clients reach the successor or are refused */
        zl_sockets_close(&p->sockets, p->routing != NULL ? &p->routing->snapshot : NULL);
        report_stopped_accepting(p);
    }
    if (p->cache_until_ns != 0 &&
        zl_clock_now_ns() >= p->cache_until_ns) { /* long streams keep the worker for minutes */
        p->cache_until_ns = 0;
        zl_cache_set_limit(p->shared.cache, 0);
        malloc_trim(0);
    }
    return have_all_drained(p) || zl_clock_now_ns() >= p->drain_until_ns;
}

/* zl_log_is_full returns true once per file. */
static void report_full_log(struct process *p) {
    struct zl_link_message message;
    if (p->log == NULL || p->link_fd == -1 || !zl_log_is_full(p->log))
        return;
    zl_link_init(&message, ZL_LINK_LOG_FULL);
    if (zl_link_send(p->link_fd, &message, NULL, 0) == -1)
        lose_supervisor(p);
}

static void run_main_loop(struct process *p) {
    while (!advance_drain(p)) {
        struct pollfd fds[2] = {
            {.fd = p->link_fd != -1 ? p->link_fd : p->worker_socket_fd, .events = POLLIN},
            {.fd = p->shared.progress_fd, .events = POLLIN},
        };
        if (is_terminated && p->drain_until_ns == 0)
            begin_drain(p, DEFAULT_GRACE_MS, DEFAULT_IDLE_MS, true);
        int left_ms = -1;
        if (p->drain_until_ns != 0) {
            uint64_t now_ns = zl_clock_now_ns(); /* the time may have passed since the check in advance_drain() */
            uint64_t until_ns =
                p->cache_until_ns != 0 && p->cache_until_ns < p->drain_until_ns ? p->cache_until_ns : p->drain_until_ns;
            left_ms = until_ns > now_ns ? (int)((until_ns - now_ns) / ZL_NS_PER_MS) + 1 : 0;
        }
        if (poll(fds, 2, left_ms) == -1)
            continue; /* EINTR */
        absorb_progress(p);
        report_full_log(p);
        if (fds[0].revents == 0)
            continue;
        if (p->link_fd != -1)
            read_link(p);
        else
            accept_supervisor(p);
    }
}

static void *thread_main(void *arg) {
    struct zl_thread *t = arg;
    zl_thread_run(t);
    return NULL;
}

/* Pin thread `index` to one of the CPUs that the process may use. If this fails, the scheduler decides. */
static void pin_thread(pthread_t thread, uint32_t index) {
    cpu_set_t allowed, one;
    if (sched_getaffinity(0, sizeof allowed, &allowed) == -1)
        return;
    int skip = (int)(index % (uint32_t)CPU_COUNT(&allowed));
    for (size_t cpu = 0; cpu < CPU_SETSIZE; cpu++) {
        if (!CPU_ISSET(cpu, &allowed) || skip-- > 0)
            continue;
        CPU_ZERO(&one);
        CPU_SET(cpu, &one);
        pthread_setaffinity_np(thread, sizeof one, &one);
        return;
    }
}

static int start_threads(struct process *p) {
    uint32_t count = p->shared.threads;
    p->data_threads = calloc(count, sizeof(struct zl_thread *));
    p->threads = calloc(count, sizeof *p->threads);
    if (p->data_threads == NULL || p->threads == NULL)
        return ZL_ENOMEM;
    prctl(PR_SET_TIMERSLACK, (unsigned long)SLACK_NS, 0, 0, 0); /* inherited by the threads */
    for (uint32_t i = 0; i < count; i++) {
        struct zl_thread *t = aligned_alloc(64, (sizeof *t + 63) & ~(size_t)63);
        if (t == NULL)
            return ZL_ENOMEM;
        p->data_threads[i] = t;
        int error = zl_thread_init(t, &p->shared, i);
        if (error != ZL_OK)
            return error;
        if (pthread_create(&p->threads[i], NULL, thread_main, t) != 0)
            return ZL_EIO;
        p->started++;
        pin_thread(p->threads[i], i);
    }
    return ZL_OK;
}

/* Receive the first message, which contains the counters memory. */
static int receive_setup(struct process *p) {
    struct zl_link_message message;
    int fds[ZL_FDPASS_MAX];
    size_t fd_count;
    if (zl_link_recv(p->link_fd, &message, fds, &fd_count) != 1)
        return ZL_EIO;
    if (message.type != ZL_LINK_SETUP || fd_count != 2) {
        close_fds(fds, fd_count);
        return ZL_EPROTO;
    }
    p->counters_fd = fds[0];
    p->worker_socket_fd = fds[1];
    size_t bytes;
    p->shared.counters = zl_counters_map(p->counters_fd, &bytes);
    if (p->shared.counters == NULL)
        return ZL_EPROTO; /* another version */
    const struct zl_counters_header *counters = p->shared.counters;
    if (message.sequence >= counters->lanes || message.arg + p->shared.threads > counters->threads)
        return ZL_EPROTO;
    p->shared.lane = (uint32_t)message.sequence;
    p->shared.first_block = (uint32_t)message.arg;
    return ZL_OK;
}

/* Call before the filter is installed: starting a thread needs system calls that the filter refuses. */
static int start_log(struct process *p) {
    p->log = aligned_alloc(64, (sizeof *p->log + 63) & ~(size_t)63);
    if (p->log == NULL)
        return ZL_ENOMEM;
    memset(p->log, 0, sizeof *p->log);
    int error = zl_log_init(p->log, p->shared.threads, &p->shared.telemetry.ring, p->shared.progress_fd);
    return error == ZL_OK ? zl_log_start(p->log) : error;
}

static int allocate_tables(struct zl_shared *shared) {
    shared->rushes = zl_rush_table_new(zl_clock_now_ns());
    shared->reuse = calloc(ZL_COUNTERS_ENDPOINT_SLOTS, sizeof *shared->reuse);
    shared->unanswered = calloc(ZL_COUNTERS_BACKEND_SLOTS, sizeof *shared->unanswered);
    return shared->rushes == NULL || shared->reuse == NULL || shared->unanswered == NULL ? ZL_ENOMEM : ZL_OK;
}

static int start_spool_store(struct process *p) {
    uint64_t share = p->shared.memory_limit.max_bytes / SPOOL_MEMORY_SHARE;
    uint64_t bytes = share != 0 && share < SPOOL_MEMORY_BYTES ? share : SPOOL_MEMORY_BYTES;
    p->shared.spool_store = zl_spool_store_new(bytes, p->shared.counters, p->shared.first_block);
    return p->shared.spool_store == NULL ? ZL_ENOMEM : zl_spool_store_start(p->shared.spool_store);
}

static void report_ready(struct process *p, enum zl_confined confined) {
    struct zl_link_message message;
    zl_link_init(&message, ZL_LINK_READY);
    message.arg = confined;
    message.sequence = p->traits;
    message.error = confined == ZL_CONFINED_NO ? errno : 0;
    if (zl_link_send(p->link_fd, &message, NULL, 0) == -1)
        lose_supervisor(p);
}

static int set_up(struct process *p, const struct zl_worker_options *options) {
    close_range(ZL_WORKER_LINK_FD + 1, UINT_MAX, 0); /* close other inherited descriptors */
    signal(SIGPIPE, SIG_IGN);
    signal(SIGINT, SIG_IGN); /* Ctrl-C is sent to the whole process group; the supervisor handles it */
    signal(SIGHUP, SIG_IGN);
    signal(SIGXFSZ, SIG_IGN); /* a limit on the size of files only makes a write fail */
    p->shared.tls = &p->tls;
    if (zl_tls_library_init(&p->tls) != ZL_OK || zl_tls_ticket_key_random(&p->shared.ticket_key) != ZL_OK)
        return ZL_ENOMEM;
    bool is_right = p->tls.has_own_records;
    p->traits = !options->has_own_records ? ZL_LINK_TLS_LIBSSL : !is_right ? ZL_LINK_TLS_REFUSED : 0;
    p->traits |= ZL_LINK_APPLIES_WHILE_DRAINING | ZL_LINK_SWITCHES | ZL_LINK_READS_UNREADY | ZL_LINK_READS_CONGESTION;
    p->shared.has_http3 = zl_quic_selftest();
    p->traits |= p->shared.has_http3 ? ZL_LINK_HTTP3 : 0;
    p->tls.has_own_records = is_right && options->has_own_records;
    if (zl_privileges_drop(options->uid, options->gid) == -1)
        return ZL_EIO;
    p->shared.progress_fd = eventfd(0, EFD_NONBLOCK | EFD_CLOEXEC);
    p->self_fd = (int)syscall(SYS_pidfd_open, getpid(), 0);
    if (p->shared.progress_fd == -1 || p->self_fd == -1 || zl_link_set_timeouts(p->link_fd, SEND_TIMEOUT_S, 0) == -1)
        return ZL_EIO;
    terminate_fd = p->shared.progress_fd;
    signal(SIGTERM, on_term);
    zl_memory_limit_init(&p->shared.memory_limit, options->max_memory_bytes);
    tzset(); /* strftime(3) reads the time zone file on first use, which the filter would refuse */
    int error = receive_setup(p);
    if (error == ZL_OK)
        error = zl_quota_init(&p->shared.quota);
    if (error == ZL_OK)
        error = allocate_tables(&p->shared);
    if (error == ZL_OK)
        error = start_spool_store(p);
    if (error == ZL_OK)
        error = start_threads(p);
    if (error != ZL_OK)
        return error;
    if ((error = start_log(p)) != ZL_OK)
        return error;
    p->shared.compressor = zl_compressor_start(p->data_threads[0]->wake.fd, p->shared.memory_limit.max_bytes);
    if (p->shared.compressor == NULL)
        return ZL_EIO;
    /* No external input has been read yet. */
    enum zl_confined confined = zl_seccomp_install(zl_counters_lane_at(p->shared.counters, p->shared.lane));
    report_ready(p, confined);
    p->traits |= confined == ZL_CONFINED_YES ? ZL_LINK_CONFINED : 0;
    return ZL_OK;
}

int zl_worker_run(const struct zl_worker_options *options) {
    static const struct zl_http_limits LIMITS = ZL_HTTP_LIMITS_DEFAULT;
    struct process p = {
        .shared = {.threads = options->threads,
                   .max_connections = options->max_connections,
                   .limits = LIMITS,
                   .memory_limit.max_bytes = options->max_memory_bytes},
        .supervisor_uid = geteuid(),
        .link_fd = ZL_WORKER_LINK_FD,
        .worker_socket_fd = -1,
        .counters_fd = -1,
        .snapshot_fd = -1,
        .import_fd = -1,
    };
    zl_sockets_init(&p.sockets, options->threads);
    zl_telemetry_init(&p.shared.telemetry);
    int error = set_up(&p, options);
    if (error == ZL_OK)
        run_main_loop(&p);
    atomic_store_explicit(&p.shared.is_ending, true, memory_order_relaxed);
    wake_all(&p);
    for (uint32_t i = 0; i < p.started; i++)
        pthread_join(p.threads[i], NULL);
    zl_compressor_stop(p.shared.compressor, p.shared.cache);
    for (uint32_t i = 0; i < p.started; i++) {
        zl_thread_fini(p.data_threads[i]);
        free(p.data_threads[i]);
    }
    zl_spool_store_free(p.shared.spool_store);
    zl_rush_table_free(p.shared.rushes);
    free(p.shared.reuse);
    free(p.shared.unanswered);
    free(p.data_threads);
    free(p.threads);
    /* zl_log_fini returns false if the writer thread is blocked; then the exit of the process ends it */
    if (p.log != NULL && zl_log_fini(p.log, LOG_WAIT_MS))
        free(p.log);
    zl_cache_free(p.shared.cache);
    zl_routing_free(p.routing);
    zl_tls_library_fini(&p.tls);
    OPENSSL_cleanse(&p.shared.ticket_key, sizeof p.shared.ticket_key);
    zl_sockets_fini(&p.sockets);
    zl_quota_fini(&p.shared.quota);
    return error == ZL_OK       ? 0
           : error == ZL_EPROTO ? ZL_WORKER_EXIT_FORMAT
                                : 1; /* the kernel releases descriptors and counters */
}
