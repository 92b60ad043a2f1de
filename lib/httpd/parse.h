/* parse.h -- decodes the parts of a request that libmicrohttpd leaves as they are, and writes the
 * body of an error. Nothing here has state, and streamit-conform uses it too.
 */
#ifndef STREAMIT_LIB_HTTPD_PARSE_H
#define STREAMIT_LIB_HTTPD_PARSE_H

#include "lib/base/buffer.h"
#include "streamit/http.h"

/* Set the path, segments and parameters of a request from a target such as "/a%2Fb?key=1".
 * @param memory  out: what these fields point into, also after an error. The caller frees it
 * @return NULL, or why the target is not valid */
const char *httpd_parse_target(const char *target, struct sti_http_request *request, void **memory);

/* Set the user and secret of a login from an Authorization header: Basic (RFC 7617) or Bearer
 * (RFC 6750). They point into `header`, which is overwritten, and a zero follows each.
 * @return NULL, or why the header is not valid */
const char *httpd_parse_authorization(char *header, struct sti_gateway_login *login);

/* True if a handler may add this header to a response; see sti_http_request.add_header. */
bool httpd_may_add_header(const char *name, const char *value);

/* Append {"error_code":N,"message":"..."} and a line break. The message may have any bytes. */
void httpd_put_error(struct buffer *out, int error_code, const char *message);

#endif /* STREAMIT_LIB_HTTPD_PARSE_H */
