/* web_pages.h -- keeps web pages from using a port through the browser of a visitor.
 *
 * A page can make a browser send a request to any address. A script or a form can write, and even
 * the GET of an image has effects. So on the port of an API, a browser needs proof of its source:
 * - Origin, or else Referer, names a configured origin. A page cannot forge these.
 * - Without both, as under Referrer-Policy: no-referrer, Sec-Fetch-Site is "same-origin" and Host is that
 *   of a configured origin. A page cannot forge these either.
 * - Sec-Fetch-Site is "none": the user has entered the address. Browsers send this header only to
 *   HTTPS and to their own machine. Elsewhere a typed address looks like an image, and is refused.
 *
 * The console serves its own page, which sends no Referer. So its queries are refused on proof of
 * another origin, and its actions need the same origin.
 *
 * A browser is recognized by Origin, Referer, Sec-Fetch-Site or its User-Agent. A page can change the
 * last one only for its own origin, which DNS rebinding can point to this port. So anonymous clients
 * without TLS also need a Host that host_names.h accepts. Nothing here has state.
 */
#ifndef STREAMIT_LIB_HTTPD_WEB_PAGES_H
#define STREAMIT_LIB_HTTPD_WEB_PAGES_H

#include "head.h"
#include "host_names.h"

enum httpd_sender {
    HTTPD_FROM_PROGRAM,
    HTTPD_FROM_USER,       /* an address that was entered in a browser */
    HTTPD_FROM_LISTED,     /* a page whose origin is in the option */
    HTTPD_FROM_ANY_ORIGIN, /* a page that only "*" allows; it is anonymous or has a token */
    HTTPD_FROM_FOREIGN     /* any other page, or a browser without proof */
};

/* True if a value of the option `origins` is "*", or has the form that browsers send. */
bool httpd_origin_is_valid(const char *origin);

/* Find out who has caused a request. */
enum httpd_sender httpd_sender_of(const struct httpd_head *head,
                                  const struct sti_option_strings *origins);

/* True if a page of another origin has caused a request, as far as the browser tells. Another port
 * of this host is another origin too. */
bool httpd_is_cross_origin(const struct httpd_head *head);
/* True if the browser follows a link, and does not load a part of a page. */
bool httpd_is_navigation(const struct httpd_head *head);
/* True if a request comes from a page of this port. A program sends neither Origin nor
 * Sec-Fetch-Site, and passes too. */
bool httpd_is_same_origin(const struct httpd_head *head);

/* True if the Origin of a request, if it has one, cannot be the result of DNS rebinding. After
 * that, a foreign page has the same origin. */
bool httpd_origin_is_safe(const struct httpd_head *head, const struct httpd_names *names);
/* True if an anonymous request without TLS cannot be the result of DNS rebinding. Any sign of a
 * browser counts. */
bool httpd_host_is_safe(const struct httpd_head *head, const struct httpd_names *names);
/* The same for the port of an API. It also serves allowed pages, programs that send a header of a
 * browser or no Host, and local programs that use the name of a service. */
bool httpd_api_host_is_safe(const struct httpd_head *head, enum httpd_sender sender,
                            const struct httpd_names *names);

#endif /* STREAMIT_LIB_HTTPD_WEB_PAGES_H */
