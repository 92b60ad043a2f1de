/* clean_shutdown.h -- records how the last process on a data folder ended.
 *
 * The file `last-end` says whether a node is running on the folder or has stopped cleanly:
 *
 *     running|stopped <boot id of the machine, 36 characters> <inode number of this file>
 *
 * "running" with the id of an earlier boot means that the machine went down before a clean stop, so
 * data that was not synced may be lost. Both texts are synced, but a start does not wait for that:
 * a power failure in its first milliseconds counts as an unclean end. A failed start restores the
 * file, so a power failure stays recorded until a start succeeds. If the disk is too full for a
 * text, the file becomes one zero byte, which counts as a power failure.
 *
 * The file also reveals a copy of the folder. The copy has another inode number, or a modification
 * time that was set to a time before its birth. This file is used because it changes at each start,
 * so a tool that restores only changed files replaces it too.
 *
 * If only the change time differs, the file was overwritten or has got another owner, and it is
 * ignored. "stopped" counts only within the same boot, because the machine may have been reset to
 * an older image. In both cases the end is unclean, which costs each partition one leader epoch.
 */
#ifndef STREAMIT_LIB_DATADIR_CLEAN_SHUTDOWN_H
#define STREAMIT_LIB_DATADIR_CLEAN_SHUTDOWN_H

#include <stddef.h>
#include <stdint.h>

enum { CLEAN_SHUTDOWN_MAX = 96 };

/* Read how the last process ended. The caller holds the folder's lock. @return enum sti_last_end */
int32_t clean_shutdown_read(const char *data_dir);
/* Write "running". */
void clean_shutdown_running(const char *data_dir);
/* Save the text of the file, so that a failed start can restore it. @return its length; 0: no file
 */
size_t clean_shutdown_keep(const char *data_dir, char text[CLEAN_SHUTDOWN_MAX]);
void clean_shutdown_restore(const char *data_dir, const char *text, size_t len);
/* Write "stopped". If that fails, the next start finds an unclean end. */
void clean_shutdown_stopped(const char *data_dir);

#endif /* STREAMIT_LIB_DATADIR_CLEAN_SHUTDOWN_H */
