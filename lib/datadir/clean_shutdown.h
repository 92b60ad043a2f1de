/* clean_shutdown.h -- how the last process on a data folder ended.
 *
 * The file `last-end` of the data folder says whether a node runs on it or has stopped in order:
 *
 *     running|stopped <boot id of the machine, 36 characters> <inode number of this file>
 *
 * "running" with the boot id of an earlier boot means that the machine went down under the node, or
 * after the node had been killed: what was not synced may be lost. Both texts are synced, but a
 * start does not wait for it: a loss of power within its first milliseconds counts as an unclean
 * end. A start that fails leaves the file as it found it, so that a loss of power is known until
 * one start has succeeded.
 *
 * In a copy of the folder the file is not its own, and does not count: its inode or its times
 * differ. "stopped" counts on the same boot only, because a machine may have been set back to an
 * older image; the end is then unclean, which costs each partition one leader epoch.
 */
#ifndef STREAMIT_LIB_DATADIR_CLEAN_SHUTDOWN_H
#define STREAMIT_LIB_DATADIR_CLEAN_SHUTDOWN_H

#include <stddef.h>
#include <stdint.h>

enum { CLEAN_SHUTDOWN_MAX = 96 };

/* The caller holds the folder's lock. @return enum sti_last_end */
int32_t clean_shutdown_read(const char *data_dir);
/* From now on only an orderly end counts as one. */
void clean_shutdown_running(const char *data_dir);
/* What the file says, so that a start that fails can put it back. @return its length; 0: no file */
size_t clean_shutdown_keep(const char *data_dir, char text[CLEAN_SHUTDOWN_MAX]);
void clean_shutdown_restore(const char *data_dir, const char *text, size_t len);
/* The next start finds an unclean end when this cannot be written. */
void clean_shutdown_stopped(const char *data_dir);

#endif /* STREAMIT_LIB_DATADIR_CLEAN_SHUTDOWN_H */
