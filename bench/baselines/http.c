/* http.c -- a bare libmicrohttpd server on loopback. It drops the body of each request, and sends a
 * constant response. It runs until it is killed.
 */
#include <arpa/inet.h>
#include <microhttpd.h>

#include "../raw.h"

static const char usage[] = "raw_http PORT THREADS";

static enum MHD_Result on_request(void *response, struct MHD_Connection *connection,
                                  const char *url, const char *method, const char *version,
                                  const char *body, size_t *body_len, void **state)
{
    (void)url, (void)method, (void)version, (void)body;

    /* The first call has only the headers, and the last one follows the body. */
    if (*state == NULL || *body_len > 0) {
        *state = connection;
        *body_len = 0;
        return MHD_YES;
    }
    return MHD_queue_response(connection, MHD_HTTP_OK, response);
}

int main(int argc, char **argv)
{
    if (argc != 3) {
        raw_usage(usage);
    }

    uint16_t port = (uint16_t)raw_number(argv[1], UINT16_MAX, usage);
    unsigned threads = (unsigned)raw_number(argv[2], 256, usage);
    struct sockaddr_in address = {
        .sin_family = AF_INET, .sin_port = htons(port), .sin_addr.s_addr = htonl(INADDR_LOOPBACK)};

    static char text[] = "{\"partition\":0,\"offset\":100000}\n";
    struct MHD_Response *response =
        MHD_create_response_from_buffer(strlen(text), text, MHD_RESPMEM_PERSISTENT);
    (void)MHD_add_response_header(response, "Content-Type", "application/json");

    if (MHD_start_daemon(MHD_USE_EPOLL_INTERNAL_THREAD, port, NULL, NULL, on_request, response,
                         MHD_OPTION_SOCK_ADDR, &address, MHD_OPTION_THREAD_POOL_SIZE, threads,
                         MHD_OPTION_END) == NULL) {
        raw_die("start the server");
    }

    for (;;) {
        (void)pause();
    }
}
