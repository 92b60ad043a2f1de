/* broker.c -- fatal errors. */
#include "broker/common/broker.h"

#include <stdlib.h>
#include <unistd.h>

void brk_fatal(const struct broker *broker, const char *what)
{
    sti_log(broker->host, STI_LOG_ERROR, "broker_fatal", what);
    _exit(EXIT_FAILURE); /* skip the exit handlers, because other threads still run */
}
