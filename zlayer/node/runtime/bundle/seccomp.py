"""The default seccomp profile: a list of allowed system calls; all others fail with EPERM (seccomp(2)).

Calls newer than the list fail with ENOSYS, so that programs fall back to older calls: runc does that itself, and for
crun `seccomp_program` does. A capability that a service adds also allows the system calls that need it
(capabilities(7)).

Excluded on purpose: calls that affect the whole machine (modules, mounts, swap, reboot, kexec, quota, accounting, bpf,
perf, setting clocks), calls that bypass namespaces (setns, unshare, open_by_handle_at), the kernel key rings, which are
not per container, and userfaultfd and io_uring, whose bugs have often allowed container escapes. runc and crun skip
calls whose names libseccomp does not know.
"""

import platform
from collections.abc import Collection

from zlayer.errors import RuntimeFailedError

EPERM = 1
ENOSYS = 38
CLONE_NEW_ANY = 0x7E020000  # CLONE_NEWNS|NEWCGROUP|NEWUTS|NEWIPC|NEWUSER|NEWPID|NEWNET
AF_ALG = 38  # the kernel's ciphers, through which a process could change files of shared layers (CVE-2026-31431)
AF_VSOCK = 40  # sockets to the hypervisor, which ignore network namespaces
AF_MAX = 46  # linux/socket.h: one more than the last address family

# x32 is excluded: with it libseccomp takes 20 ms longer per container (75 instead of 54 ms for a create with runc
# 1.1.5), and distributions' kernels do not support it. A call of an architecture that is not listed kills the process.
_ARCHITECTURES = {
    "x86_64": ("SCMP_ARCH_X86_64", "SCMP_ARCH_X86"),
    "aarch64": ("SCMP_ARCH_AARCH64", "SCMP_ARCH_ARM"),
}
# PER_LINUX and PER_LINUX32, also with UNAME26; 0xFFFFFFFF queries the present value
_PERSONALITIES = (0x0, 0x8, 0x20000, 0x20008, 0xFFFFFFFF)

_FILES = """
access faccessat faccessat2 chdir fchdir chmod fchmod fchmodat fchmodat2 chown chown32 fchown fchown32 fchownat lchown
lchown32 close close_range copy_file_range creat dup dup2 dup3 fadvise64 fadvise64_64 arm_fadvise64_64 fallocate fcntl
fcntl64 fdatasync fgetxattr flistxattr flock fremovexattr fsetxattr fstat fstat64 fstatat64 newfstatat fstatfs
fstatfs64 fsync ftruncate ftruncate64 futimesat getcwd getdents getdents64 getxattr getxattrat inotify_add_watch
inotify_init inotify_init1 inotify_rm_watch ioctl lgetxattr link linkat listxattr listxattrat llistxattr lremovexattr
lseek _llseek lsetxattr lstat lstat64 mkdir mkdirat mknod mknodat name_to_handle_at open openat openat2 pread64 preadv
preadv2 pwrite64 pwritev pwritev2 read readahead readlink readlinkat readv removexattr removexattrat rename renameat
renameat2 rmdir sendfile sendfile64 setxattr setxattrat splice stat stat64 statfs statfs64 statx symlink symlinkat
sync sync_file_range sync_file_range2 arm_sync_file_range syncfs tee truncate truncate64 umask unlink unlinkat utime
utimensat utimensat_time64 utimes vmsplice write writev cachestat memfd_create memfd_secret statmount listmount
landlock_create_ruleset landlock_add_rule landlock_restrict_self fanotify_mark chroot
"""
_PROCESSES = """
arch_prctl capget capset execve execveat exit exit_group fork vfork getcpu getegid getegid32 geteuid geteuid32 getgid
getgid32 getgroups getgroups32 getpgid getpgrp getpid getppid getpriority getresgid getresgid32 getresuid getresuid32
getrlimit ugetrlimit getrusage getsid gettid getuid getuid32 ioprio_get ioprio_set kcmp kill modify_ldt pidfd_getfd
pidfd_open pidfd_send_signal prctl prlimit64 process_madvise process_mrelease process_vm_readv process_vm_writev
ptrace rseq sched_get_priority_max sched_get_priority_min sched_getaffinity sched_getattr sched_getparam
sched_getscheduler sched_rr_get_interval sched_rr_get_interval_time64 sched_setaffinity sched_setattr sched_setparam
sched_setscheduler sched_yield seccomp set_robust_list get_robust_list set_thread_area get_thread_area set_tid_address
set_tls setfsgid setfsgid32 setfsuid setfsuid32 setgid setgid32 setgroups setgroups32 setitimer getitimer setpgid
setpriority setregid setregid32 setresgid setresgid32 setresuid setresuid32 setreuid setreuid32 setrlimit setsid
setuid setuid32 sysinfo tgkill tkill times uname wait4 waitid waitpid membarrier getrandom cacheflush breakpoint
riscv_flush_icache
"""
_MEMORY = """
brk madvise mincore mlock mlock2 mlockall mmap mmap2 mprotect mremap msync munlock munlockall munmap pkey_alloc
pkey_free pkey_mprotect remap_file_pages map_shadow_stack mseal get_mempolicy set_mempolicy set_mempolicy_home_node
mbind
"""
_SIGNALS_TIME = """
alarm clock_getres clock_getres_time64 clock_gettime clock_gettime64 clock_nanosleep clock_nanosleep_time64 adjtimex
clock_adjtime clock_adjtime64 gettimeofday nanosleep pause restart_syscall rt_sigaction rt_sigpending rt_sigprocmask
rt_sigqueueinfo rt_sigreturn rt_sigsuspend rt_sigtimedwait rt_sigtimedwait_time64 rt_tgsigqueueinfo sigaction
sigaltstack signal signalfd signalfd4 sigpending sigprocmask sigreturn sigsuspend time timer_create timer_delete
timer_getoverrun timer_gettime timer_gettime64 timer_settime timer_settime64 timerfd_create timerfd_gettime
timerfd_gettime64 timerfd_settime timerfd_settime64 futex futex_time64 futex_wait futex_wake futex_requeue futex_waitv
"""
_EVENTS_NETWORK_IPC = """
accept accept4 bind connect epoll_create epoll_create1 epoll_ctl epoll_ctl_old epoll_pwait epoll_pwait2 epoll_wait
epoll_wait_old eventfd eventfd2 getpeername getsockname getsockopt io_cancel io_destroy io_getevents io_pgetevents
io_pgetevents_time64 io_setup io_submit listen pipe pipe2 poll ppoll ppoll_time64 pselect6 pselect6_time64 recv
recvfrom recvmmsg recvmmsg_time64 recvmsg select _newselect send sendmmsg sendmsg sendto setsockopt shutdown
socketcall socketpair ipc mq_getsetattr mq_notify mq_open mq_timedreceive mq_timedreceive_time64 mq_timedsend
mq_timedsend_time64 mq_unlink msgctl msgget msgrcv msgsnd semctl semget semop semtimedop semtimedop_time64 shmat
shmctl shmdt shmget
"""

BY_CAPABILITY = {
    "CAP_BPF": "bpf",
    "CAP_DAC_READ_SEARCH": "open_by_handle_at",
    "CAP_PERFMON": "perf_event_open",
    "CAP_SYS_ADMIN": """
bpf fanotify_init fsconfig fsmount fsopen fspick lookup_dcookie mount mount_setattr move_mount open_tree perf_event_open
pivot_root quotactl quotactl_fd setdomainname sethostname setns syslog umount umount2 unshare
""",
    "CAP_SYS_BOOT": "reboot",
    "CAP_SYS_MODULE": "delete_module finit_module init_module",
    "CAP_SYS_PACCT": "acct",
    "CAP_SYS_RAWIO": "ioperm iopl",
    "CAP_SYS_TIME": "clock_settime clock_settime64 settimeofday stime",
    "CAP_SYS_TTY_CONFIG": "vhangup",
    "CAP_SYSLOG": "syslog",
}


def default_profile(machine: str = "", capabilities: Collection[str] = ()) -> dict[str, object]:
    """Return `linux.seccomp` of the OCI runtime specification for this machine, or for another one (`uname -m`).

    `capabilities`: the capabilities of the container's root user, by the names of capabilities(7).

    Raises RuntimeFailedError for an architecture that the list does not cover.
    """
    machine = machine or platform.machine()
    if machine not in _ARCHITECTURES:
        raise RuntimeFailedError(
            "no seccomp profile exists for this machine",
            why=f"its architecture is {machine}",
            fix=f"run on one of {', '.join(sorted(_ARCHITECTURES))}",
        )
    makes_namespaces = "CAP_SYS_ADMIN" in capabilities
    added = [BY_CAPABILITY[name] for name in capabilities if name in BY_CAPABILITY]
    added += ["clone clone3"] if makes_namespaces else []
    groups = (_FILES, _PROCESSES, _MEMORY, _SIGNALS_TIME, _EVENTS_NETWORK_IPC, *added)
    names = sorted({name for group in groups for name in group.split()})
    rules: list[dict[str, object]] = [{"names": names, "action": "SCMP_ACT_ALLOW"}]
    for value in _PERSONALITIES:
        rules.append(_allow_if("personality", index=0, value=value, op="SCMP_CMP_EQ"))
    # No rule is open at the top: the filter compares 64 bits, of which the kernel uses only the low 32.
    # 32-bit programs need socketcall, whose arguments a filter cannot read; AppArmor denies AF_ALG there.
    rules.append(_allow_if("socket", index=0, value=AF_ALG, op="SCMP_CMP_LT"))
    later_families = (family for family in range(AF_ALG + 1, AF_MAX) if family != AF_VSOCK)
    rules += [_allow_if("socket", index=0, value=family, op="SCMP_CMP_EQ") for family in later_families]
    if not makes_namespaces:
        # clone may create threads and processes, but no namespaces; its first argument has the flags
        rules.append(_allow_if("clone", index=0, value=CLONE_NEW_ANY, value_two=0, op="SCMP_CMP_MASKED_EQ"))
        # clone3 passes its flags by a pointer, which a filter cannot read; after ENOSYS the C library uses clone
        rules.append({"names": ["clone3"], "action": "SCMP_ACT_ERRNO", "errnoRet": ENOSYS})
    return {
        "defaultAction": "SCMP_ACT_ERRNO",
        "defaultErrnoRet": EPERM,
        "architectures": list(_ARCHITECTURES[machine]),
        "syscalls": rules,
    }


def _allow_if(name: str, *, index: int, value: int, op: str, value_two: int | None = None) -> dict[str, object]:
    argument: dict[str, object] = {"index": index, "value": value, "op": op}
    if value_two is not None:
        argument["valueTwo"] = value_two
    return {"names": [name], "action": "SCMP_ACT_ALLOW", "args": [argument]}
