/* SPDX-License-Identifier: Apache-2.0 */
#include "files/media_type.h"

#define UTF8 "; charset=utf-8"

static const struct {
    const char *extensions, *type;
} TYPES[] = {
    {"html,htm", "text/html" UTF8},
    {"js,mjs,cjs", "text/javascript" UTF8},
    {"css", "text/css" UTF8},
    {"json,map", "application/json"},
    {"webmanifest", "application/manifest+json"},
    {"wasm", "application/wasm"},
    {"svg", "image/svg+xml"},
    {"png", "image/png"},
    {"jpg,jpeg", "image/jpeg"},
    {"gif", "image/gif"},
    {"webp", "image/webp"},
    {"avif", "image/avif"},
    {"jxl", "image/jxl"},
    {"heic", "image/heic"},
    {"apng", "image/apng"},
    {"bmp", "image/bmp"},
    {"tif,tiff", "image/tiff"},
    {"ico", "image/x-icon"},
    {"woff2", "font/woff2"},
    {"woff", "font/woff"},
    {"ttf", "font/ttf"},
    {"otf", "font/otf"},
    {"eot", "application/vnd.ms-fontobject"},
    {"txt,asc,sh", "text/plain" UTF8},
    {"md", "text/markdown" UTF8},
    {"csv", "text/csv" UTF8},
    {"ics", "text/calendar" UTF8},
    {"vcf", "text/vcard" UTF8},
    {"vtt", "text/vtt" UTF8},
    {"xml", "application/xml"},
    {"xhtml", "application/xhtml+xml"},
    {"xsl,xslt", "application/xslt+xml"},
    {"rss", "application/rss+xml"},
    {"atom", "application/atom+xml"},
    {"jsonld", "application/ld+json"},
    {"geojson", "application/geo+json"},
    {"yaml,yml", "application/yaml"},
    {"mp4,m4v", "video/mp4"},
    {"m4s", "video/iso.segment"},
    {"webm", "video/webm"},
    {"mov", "video/quicktime"},
    {"mkv", "video/x-matroska"},
    {"ogv", "video/ogg"},
    {"ts", "video/mp2t"},
    {"m3u8", "application/vnd.apple.mpegurl"},
    {"mpd", "application/dash+xml"},
    {"mp3", "audio/mpeg"},
    {"m4a", "audio/mp4"},
    {"aac", "audio/aac"},
    {"ogg,oga,opus", "audio/ogg"},
    {"flac", "audio/flac"},
    {"wav", "audio/wav"},
    {"gltf", "model/gltf+json"},
    {"glb", "model/gltf-binary"},
    {"usdz", "model/vnd.usdz+zip"},
    {"pdf", "application/pdf"},
    {"epub", "application/epub+zip"},
    {"zip", "application/zip"},
    {"gz,tgz", "application/gzip"},
    {"tar", "application/x-tar"},
    {"apk", "application/vnd.android.package-archive"},
    {"docx", "application/vnd.openxmlformats-officedocument.wordprocessingml.document"},
    {"xlsx", "application/vnd.openxmlformats-officedocument.spreadsheetml.sheet"},
    {"pptx", "application/vnd.openxmlformats-officedocument.presentationml.presentation"},
};

/* Protocols prescribe these names below /.well-known, and their types. */
static const char *const WELL_KNOWN[][2] = {
    {"apple-app-site-association", "application/json"},
    {"matrix/server", "application/json"},
    {"matrix/client", "application/json"},
    {"matrix/support", "application/json"},
    {"nodeinfo", "application/json"},
    {"openid-configuration", "application/json"},
    {"oauth-authorization-server", "application/json"},
    {"webauthn", "application/json"},
    {"webfinger", "application/jrd+json"},
    {"host-meta", "application/xrd+xml"},
    {"atproto-did", "text/plain" UTF8},
};

const char *zl_files_media_type(const char *name) {
    const char *dot = strrchr(name, '.');
    for (size_t i = 0; dot != NULL && i < sizeof TYPES / sizeof *TYPES; i++) {
        struct zl_str extensions = zl_str_of(TYPES[i].extensions, strlen(TYPES[i].extensions));
        if (zl_str_has_token(extensions, zl_str_of(dot + 1, strlen(dot + 1))))
            return TYPES[i].type;
    }
    for (size_t i = 0; strncmp(name, ".well-known/", 12) == 0 && i < sizeof WELL_KNOWN / sizeof *WELL_KNOWN; i++)
        if (strcmp(name + 12, WELL_KNOWN[i][0]) == 0)
            return WELL_KNOWN[i][1];
    return ZL_FILES_UNKNOWN_TYPE;
}

const char *zl_files_image_type(struct zl_str start) {
    if (zl_str_starts_with(start, ZL_STR("\x89PNG\r\n")))
        return "image/png";
    if (zl_str_starts_with(start, ZL_STR("\xff\xd8\xff")))
        return "image/jpeg";
    if (zl_str_starts_with(start, ZL_STR("GIF87a")) || zl_str_starts_with(start, ZL_STR("GIF89a")))
        return "image/gif";
    bool is_webp = start.len >= 12 && memcmp(start.ptr, "RIFF", 4) == 0 && memcmp(start.ptr + 8, "WEBP", 4) == 0;
    return is_webp ? "image/webp" : ZL_FILES_UNKNOWN_TYPE;
}
