/* SPDX-License-Identifier: Apache-2.0 */
/* Tests the filter. Each call runs in its own child process, because a refused call ends the process. */
#include <errno.h>
#include <fcntl.h>
#include <pthread.h>
#include <signal.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/prctl.h>
#include <sys/socket.h>
#include <sys/syscall.h>
#include <sys/wait.h>
#include <unistd.h>

#include "base/test.h"
#include "proxy/formats/link.h"
#include "proxy/worker/seccomp.h"

#ifndef ZL_SANITIZED

static struct zl_counters_lane *lane; /* shared with the children */

/* Make the call in a confined child process. Return its exit status, or the negative signal number. */
static int outcome_of(void (*call)(void)) {
    if (lane == NULL)
        lane = mmap(NULL, 4096, PROT_READ | PROT_WRITE, MAP_SHARED | MAP_ANONYMOUS, -1, 0);
    *lane = (struct zl_counters_lane){0};
    pid_t pid = fork();
    if (pid == 0) {
        prctl(PR_SET_DUMPABLE, 0, 0, 0, 0); /* no core file for an intended crash */
        if (prctl(PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0) == -1 || zl_seccomp_install(lane) != ZL_CONFINED_YES)
            _exit(99);
        call();
        _exit(0);
    }
    int status;
    ZL_REQUIRE(pid > 0 && waitpid(pid, &status, 0) == pid);
    return WIFEXITED(status) ? WEXITSTATUS(status) : -WTERMSIG(status);
}

static void expect_refusal(void (*call)(void), long number) {
    ZL_EQ(outcome_of(call), -SIGSYS);
    ZL_EQ(atomic_load(&lane->violation), (uint64_t)number + 1);
}

static void call_nothing(void) {}
static void call_exec(void) { execl("/bin/true", "true", NULL); }
/* Not by fork(): since glibc 2.41, it blocks SIGSYS, and the kernel kills the process without calling the handler. */
static void call_fork(void) { syscall(SYS_clone, SIGCHLD, 0, 0, 0, 0); }
static void call_ptrace(void) { syscall(SYS_ptrace, 0, 0, 0, 0); }
static void call_unix_socket(void) { socket(AF_UNIX, SOCK_STREAM, 0); }
static void call_netlink(void) { socket(AF_NETLINK, SOCK_RAW, 0); }
static void call_raw_socket(void) { socket(AF_INET, SOCK_RAW | SOCK_CLOEXEC, 0); }
static void call_old_packet_socket(void) { socket(AF_INET, SOCK_PACKET, 0); }
static void call_icmp_socket(void) { socket(AF_INET6, SOCK_DGRAM, 58); }
static void call_fallocate(void) { syscall(SYS_fallocate, -1, 0, 0L, 1L); } /* only holes may be punched */
static void call_map_code(void) { mmap(NULL, 4096, PROT_READ | PROT_EXEC, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0); }
static void call_make_code(void) {
    void *page = mmap(NULL, 4096, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
    mprotect(page, 4096, PROT_READ | PROT_EXEC);
}
static void call_sigaction(void) { signal(SIGSYS, SIG_IGN); }
static void call_unknown(void) { syscall(5000); }

ZL_TEST(refused_calls_end_the_process_and_are_recorded) {
    expect_refusal(call_exec, SYS_execve);
    expect_refusal(call_fork, SYS_clone);
    expect_refusal(call_ptrace, SYS_ptrace);
    expect_refusal(call_unix_socket, SYS_socket);
    expect_refusal(call_netlink, SYS_socket);
    expect_refusal(call_raw_socket, SYS_socket);
    expect_refusal(call_old_packet_socket, SYS_socket);
    expect_refusal(call_icmp_socket, SYS_socket);
    expect_refusal(call_fallocate, SYS_fallocate);
    expect_refusal(call_map_code, SYS_mmap);
    expect_refusal(call_make_code, SYS_mprotect);
    expect_refusal(call_sigaction, SYS_rt_sigaction); /* so an attacker cannot remove the handler */
    expect_refusal(call_unknown, 5000);
}

static void serve_a_little(void) {
    int one = 1, pair[2];
    int fd = socket(AF_INET, SOCK_STREAM | SOCK_NONBLOCK | SOCK_CLOEXEC, 0);
    if (fd == -1 || setsockopt(fd, SOL_SOCKET, SO_REUSEADDR, &one, sizeof one) == -1 || pipe2(pair, O_CLOEXEC) == -1)
        _exit(1);
    void *memory = malloc(1 << 20);
    if (memory == NULL || write(pair[1], "x", 1) != 1 || read(pair[0], memory, 1) != 1)
        _exit(2);
    if (socket(AF_INET, SOCK_DGRAM | SOCK_CLOEXEC, 0) == -1)
        _exit(3);
    free(memory);
    close(fd);
}

static void open_a_file(void) {
    for (int i = 0; i < 3; i++)
        if (open("/etc/passwd", O_RDONLY) != -1 || errno != EACCES)
            _exit(1);
}

ZL_TEST(opening_a_file_fails_and_is_counted) {
    ZL_EQ(outcome_of(open_a_file), 0);
    ZL_EQ(atomic_load(&lane->opens), 3);
    ZL_EQ(atomic_load(&lane->violation), 0);
}

ZL_TEST(calls_needed_for_serving_are_allowed) {
    ZL_EQ(outcome_of(call_nothing), 0);
    ZL_EQ(outcome_of(serve_a_little), 0);
    ZL_EQ(outcome_of(abort), -SIGABRT);
    ZL_EQ(atomic_load(&lane->violation), 0);
}

#ifdef __x86_64__
static void call_x32(void) { syscall(0x40000000 | SYS_getpid); }
static void call_i386(void) { /* getpid in the 32-bit call table */
    int result = 20;
    __asm__ volatile("int $0x80" : "+a"(result) : : "memory", "r8", "r9", "r10", "r11");
}

ZL_TEST(calls_of_other_architectures_end_the_process_immediately) {
    ZL_EQ(outcome_of(call_x32), -SIGSYS);
    ZL_EQ(outcome_of(call_i386), -SIGSYS);
    ZL_EQ(atomic_load(&lane->violation), 0); /* the handler did not run */
}
#endif

static void *ask_until_confined(void *arg) {
    (void)arg;
    /* the first call after the filter is installed is refused; one in progress at that moment still returns */
    for (;;)
        prctl(PR_GET_SECCOMP, 0, 0, 0, 0);
    return NULL;
}

ZL_TEST(the_filter_applies_to_running_threads) {
    if (lane == NULL)
        lane = mmap(NULL, 4096, PROT_READ | PROT_WRITE, MAP_SHARED | MAP_ANONYMOUS, -1, 0);
    *lane = (struct zl_counters_lane){0};
    pid_t pid = fork();
    if (pid == 0) {
        pthread_t thread;
        prctl(PR_SET_DUMPABLE, 0, 0, 0, 0);
        alarm(10); /* if no call is refused, the thread would loop for ever */
        if (pthread_create(&thread, NULL, ask_until_confined, NULL) != 0 ||
            prctl(PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0) == -1 || zl_seccomp_install(lane) != ZL_CONFINED_YES)
            _exit(99);
        pthread_join(thread, NULL);
        _exit(0);
    }
    int status;
    ZL_REQUIRE(pid > 0 && waitpid(pid, &status, 0) == pid);
    ZL_REQUIRE(WIFSIGNALED(status) && WTERMSIG(status) == SIGSYS);
    ZL_EQ(atomic_load(&lane->violation), (uint64_t)SYS_prctl + 1);
}

#else

ZL_TEST(a_sanitized_build_is_not_confined) {
    struct zl_counters_lane lane = {0};
    ZL_EQ(zl_seccomp_install(&lane), ZL_CONFINED_OFF);
}

#endif
