/* core_log.c -- passes the log lines of gRPC's C core to the log of the node.
 *
 * gRPC has one log function per process, and it stays set because the plugin is never unmapped.
 * Lines go to the instance that started first, while it runs; others are dropped. The lock covers
 * the use of the host, which is valid only until destroy.
 */
#include <grpc/support/log.h>
#include <string.h>

#include "transport.h"

static pthread_mutex_t mu = PTHREAD_MUTEX_INITIALIZER;
static const struct sti_host *log_host; /* @locks mu */
static struct tls *log_tls;             /* @locks mu */

static void core_log(gpr_log_func_args *args)
{
    /* gRPC also logs the faults of clients as errors, which for the node are only warnings. */
    int level = STI_LOG_DEBUG;
    if (args->severity == GPR_LOG_SEVERITY_ERROR) {
        level = STI_LOG_WARN;
    } else if (args->severity == GPR_LOG_SEVERITY_INFO) {
        level = STI_LOG_INFO;
    }

    const char *slash = strrchr(args->file, '/');

    pthread_mutex_lock(&mu);
    /* This line is all that gRPC reports of a failed handshake: no address, no listener. */
    if (log_tls != NULL && strstr(args->message, "Handshake failed") == args->message) {
        tls_refused(log_tls, NULL, NULL, args->message);
    } else if (log_host != NULL) {
        sti_log(log_host, level, "grpc_core", args->message,
                STI_F_STR("file", slash == NULL ? args->file : slash + 1),
                STI_F_INT("line", args->line));
    }
    pthread_mutex_unlock(&mu);
}

void grpccore_log_attach(const struct grpccore_transport *t)
{
    pthread_mutex_lock(&mu);
    if (log_host == NULL) {
        log_host = t->host;
    }
    if (log_tls == NULL) {
        log_tls = t->tls;
    }
    pthread_mutex_unlock(&mu);
    gpr_set_log_function(core_log);
}

void grpccore_log_detach(const struct grpccore_transport *t)
{
    pthread_mutex_lock(&mu);
    if (log_host == t->host) {
        log_host = NULL;
    }
    if (log_tls == t->tls) {
        log_tls = NULL;
    }
    pthread_mutex_unlock(&mu);
}
