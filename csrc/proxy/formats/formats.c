/* SPDX-License-Identifier: Apache-2.0 */
/* A build can take over from another one if it reads all formats that the other has written. */
#include "proxy/formats/formats.h"

#include <stdio.h>
#include <string.h>

#include "proxy/formats/link.h"
#include "zl/control.h"
#include "zl/counters.h"
#include "zl/names.h"
#include "zl/snapshot.h"

static const struct format {
    const char *name;
    unsigned version; /* the version that this build writes, and the only one it reads */
} FORMATS[] = {
    {"link", ZL_LINK_VERSION},
    {"control", ZL_CONTROL_VERSION},
    {"counters", ZL_COUNTERS_VERSION},
    {"snapshot", ZL_SNAPSHOT_VERSION},
    /* Unknown to the first release, which reads only snapshots without newer sections. */
    {"names", ZL_NAMES_VERSION},
    {"hidden", ZL_HIDDEN_VERSION},
    {"rules", ZL_HTTP_RULES_VERSION},
    {"backends", ZL_BACKENDS_VERSION},
    {"long-rules", ZL_LONG_RULES_VERSION},
    {"cache", ZL_CACHE_VERSION},
    {"switches", ZL_SWITCHES_VERSION},
    {"unready", ZL_UNREADY_VERSION},
    {"release", ZL_RELEASE_VERSION},
    {"distance", ZL_DISTANCE_VERSION},
    {"congestion", ZL_CONGESTION_VERSION},
    {"http3", ZL_HTTP3_VERSION},
};
enum {
    COUNT = sizeof FORMATS / sizeof *FORMATS,
    NAMES = COUNT - 12,
    HIDDEN,
    RULES,
    BACKENDS,
    LONG_RULES,
    CACHE,
    SWITCHES,
    UNREADY,
    RELEASE,
    DISTANCE,
    CONGESTION,
    HTTP3
};

int zl_formats_text(char *out, size_t capacity) {
    int have = 0;
    for (int i = 0; i < COUNT && have >= 0 && (size_t)have < capacity; i++)
        have += snprintf(out + have, capacity - (size_t)have, "%s %u %u\n", FORMATS[i].name, FORMATS[i].version,
                         FORMATS[i].version);
    return have;
}

/* Return whether a line of `text` has this format with writes >= our version >= oldest read. */
static int supports_format(const char *text, const struct format *ours) {
    size_t name_bytes = strlen(ours->name);
    for (const char *line = text; *line != '\0';) {
        unsigned writes, reads;
        if (strncmp(line, ours->name, name_bytes) == 0 && line[name_bytes] == ' ' &&
            sscanf(line + name_bytes, " %u %u", &writes, &reads) == 2)
            return writes >= ours->version && reads <= ours->version;
        const char *end = strchr(line, '\n');
        line = end == NULL ? line + strlen(line) : end + 1;
    }
    return 0;
}

static bool has_switches(const struct zl_snapshot *s) {
    for (uint32_t i = 0; i < zl_snapshot_count(s, ZL_SECTION_ENDPOINTS); i++)
        if ((s->endpoints[i].flags & (ZL_ENDPOINT_NO_BUFFERING | ZL_ENDPOINT_NO_SHEDDING)) != 0)
            return true;
    return false;
}

static bool has_listener_flag(const struct zl_snapshot *s, uint32_t flag) {
    for (uint32_t i = 0; i < zl_snapshot_count(s, ZL_SECTION_LISTENERS); i++)
        if ((s->listeners[i].flags & flag) != 0)
            return true;
    return false;
}

static bool has_release_hints(const struct zl_snapshot *s) {
    for (uint32_t i = 0; i < zl_snapshot_count(s, ZL_SECTION_ENDPOINTS); i++)
        if ((s->endpoints[i].flags & ZL_ENDPOINT_GROWING) != 0)
            return true;
    for (uint32_t i = 0; i < zl_snapshot_count(s, ZL_SECTION_SETS); i++)
        if (s->sets[i].release_limit != 0)
            return true;
    return false;
}

static bool has_distance(const struct zl_snapshot *s) {
    for (uint32_t i = 0; i < zl_snapshot_count(s, ZL_SECTION_BACKENDS); i++)
        if ((s->backends[i].flags & ZL_BACKEND_DISTANCE) != 0)
            return true;
    return false;
}

static bool has_http3(const struct zl_snapshot *s) {
    for (uint32_t i = 0; i < zl_snapshot_count(s, ZL_SECTION_HOSTS); i++)
        if ((s->hosts[i].flags & ZL_HOST_HTTP3) != 0)
            return true;
    for (uint32_t i = 0; i < zl_snapshot_count(s, ZL_SECTION_LISTENERS); i++)
        if (s->listeners[i].kind == ZL_LISTENER_QUIC)
            return true;
    return false;
}

const char *zl_formats_find_unsupported(const char *text, const struct zl_snapshot *served) {
    bool needs_names = served != NULL && !zl_snapshot_suits_first_release(served);
    bool needs_hidden = served != NULL && zl_snapshot_has_hidden_paths(served);
    bool needs_rules = served != NULL && zl_snapshot_has_http_rules(served);
    bool needs_backends = served != NULL && zl_snapshot_has_backend_details(served);
    bool needs_long_rules = served != NULL && zl_snapshot_has_long_rules(served);
    bool needs_cache = served != NULL && zl_snapshot_find_cache(served) != NULL;
    bool needs_switches = served != NULL && has_switches(served);
    bool needs_unready = served != NULL && has_listener_flag(served, ZL_LISTENER_UNREADY);
    bool needs_release = served != NULL && has_release_hints(served);
    bool needs_distance = served != NULL && has_distance(served);
    bool needs_congestion = served != NULL && has_listener_flag(served, ZL_LISTENER_NO_BBR);
    bool needs_http3 = served != NULL && has_http3(served);
    for (int i = 0; i < COUNT; i++)
        if ((i != SWITCHES || needs_switches) && (i != CACHE || needs_cache) && (i != LONG_RULES || needs_long_rules) &&
            (i != BACKENDS || needs_backends) && (i != NAMES || needs_names) && (i != HIDDEN || needs_hidden) &&
            (i != RULES || needs_rules) && (i != UNREADY || needs_unready) && (i != RELEASE || needs_release) &&
            (i != DISTANCE || needs_distance) && (i != CONGESTION || needs_congestion) && (i != HTTP3 || needs_http3) &&
            !supports_format(text, &FORMATS[i]))
            return FORMATS[i].name;
    return NULL;
}
