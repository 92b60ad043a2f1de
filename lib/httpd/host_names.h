/* host_names.h -- checks the Host header of anonymous clients, against DNS rebinding.
 *
 * A web page can point its own host name to any address, and then read that address through the
 * browser of a visitor. Its requests have the page's name in Host. So anonymous clients must use a
 * name that no stranger controls: an IP address, localhost, the name of this machine, or a name
 * from the option `host_names`.
 *
 * A port that other machines can reach has more names, which the node cannot know. Unless
 * `host_names` is set, it also accepts names that do not exist in the public DNS, and any name from
 * a program on another machine that is not a browser.
 */
#ifndef STREAMIT_LIB_HTTPD_HOST_NAMES_H
#define STREAMIT_LIB_HTTPD_HOST_NAMES_H

#include <sys/socket.h>

#include "streamit/option.h"

enum { HTTPD_NAME_SIZE = 256 };

/* The names of a port. The pointers are borrowed from the configuration. */
struct httpd_names {
    char machine[HTTPD_NAME_SIZE];
    const char *address; /* the option; it may be a name */
    struct sti_option_strings more;
    bool loopback; /* the port listens on this machine only */
};

bool httpd_is_loopback(const struct sockaddr *address);

/* True if a value of the option `host_names` can match a Host header. One with a scheme, a port or a
 * final dot cannot. */
bool httpd_name_is_valid(const char *pattern);

/* True if a Host header, which may be NULL, names a loopback address. */
bool httpd_host_is_loopback(const char *host);

/* True if a port on 127.0.0.1 would accept this Host header, which may be NULL. The result does not
 * depend on recognizing a browser. */
bool httpd_names_know(const struct httpd_names *names, const char *host);

/* True if an anonymous request may be answered.
 * @param host            its Host header; NULL if it has none
 * @param remote_program  it comes from another machine, and has no header of a browser */
bool httpd_names_accept(const struct httpd_names *names, const char *host, bool remote_program);

#endif /* STREAMIT_LIB_HTTPD_HOST_NAMES_H */
