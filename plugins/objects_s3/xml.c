/* xml.c -- errors, listings and the responses of STS, on expat.
 *
 * The server is not trusted. A DOCTYPE is refused, so there are no entities to expand. Depth and
 * the length of texts are limited. The caller limits the size of the body.
 */
#include "xml.h"

#include <curl/curl.h>
#include <expat.h>
#include <stdlib.h>
#include <string.h>

#include "lib/base/escape.h"

enum { DEPTH_MAX = 8, ELEMENT_BYTES = 8192 + 1 };

struct parser {
    XML_Parser expat;
    const char *root; /* the name that the root element must have */
    const char *flaw;
    void (*on_element)(struct parser *parser, const char *name); /* at its end */
    int depth;                                                   /* the root has 1 */
    char text[ELEMENT_BYTES];
    size_t text_len;
};

static void fail(struct parser *parser, const char *flaw)
{
    if (parser->flaw == NULL) {
        parser->flaw = flaw;
        (void)XML_StopParser(parser->expat, XML_FALSE);
    }
}

static void on_doctype(void *arg, const char *name, const char *system_id, const char *public_id,
                       int has_subset)
{
    (void)name;
    (void)system_id;
    (void)public_id;
    (void)has_subset;
    fail(arg, "it has a DOCTYPE");
}

static void on_start(void *arg, const char *name, const char **attributes)
{
    struct parser *parser = arg;
    (void)attributes;

    parser->text_len = 0;
    if (++parser->depth > DEPTH_MAX) {
        fail(parser, "it is nested too deeply");
    } else if (parser->depth == 1 && strcmp(name, parser->root) != 0) {
        fail(parser, "it is another kind of document");
    }
}

static void on_text(void *arg, const char *text, int len)
{
    struct parser *parser = arg;
    size_t room = sizeof parser->text - 1 - parser->text_len;
    size_t used = (size_t)len < room ? (size_t)len : room;
    memcpy(parser->text + parser->text_len, text, used);
    parser->text_len += used;
}

static void on_end(void *arg, const char *name)
{
    struct parser *parser = arg;

    parser->text[parser->text_len] = '\0';
    if (parser->flaw == NULL) {
        parser->on_element(parser, name);
    }

    parser->text_len = 0;
    parser->depth--;
}

/* @return NULL, or what is wrong */
static const char *parse(struct parser *parser, const void *body, size_t len)
{
    parser->expat = XML_ParserCreate(NULL);
    if (parser->expat == NULL) {
        return "out of memory";
    }

    XML_SetUserData(parser->expat, parser);
    XML_SetStartDoctypeDeclHandler(parser->expat, on_doctype);
    XML_SetElementHandler(parser->expat, on_start, on_end);
    XML_SetCharacterDataHandler(parser->expat, on_text);

    if (XML_Parse(parser->expat, body, (int)len, XML_TRUE) != XML_STATUS_OK &&
        parser->flaw == NULL) {
        parser->flaw = XML_ErrorString(XML_GetErrorCode(parser->expat));
    }

    XML_ParserFree(parser->expat);
    return parser->flaw;
}

/* ---- errors --------------------------------------------------------------------------------- */

struct error_parser {
    struct parser parser; /* first */
    struct s3_error error;
};

static void on_error_element(struct parser *parser, const char *name)
{
    struct s3_error *error = &((struct error_parser *)parser)->error;
    if (parser->depth != 2) {
        return;
    }

    if (strcmp(name, "Code") == 0) {
        (void)escape_text(error->code, sizeof error->code, parser->text, parser->text_len);
    } else if (strcmp(name, "Message") == 0) {
        (void)escape_text(error->message, sizeof error->message, parser->text, parser->text_len);
    } else if (strcmp(name, "Region") == 0) {
        (void)escape_text(error->region, sizeof error->region, parser->text, parser->text_len);
    }
}

void s3_xml_error(const void *body, size_t len, struct s3_error *out)
{
    struct error_parser own = {.parser = {.root = "Error", .on_element = on_error_element}};
    *out = parse(&own.parser, body, len) == NULL ? own.error : (struct s3_error){0};
}

/* ---- responses of STS ----------------------------------------------------------------------- */

struct field_parser {
    struct parser parser; /* first */
    const char *(*take)(void *arg, const char *name, const char *text);
    void *arg;
};

static void on_field(struct parser *parser, const char *name)
{
    const struct field_parser *own = (struct field_parser *)parser;
    const char *flaw = own->take(own->arg, name, parser->text);
    if (flaw != NULL) {
        fail(parser, flaw);
    }
}

const char *s3_xml_fields(const void *body, size_t len, const char *root,
                          const char *(*take)(void *arg, const char *name, const char *text),
                          void *arg)
{
    struct field_parser own = {{.root = root, .on_element = on_field}, take, arg};
    return parse(&own.parser, body, len);
}

/* ---- listings ------------------------------------------------------------------------------- */

struct page_parser {
    struct parser parser; /* first */
    bool (*visit)(void *arg, const char *key, uint64_t size);
    void *arg;
    char *token;
    bool has_more, is_last;
    bool has_key, has_size; /* of the current entry */
    char key[ELEMENT_BYTES];
    uint64_t size;
};

static void visit_entry(struct page_parser *page)
{
    int len = 0;
    char *key = curl_easy_unescape(NULL, page->key, 0, &len);
    if (key == NULL) {
        fail(&page->parser, "out of memory");
    } else if (!page->has_key || !page->has_size) {
        fail(&page->parser, "an entry has no key or no size");
    } else if (strlen(key) == (size_t)len && !page->visit(page->arg, key, page->size)) {
        fail(&page->parser, "the call has ended");
    }
    curl_free(key);
}

static void on_page_element(struct parser *parser, const char *name)
{
    struct page_parser *page = (struct page_parser *)parser;
    size_t len = parser->text_len;

    if (parser->depth == 3 && strcmp(name, "Key") == 0) {
        memcpy(page->key, parser->text, len + 1); /* a truncated key is too long to be valid */
        page->has_key = true;
    } else if (parser->depth == 3 && strcmp(name, "Size") == 0) {
        page->has_size = len > 0 && len < 19 && strspn(parser->text, "0123456789") == len;
        page->size = strtoull(parser->text, NULL, 10);
    } else if (parser->depth == 2) {
        if (strcmp(name, "Contents") == 0) {
            visit_entry(page);
        } else if (strcmp(name, "IsTruncated") == 0) {
            page->has_more = strcmp(parser->text, "true") == 0;
            page->is_last = strcmp(parser->text, "false") == 0;
        } else if (strcmp(name, "NextContinuationToken") == 0 && len + 1 < S3_TEXT_BYTES) {
            memcpy(page->token, parser->text, len + 1);
        }
        page->has_key = page->has_size = false;
    }
}

const char *s3_xml_page(const void *body, size_t len,
                        bool (*visit)(void *arg, const char *key, uint64_t size), void *arg,
                        char token[S3_TEXT_BYTES])
{
    struct page_parser page = {
        .parser = {.root = "ListBucketResult", .on_element = on_page_element},
        .visit = visit,
        .arg = arg,
        .token = token};

    token[0] = '\0';
    const char *flaw = parse(&page.parser, body, len);
    if (flaw != NULL || page.is_last) {
        token[0] = '\0';
        return flaw;
    }

    if (!page.has_more) {
        return "it does not say whether it is complete";
    }
    return token[0] == '\0' ? "it is incomplete, and has no usable continuation token" : NULL;
}
