/* SPDX-License-Identifier: Apache-2.0 */
/* A system call filter as a BPF program (seccomp(2)). For calls that are decided by their number alone, the kernel
 * caches the result in a bitmap. So the order of the list does not matter, and only socket, mmap, mprotect and
 * fallocate run the program each time.
 *
 * If the worker or one of its libraries needs a new call, add it here: tests/integration/node/dataplane run with the
 * filter, and the supervisor logs the number of a refused call (worker-violation). Files cannot be opened: read them
 * before zl_seccomp_install, or let the supervisor open them and send the descriptor. */
#include "proxy/worker/seccomp.h"

#include <errno.h>
#include <fcntl.h>
#include <linux/audit.h>
#include <linux/filter.h>
#include <linux/seccomp.h>
#include <signal.h>
#include <stdbool.h>
#include <stddef.h>
#include <sys/mman.h>
#include <sys/socket.h>
#include <sys/syscall.h>
#include <ucontext.h>
#include <unistd.h>

#include "proxy/formats/link.h"

#ifndef ZL_SANITIZED

#if defined(__x86_64__)
#define ARCH AUDIT_ARCH_X86_64
#elif defined(__aarch64__)
#define ARCH AUDIT_ARCH_AARCH64
#else
#error "which audit architecture is this?"
#endif
#define X32_BIT 0x40000000u /* the x32 ABI of x86-64; all valid numbers are smaller */

/* clang-format off */
static const uint32_t ALLOWED[] = {
    /* event loop and sockets */
    __NR_epoll_pwait, __NR_epoll_ctl, __NR_ppoll, __NR_read, __NR_write, __NR_readv, __NR_writev, __NR_recvfrom,
    __NR_sendto, __NR_recvmsg, __NR_sendmsg, __NR_recvmmsg, __NR_sendmmsg, __NR_splice, __NR_accept4, __NR_connect,
    __NR_bind, __NR_shutdown, __NR_close, __NR_getsockopt, __NR_setsockopt, __NR_getsockname, __NR_getpeername,
    __NR_pipe2, __NR_eventfd2, __NR_fcntl, __NR_pread64, __NR_pwrite64, __NR_vmsplice,
    /* batched writes; the calls that set them up came before the filter */
    __NR_io_submit, __NR_io_getevents, __NR_io_destroy,
    /* memory, threads, time, randomness */
    __NR_munmap, __NR_mremap, __NR_madvise, __NR_brk, __NR_mlock, __NR_mlock2, __NR_munlock, __NR_futex,
    __NR_sched_yield, __NR_sched_getaffinity, __NR_nanosleep, __NR_clock_nanosleep, __NR_clock_gettime,
    __NR_gettimeofday, __NR_restart_syscall, __NR_getrandom, __NR_sysinfo,
    /* the first calls of a new thread, which may not have made them yet */
    __NR_set_robust_list, __NR_rseq,
    /* fstat(3), depending on the C library */
    __NR_newfstatat, __NR_fstat, __NR_statx,
    /* the free space of the disk with the buffer's file */
    __NR_fstatfs,
    /* exit, also after a failed assertion */
    __NR_exit, __NR_exit_group, __NR_getpid, __NR_gettid, __NR_tgkill, __NR_rt_sigprocmask, __NR_rt_sigreturn,
#ifdef __NR_epoll_wait /* x86-64 */
    __NR_epoll_wait, __NR_poll, __NR_time,
#endif
};
/* clang-format on */

enum {
    ALLOWED_COUNT = sizeof ALLOWED / sizeof *ALLOWED,
    CHECKS = 31, /* instructions before the list */
    LENGTH = CHECKS + ALLOWED_COUNT + 2,
};

#define LOAD(field)        BPF_STMT(BPF_LD | BPF_W | BPF_ABS, (uint32_t)offsetof(struct seccomp_data, field))
#define LOAD_ARG(n)        BPF_STMT(BPF_LD | BPF_W | BPF_ABS, (uint32_t)(offsetof(struct seccomp_data, args) + 8 * (n)))
#define IF_EQ(value, t, f) BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, (uint32_t)(value), (t), (f))
#define IF_SET(value, t, f) BPF_JUMP(BPF_JMP | BPF_JSET | BPF_K, (uint32_t)(value), (t), (f))
#define ANSWER(action)      BPF_STMT(BPF_RET | BPF_K, (action))

static void write_program(struct sock_filter code[LENGTH]) {
    const struct sock_filter checks[CHECKS] = {
        LOAD(arch),
        IF_EQ(ARCH, 1, 0),
        ANSWER(SECCOMP_RET_KILL_PROCESS),
        LOAD(nr),
        BPF_JUMP(BPF_JMP | BPF_JGE | BPF_K, X32_BIT, 0, 1),
        ANSWER(SECCOMP_RET_KILL_PROCESS),
        /* socket: only TCP and UDP over IPv4 and IPv6, so no raw, netlink, packet or Unix sockets */
        IF_EQ(__NR_socket, 0, 11),
        LOAD_ARG(0),
        IF_EQ(AF_INET, 1, 0),
        IF_EQ(AF_INET6, 0, 6),
        LOAD_ARG(2),
        IF_EQ(0, 0, 4),
        LOAD_ARG(1),
        BPF_STMT(BPF_ALU | BPF_AND | BPF_K, ~(uint32_t)(SOCK_NONBLOCK | SOCK_CLOEXEC)),
        IF_EQ(SOCK_STREAM, 2, 0),
        IF_EQ(SOCK_DGRAM, 1, 0),
        ANSWER(SECCOMP_RET_TRAP),
        ANSWER(SECCOMP_RET_ALLOW),
        /* mmap, mprotect: no executable memory */
        IF_EQ(__NR_mmap, 1, 0),
        IF_EQ(__NR_mprotect, 0, 4),
        LOAD_ARG(2),
        IF_SET(PROT_EXEC, 0, 1),
        ANSWER(SECCOMP_RET_TRAP),
        ANSWER(SECCOMP_RET_ALLOW),
        /* fallocate: only to free a part of the buffer's file */
        IF_EQ(__NR_fallocate, 0, 4),
        LOAD_ARG(1),
        IF_EQ(FALLOC_FL_PUNCH_HOLE | FALLOC_FL_KEEP_SIZE, 1, 0),
        ANSWER(SECCOMP_RET_TRAP),
        ANSWER(SECCOMP_RET_ALLOW),
        /* called by on_violation to kill the process */
        IF_EQ(__NR_seccomp, 0, 1),
        ANSWER(SECCOMP_RET_KILL_PROCESS),
    };
    for (int i = 0; i < CHECKS; i++)
        code[i] = checks[i];
    for (int i = 0; i < ALLOWED_COUNT; i++) /* if equal: jump to the last instruction, which allows the call */
        code[CHECKS + i] = (struct sock_filter)IF_EQ(ALLOWED[i], (uint8_t)(ALLOWED_COUNT - i), 0);
    code[LENGTH - 2] = (struct sock_filter)ANSWER(SECCOMP_RET_TRAP);
    code[LENGTH - 1] = (struct sock_filter)ANSWER(SECCOMP_RET_ALLOW);
}

static struct zl_counters_lane *own_lane; /* set before the handler is installed */

static void set_syscall_result(ucontext_t *context, long result) {
#if defined(__x86_64__)
    context->uc_mcontext.gregs[REG_RAX] = result;
#else
    context->uc_mcontext.regs[0] = (uint64_t)result;
#endif
}

/* Signal handler that runs in the thread with the refused call; only async-signal-safe functions are allowed. */
static void on_violation(int signal, siginfo_t *info, void *context) {
    (void)signal;
    bool is_open = info->si_syscall == __NR_openat;
#ifdef __NR_open
    is_open = is_open || info->si_syscall == __NR_open;
#endif
    if (is_open) {
        atomic_fetch_add_explicit(&own_lane->opens, 1, memory_order_relaxed);
        set_syscall_result(context, -EACCES);
        return;
    }
    atomic_store_explicit(&own_lane->violation, (uint64_t)(unsigned)info->si_syscall + 1, memory_order_relaxed);
    syscall(SYS_seccomp, 0, 0, NULL); /* kills the process */
}

enum zl_confined zl_seccomp_install(struct zl_counters_lane *lane) {
    static_assert(ALLOWED_COUNT < 255, "a BPF jump is at most 255 instructions long");
    struct sock_filter code[LENGTH];
    struct sock_fprog program = {.len = LENGTH, .filter = code};
    struct sigaction action = {.sa_sigaction = on_violation, .sa_flags = SA_SIGINFO};
    own_lane = lane;
    write_program(code);
    if (sigaction(SIGSYS, &action, NULL) == -1)
        return ZL_CONFINED_NO;
    /* Applies to all threads at once. SPEC_ALLOW: older kernels would otherwise disable speculation, which is
     * unnecessary because the process runs no foreign code. */
    long result = syscall(SYS_seccomp, SECCOMP_SET_MODE_FILTER,
                          SECCOMP_FILTER_FLAG_TSYNC | SECCOMP_FILTER_FLAG_SPEC_ALLOW, &program);
    if (result > 0)
        errno = ESRCH; /* a thread could not be synchronised */
    return result == 0 ? ZL_CONFINED_YES : ZL_CONFINED_NO;
}

#else

enum zl_confined zl_seccomp_install(struct zl_counters_lane *lane) {
    (void)lane;
    return ZL_CONFINED_OFF;
}

#endif
