/* SPDX-License-Identifier: Apache-2.0 */
/* Tests in C. A program consists of one x_test.c and base/test.c, which has main(). Usage: x_test [-v] [NAME PART]...
 *
 *     ZL_TEST(an_empty_list_has_no_first) { struct zl_list l; zl_list_init(&l); ZL_EQ(zl_list_first(&l), NULL); }
 *
 * A failed check prints both values and ends its test; the other tests still run. A check that fails outside of the
 * main thread aborts the program. Each test may take 60 s. */
#ifndef ZL_BASE_TEST_H
#define ZL_BASE_TEST_H

#include <stddef.h>
#include <stdint.h>

#include "base/random.h"
#include "base/str.h"

struct zl_test {
    const char *name;
    void (*run)(void);
    struct zl_test *next;
};

void zl_test_add(struct zl_test *t);
void zl_test_failed(const char *file, int line, const char *format, ...)
    __attribute__((noreturn, format(printf, 3, 4)));

#define ZL_TEST(test_name)                                                                                             \
    static void test_##test_name(void);                                                                                \
    __attribute__((constructor)) static void add_##test_name(void) {                                                   \
        static struct zl_test entry = {#test_name, test_##test_name, NULL};                                            \
        zl_test_add(&entry);                                                                                           \
    }                                                                                                                  \
    static void test_##test_name(void)

/* Compare integers of any type, enums or pointers. */
#define ZL_EQ(found, expected)                                                                                         \
    do {                                                                                                               \
        int64_t zl_f_ = (int64_t)(found), zl_e_ = (int64_t)(expected);                                                 \
        if (zl_f_ != zl_e_)                                                                                            \
            zl_test_failed(__FILE__, __LINE__, "%s is %lld, expected %s = %lld", #found, (long long)zl_f_, #expected,  \
                           (long long)zl_e_);                                                                          \
    } while (0)

#define ZL_REQUIRE(condition)                                                                                          \
    do {                                                                                                               \
        if (!(condition))                                                                                              \
            zl_test_failed(__FILE__, __LINE__, "not true: %s", #condition);                                            \
    } while (0)

/* Compare a zl_str with a string literal, or with another zl_str. */
#define ZL_EQ_STR(found, literal)    zl_test_eq_str(__FILE__, __LINE__, #found, (found), ZL_STR(literal))
#define ZL_EQ_BYTES(found, expected) zl_test_eq_str(__FILE__, __LINE__, #found, (found), (expected))
void zl_test_eq_str(const char *file, int line, const char *what, struct zl_str found, struct zl_str expected);

/* Return a copy of `len` bytes that ends directly before a PROT_NONE page, so that a read of one byte too far is a
 * fault. It is unmapped when the test ends. */
uint8_t *zl_guarded(const void *ptr, size_t len);

/* Let the nth allocation from now on (1: the next one) in the code of csrc fail, once. 0, or the end of the test,
 * cancels this. zl_test_alloc_calls returns the number of allocations since the last call. */
void zl_test_fail_alloc(uint64_t nth);
uint64_t zl_test_alloc_calls(void);

/* End the test without a result, because this process lacks a privilege. See base/left_out.h. */
void zl_test_leave_out(const char *reason) __attribute__((noreturn));

/* Return the seed of this run, for base/random.h. It is printed at the end. ZL_SEED replaces the fixed default. */
uint64_t zl_test_seed(void);

#endif
