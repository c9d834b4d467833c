/* SPDX-License-Identifier: Apache-2.0 */
/* zlayer-dataplane. The command `keeper` is the supervisor, started by the control process; `worker` is started by the
 * supervisor. The command names are part of the interface and process titles. */
#include <getopt.h>
#include <sched.h>
#include <stdbool.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/prctl.h>
#include <unistd.h>

#include "proxy/formats/formats.h"
#include "proxy/formats/version.h"
#include "proxy/supervisor/supervisor.h"
#include "proxy/worker/privileges.h"
#include "proxy/worker/worker.h"
#include "zl/control.h"
#include "zl/counters.h"

#define EXIT_USAGE              2
#define DEFAULT_MAX_CONNECTIONS 8192u
#define MIN_MEMORY_MIB          16u /* a worker without clients uses half of it */
#define MAX_MEMORY_MIB          (16u << 20)

static const char USAGE[] =
    "usage: zlayer-dataplane keeper --run DIR [--threads N] [--max-connections N] [--max-memory MIB]\n"
    "                                   [--tls-records own|libssl] [--user NAME|UID] [--log FILE]\n"
    "       zlayer-dataplane --version | --formats\n"
    "\n"
    "  --run DIR            directory for its sockets and its lock file; only one keeper can use it\n"
    "  --threads N          data threads (default: the CPUs that this process may use)\n"
    "  --max-connections N  open client connections; further clients get a 503 (default: 8192)\n"
    "  --max-memory MIB     memory limit of the worker, which sheds load near it (default: a quarter of the machine's\n"
    "                       memory; 0: no limit)\n"
    "  --tls-records WHO    own: the worker encrypts TLS records itself, with 20 times less memory per connection;\n"
    "                       libssl: OpenSSL does (default: own)\n"
    "  --user NAME|UID      user of the worker process (default: zlayer if it exists, else 65534)\n"
    "  --access-log FILE    access log of the endpoints that have one (default: none)\n"
    "  --access-log-bytes N rotate the access log to FILE.1 at this size (default: never)\n"
    "  --log FILE           append the keeper's log to this file (default: standard error)\n";

/* Print the error and the usage. Return the exit status. */
static int fail_with_usage(const char *what) {
    fprintf(stderr, "zlayer-dataplane: %s\n%s", what, USAGE);
    return EXIT_USAGE;
}

/* Return a number from 1 to `max`, or 0 if the text is invalid. */
static uint32_t parse_number(const char *text, uint32_t max) {
    char *end;
    unsigned long value = strtoul(text, &end, 10);
    return *text < '0' || *text > '9' || *end != '\0' || value > max ? 0 : (uint32_t)value;
}

/* Parse a memory limit in MiB; 0 means no limit. Return false if it is invalid. */
static bool parse_memory_mib(const char *text, uint32_t *mib) {
    *mib = parse_number(text, MAX_MEMORY_MIB);
    return *mib >= MIN_MEMORY_MIB || strcmp(text, "0") == 0;
}

/* Return enum zl_control_tls_records, or 0 if the text is invalid. */
static uint32_t parse_tls_records(const char *text) {
    return strcmp(text, "own") == 0      ? ZL_CONTROL_TLS_RECORDS_OWN
           : strcmp(text, "libssl") == 0 ? ZL_CONTROL_TLS_RECORDS_LIBSSL
                                         : 0;
}

static uint32_t default_memory_mib(void) {
    uint64_t bytes = (uint64_t)sysconf(_SC_PHYS_PAGES) * (uint64_t)sysconf(_SC_PAGESIZE);
    uint64_t quarter = bytes >> 22;
    return quarter < MIN_MEMORY_MIB ? MIN_MEMORY_MIB : quarter > MAX_MEMORY_MIB ? MAX_MEMORY_MIB : (uint32_t)quarter;
}

static uint32_t count_cpus(void) {
    cpu_set_t allowed;
    if (sched_getaffinity(0, sizeof allowed, &allowed) == -1)
        return 1;
    uint32_t count = (uint32_t)CPU_COUNT(&allowed);
    return count < ZL_COUNTERS_MAX_THREADS ? count : ZL_COUNTERS_MAX_THREADS;
}

static int run_supervisor(int argc, char **argv) {
    static const struct option OPTIONS[] = {{"run", required_argument, NULL, 'r'},
                                            {"threads", required_argument, NULL, 't'},
                                            {"max-connections", required_argument, NULL, 'm'},
                                            {"max-memory", required_argument, NULL, 'M'},
                                            {"tls-records", required_argument, NULL, 'T'},
                                            {"user", required_argument, NULL, 'u'},
                                            {"log", required_argument, NULL, 'l'},
                                            {"access-log", required_argument, NULL, 'a'},
                                            {"access-log-bytes", required_argument, NULL, 'b'},
                                            /* passed by the supervisor to its next executable */
                                            {"resume", required_argument, NULL, 'R'},
                                            {0}};
    struct zl_supervisor_options options = {
        .limits = {count_cpus(), DEFAULT_MAX_CONNECTIONS, default_memory_mib(), ZL_CONTROL_TLS_RECORDS_OWN}};
    options.resume_lock_fd = options.resume_control_fd = -1;
    bool is_resume_bad = false, is_memory_bad = false;
    for (int option; (option = getopt_long(argc, argv, "", OPTIONS, NULL)) != -1;) {
        switch (option) {
        case 'r': options.run_dir = optarg; break;
        case 't': options.limits.threads = parse_number(optarg, ZL_COUNTERS_MAX_THREADS); break;
        case 'm': options.limits.max_connections = parse_number(optarg, ZL_CONNECTIONS_MAX); break;
        case 'M': is_memory_bad = !parse_memory_mib(optarg, &options.limits.max_memory_mib); break;
        case 'T': options.limits.tls_records = parse_tls_records(optarg); break;
        case 'u': options.user = optarg; break;
        case 'l': options.log_path = optarg; break;
        case 'a': options.access_log_path = optarg; break;
        case 'b': options.access_log_bytes = strtoull(optarg, NULL, 10); break;
        case 'R':
            is_resume_bad = sscanf(optarg, "%d:%d:%u", &options.resume_lock_fd, &options.resume_control_fd,
                                   &options.generation) != 3;
            break;
        default: return fail_with_usage("unknown option");
        }
    }
    if (optind != argc)
        return fail_with_usage("too many arguments");
    if (options.run_dir == NULL)
        return fail_with_usage("--run is missing");
    if (is_memory_bad)
        return fail_with_usage("--max-memory takes 16 to 16777216 MiB, or 0");
    if (options.limits.threads == 0 || options.limits.max_connections == 0)
        return fail_with_usage("--threads takes 1 to 128, --max-connections 1 to 1000000");
    if (options.limits.tls_records == 0)
        return fail_with_usage("--tls-records takes own or libssl");
    if (is_resume_bad)
        return fail_with_usage("--resume is reserved for upgrades of the keeper");
    if (zl_privileges_find(options.user, &options.uid, &options.gid) == -1)
        return fail_with_usage("--user names no user on this machine");
    return zl_supervisor_run(&options);
}

/* The supervisor always passes all of these options. */
static int run_worker(int argc, char **argv) {
    static const struct option OPTIONS[] = {
        {"threads", required_argument, NULL, 't'},    {"max-connections", required_argument, NULL, 'm'},
        {"max-memory", required_argument, NULL, 'M'}, {"tls-records", required_argument, NULL, 'T'},
        {"ids", required_argument, NULL, 'i'},        {0}};
    struct zl_worker_options options = {.has_own_records = true};
    bool has_ids = false, has_memory = false;
    uint32_t memory = 0;
    for (int option; (option = getopt_long(argc, argv, "", OPTIONS, NULL)) != -1;) {
        switch (option) {
        case 't': options.threads = parse_number(optarg, ZL_COUNTERS_MAX_THREADS); break;
        case 'm': options.max_connections = parse_number(optarg, ZL_CONNECTIONS_MAX); break;
        case 'M': has_memory = parse_memory_mib(optarg, &memory); break;
        case 'T': options.has_own_records = parse_tls_records(optarg) != ZL_CONTROL_TLS_RECORDS_LIBSSL; break;
        case 'i': has_ids = sscanf(optarg, "%u:%u", &options.uid, &options.gid) == 2; break;
        default:  return fail_with_usage("unknown option");
        }
    }
    if (options.threads == 0 || options.max_connections == 0 || !has_ids || !has_memory)
        return fail_with_usage("`worker` is started by the keeper only; type: zlayer-dataplane keeper --run DIR");
    options.max_memory_bytes = (uint64_t)memory << 20;
    return zl_worker_run(&options);
}

int main(int argc, char **argv) {
    prctl(PR_SET_NAME, "zlayer-dataplane"); /* after an exec of /proc/self/exe, top(1) would show "exe" */
    if (argc >= 2 && strcmp(argv[1], "--version") == 0) {
        puts("zlayer-dataplane " ZL_DATAPLANE_VERSION);
        return 0;
    }
    if (argc >= 2 && strcmp(argv[1], "--formats") == 0) {
        char text[256];
        return zl_formats_text(text, sizeof text) > 0 && fputs(text, stdout) >= 0 ? 0 : 1;
    }
    if (argc >= 2 && (strcmp(argv[1], "--help") == 0 || strcmp(argv[1], "-h") == 0)) {
        fputs(USAGE, stdout);
        return 0;
    }
    if (argc >= 2 && strcmp(argv[1], "keeper") == 0)
        return run_supervisor(argc - 1, argv + 1);
    if (argc >= 2 && strcmp(argv[1], "worker") == 0)
        return run_worker(argc - 1, argv + 1);
    return fail_with_usage("a command is missing; type: zlayer-dataplane keeper --run DIR");
}
