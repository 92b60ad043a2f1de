/* notify.h -- reports the state of this process to the service manager. */
#ifndef STREAMIT_DAEMON_NOTIFY_H
#define STREAMIT_DAEMON_NOTIFY_H

#include <stdbool.h>

/* True if a service manager listens ($NOTIFY_SOCKET), or watches $STREAMIT_HEALTH_FILE. */
bool notify_wanted(void);
/* Send one state of sd_notify(3), such as "READY=1". Does nothing if no service manager listens. */
void notify(const char *state);
/* Like notify, and create or touch $STREAMIT_HEALTH_FILE, if that variable is set. */
void notify_healthy(const char *state);

#endif /* STREAMIT_DAEMON_NOTIFY_H */
