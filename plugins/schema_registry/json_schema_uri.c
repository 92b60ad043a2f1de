/* json_schema_uri.c -- the URIs in $id and $ref. They are only names: nothing is ever fetched. */
#include <stdlib.h>
#include <string.h>

#include "json_schema.h"

#define DIGITS "0123456789"

/* The length of "scheme:", or 0 if there is none. */
static size_t scheme_len(const char *uri)
{
    size_t len = strcspn(uri, ":/?");
    return len > 0 && uri[len] == ':' ? len + 1 : 0;
}

/* The length of "scheme://authority", or of as much of it as there is. */
static size_t origin_len(const char *uri)
{
    size_t len = scheme_len(uri);
    if (strncmp(uri + len, "//", 2) == 0) {
        len += 2 + strcspn(uri + len + 2, "/?");
    }
    return len;
}

/* Remove the segments "." and "..", in place. */
static void remove_dot_segments(char *path)
{
    char *start = path + (*path == '/'), *out = start;

    for (const char *at = start; *at != '\0';) {
        size_t len = strcspn(at, "/"), step = len + (at[len] == '/');
        bool is_dots = len > 0 && len <= 2 && strspn(at, ".") == len;

        if (!is_dots) {
            memmove(out, at, step);
            out += step;
        } else if (len == 2 && out > start) {
            do {
                out--;
            } while (out > start && out[-1] != '/');
        }
        at += step;
    }
    *out = '\0';
}

const char *jsc_uri_resolve(struct sr_work *work, const char *base, const char *reference)
{
    size_t base_len = strlen(base), len = strlen(reference), kept = 0;
    char *uri = sr_alloc(work, base_len + len + 2, 1);
    if (uri == NULL) {
        return NULL;
    }

    /* How much of the base stays in front of the reference? */
    bool needs_slash = false;
    if (len == 0) {
        kept = base_len;
    } else if (scheme_len(reference) > 0) {
        kept = 0;
    } else if (reference[0] == '?') {
        kept = strcspn(base, "?");
    } else if (reference[0] == '/') {
        kept = reference[1] == '/' ? scheme_len(base) : origin_len(base);
    } else {
        const char *slash = strrchr(base + origin_len(base), '/');
        kept = slash != NULL ? (size_t)(slash - base) + 1 : origin_len(base);
        needs_slash = slash == NULL && kept > scheme_len(base);
    }

    memcpy(uri, base, kept);
    if (needs_slash) {
        uri[kept++] = '/';
    }
    memcpy(uri + kept, reference, len);
    remove_dot_segments(uri + origin_len(uri));
    return uri;
}

/* Replace each %XX by its byte, in place. */
static void decode_percents(char *text)
{
    char *out = text;

    for (const char *at = text; *at != '\0'; at++) {
        char hex[3] = {0};
        if (at[0] == '%' && at[1] != '\0') {
            memcpy(hex, at + 1, 2);
        }

        if (strspn(hex, DIGITS "abcdefABCDEF") == 2) {
            *out++ = (char)strtol(hex, NULL, 16);
            at += 2;
        } else {
            *out++ = *at;
        }
    }
    *out = '\0';
}

/* Replace ~0 by ~ and ~1 by /, in place. */
static void decode_tildes(char *token)
{
    char *out = token;

    for (const char *at = token; *at != '\0'; at++) {
        if (at[0] == '~' && (at[1] == '0' || at[1] == '1')) {
            *out++ = *++at == '0' ? '~' : '/';
        } else {
            *out++ = *at;
        }
    }
    *out = '\0';
}

const json_t *jsc_pointer_follow(struct sr_work *work, const json_t *json, const char *fragment)
{
    char *rest = sr_copy(work, fragment, strlen(fragment));
    if (rest == NULL) {
        return NULL;
    }

    decode_percents(rest);
    strsep(&rest, "/");
    while (rest != NULL && json != NULL) {
        char *token = strsep(&rest, "/");
        bool is_index = token[0] != '\0' && token[strspn(token, DIGITS)] == '\0';

        decode_tildes(token);
        if (json_is_array(json) && is_index) {
            json = json_array_get(json, strtoul(token, NULL, 10));
        } else {
            json = sr_lookup(work, json, token);
        }
    }
    return json;
}
