/* SPDX-License-Identifier: Apache-2.0 */
/* Runs two data threads with real sockets in one process. Snapshots are replaced while requests are served, then the
 * threads drain. Intended for ThreadSanitizer, which checks how shared routings are published and freed. */
#include <errno.h>
#include <fcntl.h>
#include <poll.h>
#include <pthread.h>
#include <sys/eventfd.h>
#include <sys/mman.h>
#include <sys/socket.h>
#include <unistd.h>

#include "base/test.h"
#include "proxy/client/client.h"
#include "proxy/conn/spool_store.h"
#include "proxy/exchange/rush_queue.h"
#include "proxy/formats/counters.h"
#include "proxy/formats/snapshot_builder.h"
#include "proxy/formats/sockets.h"
#include "proxy/worker/data_thread.h"
#include "zl/err.h"

enum { THREADS = 2, CLIENTS = 4, REQUESTS = 300, SWAPS = 100 };

struct plane {
    struct zl_shared shared;
    struct zl_tls_library tls;
    struct zl_thread *data_threads[THREADS];
    pthread_t threads[THREADS];
    struct zl_sockets sockets;
    struct zl_routing *routing;
    struct zl_address address;
    uint16_t backend_port;
    size_t counters_bytes;
    _Atomic int answered;
};

static uint8_t *to_mapping(const uint8_t *block, size_t bytes) {
    uint8_t *map = mmap(NULL, bytes, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
    ZL_REQUIRE(map != MAP_FAILED);
    memcpy(map, block, bytes);
    return map;
}

static struct zl_routing *make_routing(struct plane *p, uint64_t revision) {
    struct zl_snapshot_builder b = {.revision = revision};
    size_t bytes;
    zl_builder_backend(&b, p->backend_port, 1, 0);
    zl_builder_host(&b, "", zl_builder_route(&b, "/", zl_builder_set(&b, (uint32_t)(revision % 3), 0, 1)), 1);
    zl_builder_listener(&b, p->address.port, 0, 0, 0, 1);
    uint8_t *block = zl_builder_finish(&b, &bytes);
    ZL_EQ(zl_snapshot_check(block, bytes), ZL_SNAPSHOT_GOOD);
    struct zl_routing *routing =
        zl_routing_new(to_mapping(block, bytes), bytes, THREADS, THREADS, p->shared.counters, &p->tls, p->routing);
    free(block);
    uint32_t index = zl_sockets_find(&p->sockets, &p->address);
    routing->listener_ids[0] = index;
    memcpy(routing->listener_fds, p->sockets.groups[index].fds, THREADS * sizeof(int));
    return routing;
}

static void wait_progress(struct plane *p) {
    struct pollfd progress = {.fd = p->shared.progress_fd, .events = POLLIN};
    uint64_t count;
    poll(&progress, 1, 1000);
    ZL_REQUIRE(read(p->shared.progress_fd, &count, sizeof count) == 8 || errno == EAGAIN);
}

static void wake_all(struct plane *p) {
    for (int i = 0; i < THREADS; i++)
        zl_thread_wake(p->data_threads[i]);
}

static void publish_routing(struct plane *p, uint64_t epoch) {
    struct zl_routing *old = p->routing, *fresh = make_routing(p, epoch);
    p->routing = fresh;
    atomic_store_explicit(&p->shared.routing, fresh, memory_order_relaxed);
    atomic_store_explicit(&p->shared.epoch, epoch, memory_order_release);
    wake_all(p);
    for (int i = 0; i < THREADS; i++)
        while (atomic_load_explicit(&p->data_threads[i]->epoch_seen, memory_order_acquire) != epoch)
            wait_progress(p);
    zl_routing_free(old);
}

static void *run_thread(void *arg) {
    zl_thread_run(arg);
    return NULL;
}

static int backend_socket;

static void *run_backend_connection(void *arg) {
    static const char ANSWER[] = "HTTP/1.1 200 OK\r\nContent-Length: 5\r\n\r\nhello";
    int fd = (int)(intptr_t)arg;
    char in[4096];
    size_t have = 0;
    for (ssize_t got; (got = read(fd, in + have, sizeof in - have)) > 0;) {
        have += (size_t)got;
        if (have >= 4 && memcmp(in + have - 4, "\r\n\r\n", 4) == 0) {
            have = 0;
            if (send(fd, ANSWER, sizeof ANSWER - 1, MSG_NOSIGNAL) < 0)
                break;
        }
    }
    close(fd);
    return NULL;
}

static void *run_backend(void *arg) {
    (void)arg;
    for (int fd; (fd = accept(backend_socket, NULL, NULL)) != -1;) {
        pthread_t thread;
        pthread_create(&thread, NULL, run_backend_connection, (void *)(intptr_t)fd);
        pthread_detach(thread);
    }
    return NULL;
}

static void *run_client(void *arg) {
    static const char REQUEST[] = "GET / HTTP/1.1\r\nHost: t\r\n\r\n";
    struct plane *p = arg;
    struct sockaddr_storage name;
    socklen_t name_bytes = zl_address_to_kernel(&p->address, &name);
    for (int turn = 0; turn < REQUESTS / 50; turn++) {
        int fd = socket(AF_INET, SOCK_STREAM, 0);
        ZL_EQ(connect(fd, (struct sockaddr *)&name, name_bytes), 0);
        for (int i = 0; i < 50; i++) {
            char in[4096];
            size_t have = 0;
            ZL_EQ(send(fd, REQUEST, sizeof REQUEST - 1, MSG_NOSIGNAL), sizeof REQUEST - 1);
            while (have < 5 || memcmp(in + have - 5, "hello", 5) != 0) {
                ssize_t got = read(fd, in + have, sizeof in - have);
                ZL_REQUIRE(got > 0);
                have += (size_t)got;
            }
            ZL_EQ(memcmp(in, "HTTP/1.1 200", 12), 0);
            atomic_fetch_add(&p->answered, 1);
        }
        close(fd);
    }
    return NULL;
}

static int listen_on_loopback(struct zl_address *address) {
    struct sockaddr_storage name;
    socklen_t bytes = sizeof name;
    *address = (struct zl_address){.ip = {127, 0, 0, 1}, .family = 4};
    int fd = zl_socket_listen(address, false, false, 64);
    ZL_EQ(getsockname(fd, (struct sockaddr *)&name, &bytes), 0);
    ZL_REQUIRE(zl_address_from_kernel(&name, address));
    return fd;
}

static void start_plane(struct plane *p) {
    static const struct zl_http_limits LIMITS = ZL_HTTP_LIMITS_DEFAULT;
    int counters_fd = zl_counters_create(THREADS);
    p->shared.counters = zl_counters_map(counters_fd, &p->counters_bytes);
    close(counters_fd);
    ZL_EQ(zl_quota_init(&p->shared.quota), ZL_OK);
    p->shared.rushes = zl_rush_table_new(0);
    p->shared.reuse = calloc(ZL_COUNTERS_ENDPOINT_SLOTS, sizeof *p->shared.reuse);
    p->shared.unanswered = calloc(ZL_COUNTERS_BACKEND_SLOTS, sizeof *p->shared.unanswered);
    p->shared.spool_store = zl_spool_store_new(0, p->shared.counters, 0);
    p->shared.threads = THREADS;
    p->shared.max_connections = 1000;
    p->shared.limits = LIMITS;
    p->shared.progress_fd = eventfd(0, EFD_NONBLOCK | EFD_CLOEXEC);
    ZL_EQ(zl_tls_library_init(&p->tls), ZL_OK);
    p->shared.tls = &p->tls;
    zl_sockets_init(&p->sockets, THREADS);
    int first = listen_on_loopback(&p->address), second = zl_socket_listen(&p->address, false, false, 64);
    ZL_EQ(zl_sockets_adopt(&p->sockets, &p->address, false, 0, first), ZL_OK);
    ZL_EQ(zl_sockets_adopt(&p->sockets, &p->address, false, 1, second), ZL_OK);
    for (uint32_t i = 0; i < THREADS; i++) {
        p->data_threads[i] = malloc(sizeof *p->data_threads[i]);
        ZL_EQ(zl_thread_init(p->data_threads[i], &p->shared, i), ZL_OK);
        ZL_EQ(pthread_create(&p->threads[i], NULL, run_thread, p->data_threads[i]), 0);
    }
}

static void drain_plane(struct plane *p) {
    atomic_store_explicit(&p->shared.is_draining, true, memory_order_relaxed);
    wake_all(p);
    for (int i = 0; i < THREADS; i++)
        while (!atomic_load_explicit(&p->data_threads[i]->is_drained, memory_order_acquire))
            wait_progress(p);
    atomic_store_explicit(&p->shared.is_ending, true, memory_order_relaxed);
    wake_all(p);
    for (int i = 0; i < THREADS; i++) {
        pthread_join(p->threads[i], NULL);
        zl_thread_turn(p->data_threads[i], 0); /* connections closed in the last turn are freed in the next one */
        ZL_EQ(p->data_threads[i]->clients->slab.in_use, 0);
        zl_thread_fini(p->data_threads[i]);
        free(p->data_threads[i]);
    }
}

ZL_TEST(no_request_fails_while_snapshots_are_replaced) {
    static struct plane p;
    struct zl_address backend;
    pthread_t backend_thread, clients[CLIENTS];
    backend_socket = listen_on_loopback(&backend);
    ZL_EQ(fcntl(backend_socket, F_SETFL, 0), 0); /* the backend uses blocking calls */
    p.backend_port = backend.port;
    start_plane(&p);
    publish_routing(&p, 1);
    pthread_create(&backend_thread, NULL, run_backend, NULL);
    for (int i = 0; i < CLIENTS; i++)
        pthread_create(&clients[i], NULL, run_client, &p);
    for (uint64_t epoch = 2; epoch < 2 + SWAPS; epoch++) {
        int seen = atomic_load(&p.answered);
        publish_routing(&p, epoch);
        while (atomic_load(&p.answered) < seen + 3 && atomic_load(&p.answered) < CLIENTS * REQUESTS)
            poll(NULL, 0, 1);
    }
    for (int i = 0; i < CLIENTS; i++)
        pthread_join(clients[i], NULL);
    ZL_EQ(atomic_load(&p.answered), CLIENTS * REQUESTS);
    drain_plane(&p);
    uint64_t answered = 0;
    for (uint32_t i = 0; i < THREADS; i++)
        answered += atomic_load(&zl_counters_endpoint_at(p.shared.counters, i, 0)->status[2]);
    ZL_EQ(answered, CLIENTS * REQUESTS);
    ZL_EQ(atomic_load(&zl_counters_backend_at(p.shared.counters, 0)->open), 0);
    shutdown(backend_socket, SHUT_RDWR);
    pthread_join(backend_thread, NULL);
    close(backend_socket);
    zl_routing_free(p.routing);
    zl_tls_library_fini(&p.tls);
    zl_sockets_fini(&p.sockets);
    close(p.shared.progress_fd);
    zl_rush_table_free(p.shared.rushes);
    free(p.shared.reuse);
    free(p.shared.unanswered);
    zl_spool_store_free(p.shared.spool_store);
    zl_quota_fini(&p.shared.quota);
    munmap(p.shared.counters, p.counters_bytes);
}
