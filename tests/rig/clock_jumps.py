"""Lets the clocks of a node jump ahead, by a preloaded library. A faster clock would break every timeout.

The library adds one offset to the wall, monotonic and boot clocks, and subtracts it from absolute deadlines. It reaches
neither containers nor Go programs, and not the time stamps of files.
"""

import os
import struct
from pathlib import Path
from unittest import mock

from rig.instance import Instance
from rig.node.dataplane.preload import library

SOURCE = r"""
#define _GNU_SOURCE
#include <dlfcn.h>
#include <fcntl.h>
#include <linux/futex.h>
#include <pthread.h>
#include <semaphore.h>
#include <stdarg.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <sys/time.h>
#include <time.h>
#include <unistd.h>

#define REAL(name) static __typeof__(name) *real; if (!real) real = dlsym(RTLD_NEXT, #name)
#define EARLIER(at) (&(struct timespec){(at)->tv_sec > *offset_s ? (at)->tv_sec - *offset_s : 0, (at)->tv_nsec})

static const long none;
static const volatile long *offset_s = &none;

__attribute__((constructor)) static void map_offset(void) {
    int file = open(OFFSET_FILE, O_RDONLY | O_CLOEXEC);
    if (file == -1) return;
    offset_s = mmap(NULL, sizeof(long), PROT_READ, MAP_SHARED, file, 0);
    close(file);
}

int clock_gettime(clockid_t id, struct timespec *now) {
    REAL(clock_gettime);
    int result = real(id, now);
    if (result == 0 && id >= 0 && id != CLOCK_PROCESS_CPUTIME_ID && id != CLOCK_THREAD_CPUTIME_ID)
        now->tv_sec += *offset_s;
    return result;
}

time_t time(time_t *out) {
    struct timespec now;
    clock_gettime(CLOCK_REALTIME, &now);
    return out ? (*out = now.tv_sec) : now.tv_sec;
}

int gettimeofday(struct timeval *out, void *zone) {
    struct timespec now;
    clock_gettime(CLOCK_REALTIME, &now);
    *out = (struct timeval){now.tv_sec, now.tv_nsec / 1000};
    return 0;
}

int pthread_cond_timedwait(pthread_cond_t *condition, pthread_mutex_t *mutex, const struct timespec *at) {
    static __typeof__(pthread_cond_timedwait) *real; /* on x86-64, dlsym may return an older version */
    if (!real) real = dlvsym(RTLD_NEXT, "pthread_cond_timedwait", "GLIBC_2.3.2");
    if (!real) real = dlsym(RTLD_NEXT, "pthread_cond_timedwait");
    return real(condition, mutex, EARLIER(at));
}

int pthread_cond_clockwait(pthread_cond_t *condition, pthread_mutex_t *mutex, clockid_t id, const struct timespec *at) {
    REAL(pthread_cond_clockwait);
    return real(condition, mutex, id, EARLIER(at));
}

int sem_timedwait(sem_t *semaphore, const struct timespec *at) {
    REAL(sem_timedwait);
    return real(semaphore, EARLIER(at));
}

int sem_clockwait(sem_t *semaphore, clockid_t id, const struct timespec *at) {
    REAL(sem_clockwait);
    return real(semaphore, id, EARLIER(at));
}

int clock_nanosleep(clockid_t id, int flags, const struct timespec *at, struct timespec *left) {
    REAL(clock_nanosleep);
    return real(id, flags, flags & TIMER_ABSTIME ? EARLIER(at) : at, left);
}

long syscall(long number, ...) {
    REAL(syscall);
    long words[6];
    va_list given;
    va_start(given, number);
    for (int i = 0; i < 6; i++) words[i] = va_arg(given, long);
    va_end(given);
    const struct timespec *at = (const struct timespec *)words[3];
    int is_deadline = number == SYS_futex && (words[1] & FUTEX_CMD_MASK & 0xff) == FUTEX_WAIT_BITSET && at;
    return real(number, words[0], words[1], words[2], is_deadline ? EARLIER(at) : at, words[4], words[5]);
}
"""


class JumpingClock:
    """The clocks of one node."""

    def __init__(self, folder: Path) -> None:
        self.offset_s = 0
        self._file = folder / "clock-offset"
        self._file.write_bytes(struct.pack("l", 0))
        self._library = library(folder, SOURCE, f'-DOFFSET_FILE="{self._file}"')

    def start(self, node: Instance) -> None:
        """Start the node with these clocks."""
        with mock.patch.dict(os.environ, LD_PRELOAD=str(self._library)):
            node.start(warm=False)

    def jump(self, seconds_s: int) -> None:
        """Let that time pass at once. Call it between two commands: it ends every running timeout."""
        self.offset_s += seconds_s
        with self._file.open("r+b") as file:  # in place, because the file is mapped
            file.write(struct.pack("l", self.offset_s))
