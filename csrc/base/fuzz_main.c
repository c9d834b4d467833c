/* SPDX-License-Identifier: Apache-2.0 */
/* The driver for fuzz targets without libFuzzer. Runs every file of the corpus folders, and then a limited number of
 * random mutations with a given seed. It has no coverage feedback; its purpose is to run the corpus with every compiler
 * and sanitizer. An input that causes a crash is written to <artifact_prefix>crash-<seed>-<run>. */
#include "base/fuzz.h"

#include <dirent.h>
#include <fcntl.h>
#include <signal.h>
#include <stdbool.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/clock.h"
#include "base/random.h"

#define INPUTS_MAX 4096
#define BYTES_MAX  65536

struct input {
    uint8_t *ptr;
    size_t len;
};

static struct input inputs[INPUTS_MAX];
static size_t input_count;
static uint64_t seed, run;
static const char *artifact_prefix = "";
static const uint8_t *current;
static size_t current_len;

static size_t random_below(uint64_t *state, size_t n) { return n > 0 ? (size_t)(zl_random_next(state) % n) : 0; }

/* Store the input that has caused this signal. snprintf is not async-signal-safe, but no other code is running. */
static void keep_input(int signal_number) {
    char path[512];
    snprintf(path, sizeof path, "%scrash-%llu-%llu", artifact_prefix, (unsigned long long)seed,
             (unsigned long long)run);
    int fd = open(path, O_WRONLY | O_CREAT | O_TRUNC | O_CLOEXEC, 0644);
    if (fd >= 0 && write(fd, current, current_len) == (ssize_t)current_len)
        fprintf(stderr, "the input (%zu bytes) is in %s\n", current_len, path);
    else
        fprintf(stderr, "could not store the input in %s\n", path);
    signal(signal_number, SIG_DFL);
    raise(signal_number);
}

static void run_input(const uint8_t *in, size_t len) {
    /* A copy of the exact size, so that AddressSanitizer detects a read of one byte too far. */
    uint8_t *copy = malloc(len > 0 ? len : 1);
    if (copy == NULL)
        abort();
    if (len > 0)
        memcpy(copy, in, len);
    current = copy;
    current_len = len;
    LLVMFuzzerTestOneInput(copy, len);
    free(copy);
}

static void read_file(const char *path) {
    int fd = open(path, O_RDONLY | O_CLOEXEC);
    struct stat st;
    if (fd == -1 || fstat(fd, &st) == -1) {
        perror(path);
        exit(1);
    }
    if (S_ISREG(st.st_mode) && input_count < INPUTS_MAX && st.st_size <= BYTES_MAX) {
        struct input i = {malloc((size_t)st.st_size + 1), (size_t)st.st_size};
        if (i.ptr == NULL || read(fd, i.ptr, i.len) != (ssize_t)i.len) {
            perror(path);
            exit(1);
        }
        inputs[input_count++] = i;
    }
    close(fd);
}

/* Read the files in the order of their names, so that a seed gives the same mutations on every file system. */
static void read_folder(const char *folder) {
    struct dirent **entries;
    int count = scandir(folder, &entries, NULL, alphasort);
    if (count == -1) {
        fprintf(stderr, "%s: no corpus folder: every fuzz target has one with at least one file\n", folder);
        exit(1);
    }
    for (int i = 0; i < count; i++) {
        char path[4096];
        snprintf(path, sizeof path, "%s/%s", folder, entries[i]->d_name);
        if (entries[i]->d_name[0] != '.')
            read_file(path);
        free(entries[i]);
    }
    free(entries);
}

static size_t mutate_input(uint64_t *state, uint8_t *out, size_t max_len) {
    static const char *const pieces[] = {"\r\n",
                                         "\r",
                                         "\n",
                                         ":",
                                         " ",
                                         "\t",
                                         ",",
                                         "0",
                                         "1",
                                         "f",
                                         "F",
                                         "\0",
                                         "%2e",
                                         "/",
                                         ".",
                                         "..",
                                         "\x7f",
                                         "\x80",
                                         "\xff",
                                         ";",
                                         "=",
                                         "chunked",
                                         "18446744073709551616"};
    size_t len = 0;
    if (input_count > 0) {
        const struct input *from = &inputs[random_below(state, input_count)];
        len = from->len < max_len ? from->len : max_len;
        memcpy(out, from->ptr, len);
    }
    for (size_t edits = 1 + random_below(state, 6); edits > 0; edits--) {
        size_t at = random_below(state, len + 1);
        switch (random_below(state, 7)) {
        case 0: /* flip a bit */
            if (at < len)
                out[at] ^= (uint8_t)(1u << random_below(state, 8));
            break;
        case 1: /* a random byte */
            if (at < len)
                out[at] = (uint8_t)zl_random_next(state);
            break;
        case 2: { /* drop a span */
            size_t span = random_below(state, len - at + 1) % 32;
            memmove(out + at, out + at + span, len - at - span);
            len -= span;
            break;
        }
        case 3: { /* insert a piece */
            const char *piece = pieces[random_below(state, sizeof pieces / sizeof pieces[0])];
            size_t n = piece[0] != '\0' ? strlen(piece) : 1;
            if (len + n <= max_len) {
                memmove(out + at + n, out + at, len - at);
                memcpy(out + at, piece, n);
                len += n;
            }
            break;
        }
        case 4: { /* repeat a span */
            size_t span = random_below(state, len - at + 1) % 64;
            if (len + span <= max_len) {
                memmove(out + at + span, out + at, len - at);
                len += span;
            }
            break;
        }
        case 5: /* cut off the end */
            if (random_below(state, 4) == 0)
                len = at;
            break;
        case 6: /* continue with a part of another input */
            if (input_count > 0) {
                const struct input *other = &inputs[random_below(state, input_count)];
                size_t from = random_below(state, other->len + 1);
                size_t n = other->len - from < max_len - at ? other->len - from : max_len - at;
                memcpy(out + at, other->ptr + from, n);
                len = at + n;
            }
            break;
        }
    }
    return len;
}

int main(int argc, char **argv) {
    uint64_t runs = 10000;
    size_t max_len = 4096;
    seed = zl_clock_now_ns();
    for (int i = 1; i < argc; i++) {
        if (strncmp(argv[i], "-runs=", 6) == 0)
            runs = strtoull(argv[i] + 6, NULL, 10);
        else if (strncmp(argv[i], "-seed=", 6) == 0)
            seed = strtoull(argv[i] + 6, NULL, 10);
        else if (strncmp(argv[i], "-max_len=", 9) == 0)
            max_len = strtoull(argv[i] + 9, NULL, 10);
        else if (strncmp(argv[i], "-artifact_prefix=", 17) == 0)
            artifact_prefix = argv[i] + 17;
        else if (argv[i][0] == '-') {
            fprintf(stderr, "%s: unknown option %s\n", argv[0], argv[i]);
            return 2;
        } else
            read_folder(argv[i]);
    }
    if (max_len > BYTES_MAX)
        max_len = BYTES_MAX;
    if (input_count == 0) {
        fprintf(stderr, "%s: no corpus file given\n", argv[0]);
        return 1;
    }
    signal(SIGABRT, keep_input);
    signal(SIGSEGV, keep_input);
    signal(SIGBUS, keep_input);
    signal(SIGALRM, keep_input);
    for (size_t i = 0; i < input_count; i++)
        run_input(inputs[i].ptr, inputs[i].len);
    uint8_t *scratch = malloc(BYTES_MAX);
    if (scratch == NULL)
        abort();
    uint64_t state = seed;
    for (run = 1; run <= runs; run++) {
        alarm(20); /* a run that takes this long also counts as a failure */
        run_input(scratch, mutate_input(&state, scratch, max_len));
    }
    alarm(0);
    free(scratch);
    printf("%s: %zu corpus files, %llu mutations, seed %llu\n", argv[0], input_count, (unsigned long long)runs,
           (unsigned long long)seed);
    for (size_t i = 0; i < input_count; i++)
        free(inputs[i].ptr);
    return 0;
}
