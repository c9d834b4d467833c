/* SPDX-License-Identifier: Apache-2.0
 * app: the application of the benchmarks beside Docker. Port 8080, a thread for each connection, keep-alive; requests
 * must not have a body.
 *
 *   GET …/row   200 with a row that PostgreSQL on the host `db` has looked up; 500 if the query fails
 *   GET …       200 with $VERSION and the time of the process's start, which identifies the process
 *
 * SIGTERM lets open requests finish. It does little work, so that the platform determines the result. */
#include "net.h"

#include <netdb.h>
#include <pthread.h>
#include <signal.h>

enum { BUFFER_BYTES = 4096, POOL_MAX = 64 };

/* Messages of PostgreSQL's protocol 3.0, with their lengths; the literal's NUL is the last byte of each. */
static const char STARTUP[] = "\0\0\0\x17\0\3\0\0user\0postgres\0";
static const char QUERY[] = "Q\0\0\0\x32SELECT relname FROM pg_class WHERE oid = 1259";
static const char READY[] = "Z\0\0\0\5I";
static const char ROW[] = "pg_class";

static char identity[128];
static pthread_rwlock_t requests = PTHREAD_RWLOCK_WRITER_NONRECURSIVE_INITIALIZER_NP; /* readers: open requests */
static pthread_mutex_t pool_lock = PTHREAD_MUTEX_INITIALIZER;
static int pool[POOL_MAX], pool_count; /* idle connections to the database */

/* Send a message, and read until the database is ready again. Return whether the answer contains `expected`. */
static int exchange(int fd, const char *message, size_t message_bytes, const char *expected) {
    char in[BUFFER_BYTES];
    size_t in_bytes = 0, ready_bytes = sizeof READY - 1;
    if (send(fd, message, message_bytes, MSG_NOSIGNAL) != (ssize_t)message_bytes)
        return 0;
    while (in_bytes < ready_bytes || memcmp(in + in_bytes - ready_bytes, READY, ready_bytes) != 0) {
        ssize_t got = recv(fd, in + in_bytes, sizeof in - in_bytes, 0);
        if (got <= 0)
            return 0;
        in_bytes += (size_t)got;
    }
    return memmem(in, in_bytes, expected, strlen(expected)) != NULL;
}

/* Return a new connection to the database, or -1. */
static int connect_to_database(void) {
    struct addrinfo *found;
    if (getaddrinfo("db", "5432", &(struct addrinfo){.ai_family = AF_INET, .ai_socktype = SOCK_STREAM}, &found) != 0)
        return -1;
    int fd = socket(AF_INET, SOCK_STREAM, 0);
    setsockopt(fd, IPPROTO_TCP, TCP_NODELAY, &(int){1}, sizeof(int));
    if (connect(fd, found->ai_addr, found->ai_addrlen) == -1 ||
        !exchange(fd, STARTUP, sizeof STARTUP, "server_version")) {
        close(fd);
        fd = -1;
    }
    freeaddrinfo(found);
    return fd;
}

/* Return whether the database has answered with the row. */
static int query(void) {
    pthread_mutex_lock(&pool_lock);
    int fd = pool_count > 0 ? pool[--pool_count] : -1;
    pthread_mutex_unlock(&pool_lock);
    if (fd == -1 && (fd = connect_to_database()) == -1)
        return 0;
    int has_row = exchange(fd, QUERY, sizeof QUERY, ROW);
    pthread_mutex_lock(&pool_lock);
    if (has_row && pool_count < POOL_MAX)
        pool[pool_count++] = fd;
    else
        close(fd);
    pthread_mutex_unlock(&pool_lock);
    return has_row;
}

static void *serve(void *argument) {
    int fd = (int)(intptr_t)argument;
    char in[BUFFER_BYTES], out[BUFFER_BYTES];
    size_t in_bytes = 0;
    ssize_t got;
    while ((got = recv(fd, in + in_bytes, sizeof in - 1 - in_bytes, 0)) > 0) {
        in_bytes += (size_t)got;
        in[in_bytes] = 0;
        if (strstr(in, "\r\n\r\n") == NULL)
            continue;
        in_bytes = 0;
        pthread_rwlock_rdlock(&requests);
        int wants_row = strstr(in, "/row HTTP/") != NULL;
        const char *status = !wants_row || query() ? "200 OK" : "500 Internal Server Error";
        const char *body = wants_row ? ROW : identity;
        int n = snprintf(out, sizeof out, "HTTP/1.1 %s\r\nContent-Type: text/plain\r\nContent-Length: %zu\r\n\r\n%s",
                         status, strlen(body), body);
        send(fd, out, (size_t)n, MSG_NOSIGNAL);
        pthread_rwlock_unlock(&requests);
        if (strcasestr(in, "\r\nconnection: close") != NULL)
            break;
    }
    close(fd);
    return NULL;
}

static void *accept_all(void *argument) {
    for (;;) {
        pthread_t thread;
        int fd = accept((int)(intptr_t)argument, NULL, NULL);
        if (fd == -1)
            continue;
        if ((errno = pthread_create(&thread, NULL, serve, (void *)(intptr_t)fd)) != 0)
            die("pthread_create");
        pthread_detach(thread);
    }
    return NULL;
}

int main(void) {
    const char *version = getenv("VERSION");
    snprintf(identity, sizeof identity, "%s %llu", version ? version : "0", (unsigned long long)now_ns());
    sigset_t signals;
    sigemptyset(&signals);
    sigaddset(&signals, SIGTERM);
    pthread_sigmask(SIG_BLOCK, &signals, NULL);

    struct sockaddr_in address = address_of("0.0.0.0", "8080");
    int listener = socket(AF_INET, SOCK_STREAM, 0);
    setsockopt(listener, SOL_SOCKET, SO_REUSEADDR, &(int){1}, sizeof(int));
    setsockopt(listener, IPPROTO_TCP, TCP_NODELAY, &(int){1}, sizeof(int)); /* connections inherit it */
    if (bind(listener, (struct sockaddr *)&address, sizeof address) == -1 || listen(listener, SOMAXCONN) == -1)
        die("listen");
    pthread_t thread;
    if ((errno = pthread_create(&thread, NULL, accept_all, (void *)(intptr_t)listener)) != 0)
        die("pthread_create");

    sigwait(&signals, &(int){0});
    pthread_rwlock_wrlock(&requests);
    return 0;
}
