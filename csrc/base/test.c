/* SPDX-License-Identifier: Apache-2.0 */
/* The test runner. Runs all tests in one process, in the order of the file. A failed check jumps back to main(). */
#include "base/test.h"

#include <pthread.h>
#include <setjmp.h>
#include <signal.h>
#include <stdarg.h>
#include <stdatomic.h>
#include <stdbool.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <time.h>
#include <unistd.h>

#include "base/clock.h"
#include "base/left_out.h"

#define TEST_LIMIT_S 60
#define GUARDED_MAX  8192
#define DEFAULT_SEED 1

static struct zl_test *first, **last = &first;
static const char *running;
static jmp_buf after_failure;
static pthread_t main_thread;
static uint64_t seed;
static bool is_left_out; /* the running test has called zl_test_leave_out */

struct mapping {
    void *base;
    size_t bytes;
};
static struct mapping guarded[GUARDED_MAX];
static size_t guarded_count;

/* Written by the test, and read by all threads that allocate memory. Relaxed, because the test synchronises its threads
 * itself. */
static _Atomic uint64_t alloc_calls, alloc_fail_at;

void zl_test_add(struct zl_test *t) {
    *last = t;
    last = &t->next;
}

void zl_test_failed(const char *file, int line, const char *format, ...) {
    va_list args;
    va_start(args, format);
    fprintf(stderr, "%s:%d: %s: ", file, line, running);
    vfprintf(stderr, format, args);
    fputc('\n', stderr);
    va_end(args);
    if (!pthread_equal(pthread_self(), main_thread))
        abort();
    longjmp(after_failure, 1);
}

void zl_test_leave_out(const char *reason) {
    zl_report_left_out(running, reason);
    is_left_out = true;
    longjmp(after_failure, 1);
}

static void print_bytes(struct zl_str s) {
    fputc('"', stderr);
    for (size_t i = 0; i < s.len && i < 400; i++)
        if (s.ptr[i] >= 0x20 && s.ptr[i] < 0x7f && s.ptr[i] != '"' && s.ptr[i] != '\\')
            fputc(s.ptr[i], stderr);
        else
            fprintf(stderr, "\\x%02x", s.ptr[i]);
    fprintf(stderr, "\" (%zu bytes)", s.len);
}

void zl_test_eq_str(const char *file, int line, const char *what, struct zl_str found, struct zl_str expected) {
    if (zl_str_eq(found, expected))
        return;
    fputs("found    ", stderr);
    print_bytes(found);
    fputs("\nexpected ", stderr);
    print_bytes(expected);
    fputc('\n', stderr);
    zl_test_failed(file, line, "%s differs", what);
}

uint8_t *zl_guarded(const void *ptr, size_t len) {
    size_t page = (size_t)sysconf(_SC_PAGESIZE);
    size_t body = (len + page - 1) / page * page;
    if (guarded_count == GUARDED_MAX)
        zl_test_failed(__FILE__, __LINE__, "more than %d guarded copies in one test", GUARDED_MAX);
    uint8_t *base = mmap(NULL, body + page, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
    if (base == MAP_FAILED || mprotect(base + body, page, PROT_NONE) == -1)
        zl_test_failed(__FILE__, __LINE__, "no memory for a guarded copy of %zu bytes", len);
    guarded[guarded_count++] = (struct mapping){base, body + page};
    if (len > 0)
        memcpy(base + body - len, ptr, len);
    return base + body - len;
}

static void release_guarded(void) {
    while (guarded_count > 0) {
        guarded_count--;
        munmap(guarded[guarded_count].base, guarded[guarded_count].bytes);
    }
}

void *__real_malloc(size_t bytes);
void *__real_calloc(size_t count, size_t bytes);
void *__real_realloc(void *old, size_t bytes);
void *__wrap_malloc(size_t bytes);
void *__wrap_calloc(size_t count, size_t bytes);
void *__wrap_realloc(void *old, size_t bytes);

static bool should_fail(void) {
    uint64_t call = atomic_fetch_add_explicit(&alloc_calls, 1, memory_order_relaxed) + 1;
    return call == atomic_load_explicit(&alloc_fail_at, memory_order_relaxed);
}

void *__wrap_malloc(size_t bytes) { return should_fail() ? NULL : __real_malloc(bytes); }
void *__wrap_calloc(size_t count, size_t bytes) { return should_fail() ? NULL : __real_calloc(count, bytes); }
void *__wrap_realloc(void *old, size_t bytes) { return should_fail() ? NULL : __real_realloc(old, bytes); }

void zl_test_fail_alloc(uint64_t nth) {
    atomic_store_explicit(&alloc_calls, 0, memory_order_relaxed);
    atomic_store_explicit(&alloc_fail_at, nth, memory_order_relaxed);
}

uint64_t zl_test_alloc_calls(void) { return atomic_load_explicit(&alloc_calls, memory_order_relaxed); }

uint64_t zl_test_seed(void) { return seed; }

static void stop_slow_test(int signal_number) { /* only async-signal-safe calls are allowed here */
    (void)signal_number;
    static const char text[] = "a test took too long: ";
    ssize_t ignored = write(STDERR_FILENO, text, sizeof text - 1);
    ignored += write(STDERR_FILENO, running, strlen(running));
    ignored += write(STDERR_FILENO, "\n", 1);
    _exit(ignored > 0 ? 3 : 4);
}

static bool is_selected(const char *name, int argc, char **argv) {
    bool any = false;
    for (int i = 1; i < argc; i++)
        if (argv[i][0] != '-') {
            any = true;
            if (strstr(name, argv[i]) != NULL)
                return true;
        }
    return !any;
}

int main(int argc, char **argv) {
    bool verbose = argc > 1 && strcmp(argv[1], "-v") == 0;
    const char *given = getenv("ZL_SEED");
    seed = given != NULL ? strtoull(given, NULL, 0) : DEFAULT_SEED;
    main_thread = pthread_self();
    signal(SIGALRM, stop_slow_test);
    volatile int failed = 0, left_out = 0, ran = 0; /* volatile: must survive longjmp */
    uint64_t start_ns = zl_clock_now_ns();
    for (struct zl_test *volatile t = first; t != NULL; t = t->next) {
        if (!is_selected(t->name, argc, argv))
            continue;
        running = t->name;
        if (verbose)
            fprintf(stderr, "%s\n", t->name);
        alarm(TEST_LIMIT_S);
        if (setjmp(after_failure) == 0)
            t->run();
        else if (is_left_out)
            left_out++;
        else
            failed++;
        is_left_out = false;
        alarm(0);
        zl_test_fail_alloc(0);
        release_guarded();
        ran++;
    }
    printf("%s: %d tests, %d failed, %d left out, %llu ms, seed %llu\n", argv[0], ran, failed, left_out,
           (unsigned long long)((zl_clock_now_ns() - start_ns) / ZL_NS_PER_MS), (unsigned long long)seed);
    return failed > 0 || ran == 0 ? 1 : 0;
}
