/* web_pages.h -- keeps web pages from using the port through the browser of a visitor.
 *
 * A page can make a browser send a request to any address. A script or a form can write, and even
 * the GET of an image has effects. So a request of a browser needs proof of its source:
 * - Origin, or else Referer, names a configured origin. A page cannot forge these.
 * - Sec-Fetch-Site is "none": the user has entered the address. Browsers send this header only to
 *   HTTPS and to their own machine. Elsewhere a typed address looks like an image, and is refused.
 *
 * A browser is recognized by Origin, Referer, Sec-Fetch-Site or its User-Agent. A page can change the
 * last one only for its own origin, which DNS rebinding can point to this port. So anonymous clients
 * without TLS also need a Host that host_names.h accepts. Nothing here has state.
 */
#ifndef STREAMIT_TRANSPORT_HTTP_WEB_PAGES_H
#define STREAMIT_TRANSPORT_HTTP_WEB_PAGES_H

#include "lib/httpd/host_names.h"
#include "streamit/http.h"

enum http_sender {
    HTTP_FROM_PROGRAM,
    HTTP_FROM_USER,       /* an address that was entered in a browser */
    HTTP_FROM_LISTED,     /* a page whose origin is in the option */
    HTTP_FROM_ANY_ORIGIN, /* a page that only "*" allows; it is anonymous or has a token */
    HTTP_FROM_FOREIGN     /* any other page, or a browser without proof */
};

/* True if a value of the option `origins` is "*", or has the form that browsers send. */
bool http_origin_is_valid(const char *origin);

/* Find out who has caused a request. This needs its method and headers. */
enum http_sender http_sender_of(const struct sti_http_request *request,
                                const struct sti_option_strings *origins);

/* True if an anonymous request without TLS cannot be the result of DNS rebinding.
 * @param is_local  it comes from a loopback address */
bool http_host_is_safe(const struct sti_http_request *request, enum http_sender sender,
                       const struct httpd_names *names, bool is_local);

#endif /* STREAMIT_TRANSPORT_HTTP_WEB_PAGES_H */
